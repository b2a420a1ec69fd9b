//! Authenticates callers by token. Without a tokens file, any local program may call.

use std::sync::Arc;

use axum::extract::FromRequestParts;
use axum::http::header;
use axum::http::request::Parts;
use base64::Engine;
use base64::prelude::BASE64_STANDARD;

use super::Gateway;
use super::charset::Charset;
use super::error::{Code, Error};
use super::input::{self, Segments, lossy};
use super::refusals::TokenName;
use super::rights::{Access, Area, Rights};
use super::tokens::{SecretHash, Token, check_name};
use crate::services::all::{Actor, Proof};

/// The name of a caller that has no token and gives no name.
const NAME_DEFAULT: &str = "api";

/// An authenticated caller. Each route checks its rights with [`Caller::may`].
#[derive(Clone, Debug)]
pub(super) struct Caller {
    pub(super) name: String,
    rights: Rights,
    /// The hash of the token's secret; `None` if the gateway has no tokens file.
    secret: Option<SecretHash>,
}

/// A webhook caller. The URL path carries its secret, or else the header does.
pub(super) struct HookCaller(pub(super) Caller);

impl FromRequestParts<Arc<Gateway>> for Caller {
    type Rejection = Error;

    async fn from_request_parts(parts: &mut Parts, gateway: &Arc<Gateway>) -> Result<Self, Error> {
        Caller::of(gateway, parts, secret_in_header(parts).as_deref())
    }
}

impl FromRequestParts<Arc<Gateway>> for HookCaller {
    type Rejection = Error;

    async fn from_request_parts(parts: &mut Parts, gateway: &Arc<Gateway>) -> Result<Self, Error> {
        let Segments::<String>(secret) = Segments::from_request_parts(parts, gateway).await?;
        let caller = Caller::of(gateway, parts, Some(&secret));
        let caller = caller.or_else(|error| match secret_in_header(parts) {
            Some(secret) => Caller::of(gateway, parts, Some(&secret)),
            None => Err(error),
        });
        caller.map(HookCaller)
    }
}

/// Returns a bearer token, or the password of Basic authentication. Without a password, the user
/// name is the secret.
fn secret_in_header(parts: &Parts) -> Option<String> {
    let (scheme, value) =
        parts.headers.get(header::AUTHORIZATION)?.to_str().ok()?.split_once(' ')?;
    if !scheme.eq_ignore_ascii_case("basic") {
        return scheme.eq_ignore_ascii_case("bearer").then(|| value.trim().to_owned());
    }
    let pair = lossy(&BASE64_STANDARD.decode(value.trim()).ok()?);
    // `echo ann:SECRET | base64` encodes a line end, too.
    let (user, password) = pair.trim_end().split_once(':')?;
    Some(if password.is_empty() { user } else { password }.to_owned())
}

impl Caller {
    /// Looks the caller up by its secret. Without a tokens file, uses the parameter `name` instead.
    fn of(gateway: &Gateway, parts: &Parts, secret: Option<&str>) -> Result<Caller, Error> {
        let given = input::field(parts.uri.query().unwrap_or_default(), "name", Charset::Utf8)?;
        let Some(tokens) = &gateway.tokens else {
            let name = given.as_deref().unwrap_or(NAME_DEFAULT);
            check_name(name).map_err(|why| Code::BadRequest.with(why))?;
            return Ok(Caller {
                name: name.trim().to_owned(),
                rights: Rights::default(),
                secret: None,
            });
        };
        let secret = secret.map(SecretHash::of).ok_or_else(|| {
            Code::Unauthorized.with(
                "missing token; send it in an `Authorization: Bearer SECRET` header, or as the \
                 Basic authentication password",
            )
        })?;
        let Token { name, rights } = tokens.borrow().get(&secret).cloned().ok_or_else(|| {
            Code::Unauthorized.with("invalid token: the secret is not in the gateway's tokens file")
        })?;
        if given.is_some_and(|given| given.trim() != name) {
            let message =
                format!("`name` does not match the token, which belongs to {name:?}; omit `name`");
            return Err(Code::Forbidden.with(message));
        }
        Ok(Caller { name, rights, secret: Some(secret) })
    }

    /// Refuses a call that the caller's token does not allow.
    pub(super) fn may(&self, access: Access, area: Area<'_>) -> Result<(), Error> {
        if self.rights.allow(access, area) {
            return Ok(());
        }
        Err(Code::Forbidden.with(format!(
            "this token does not have the `{access} {area}` permission; use a different token, or \
             add the permission in the tokens file"
        )))
    }

    pub(super) fn token_name(&self) -> TokenName {
        TokenName(self.secret.is_some().then(|| self.name.clone()))
    }

    /// Returns the caller's name and proof, for commands to the room.
    pub(super) fn actor(&self) -> Actor {
        Actor::new(&self.name, if self.secret.is_some() { Proof::Token } else { Proof::None })
    }

    /// Resolves when the caller's token is removed, or gets another name or other rights.
    pub(super) async fn revoked(&self, gateway: &Gateway) {
        match (gateway.tokens.clone(), &self.secret) {
            (Some(mut tokens), Some(secret)) => {
                let is_same = |it: &Token| it.name == self.name && it.rights == self.rights;
                // The sender is dropped when the gateway stops.
                let _ = tokens.wait_for(|tokens| !tokens.get(secret).is_some_and(is_same)).await;
            }
            _ => std::future::pending().await,
        }
    }
}
