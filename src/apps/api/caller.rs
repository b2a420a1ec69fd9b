//! Authenticates callers by token. Without a tokens file, any local program may call.

use std::sync::Arc;

use axum::extract::FromRequestParts;
use axum::http::header;
use axum::http::request::Parts;

use super::Gateway;
use super::error::{Code, Error};
use super::input::{self, Segments};
use super::tokens::{SecretHash, Token, check_name};
use crate::services::all::{Actor, Proof};

/// The name of a caller that has no token and gives no name.
const NAME_DEFAULT: &str = "api";

/// A caller that may read.
#[derive(Clone, Debug)]
pub(super) struct Caller {
    pub(super) name: String,
    may_write: bool,
    /// The hash of the token's secret; `None` if the gateway has no tokens file.
    secret: Option<SecretHash>,
}

/// A caller that may write.
pub(super) struct Writer(pub(super) Caller);

/// A webhook caller that may write. The URL path carries its secret.
pub(super) struct HookCaller(pub(super) Caller);

impl FromRequestParts<Arc<Gateway>> for Caller {
    type Rejection = Error;

    async fn from_request_parts(parts: &mut Parts, gateway: &Arc<Gateway>) -> Result<Self, Error> {
        let credentials = parts.headers.get(header::AUTHORIZATION);
        let credentials = credentials.and_then(|it| it.to_str().ok()?.split_once(' '));
        let bearer = credentials.filter(|(scheme, _)| scheme.eq_ignore_ascii_case("bearer"));
        Caller::of(gateway, parts, bearer.map(|(_, secret)| secret.trim()))
    }
}

impl FromRequestParts<Arc<Gateway>> for Writer {
    type Rejection = Error;

    async fn from_request_parts(parts: &mut Parts, gateway: &Arc<Gateway>) -> Result<Self, Error> {
        Caller::from_request_parts(parts, gateway).await?.writer().map(Writer)
    }
}

impl FromRequestParts<Arc<Gateway>> for HookCaller {
    type Rejection = Error;

    async fn from_request_parts(parts: &mut Parts, gateway: &Arc<Gateway>) -> Result<Self, Error> {
        let Segments::<String>(secret) = Segments::from_request_parts(parts, gateway).await?;
        Caller::of(gateway, parts, Some(&secret))?.writer().map(HookCaller)
    }
}

impl Caller {
    /// Looks the caller up by its secret. Without a tokens file, uses the parameter `name` instead.
    fn of(gateway: &Gateway, parts: &Parts, secret: Option<&str>) -> Result<Caller, Error> {
        let given = input::field(parts.uri.query().unwrap_or_default(), "name")?;
        let Some(tokens) = &gateway.tokens else {
            if ["forwarded", "x-forwarded-for"].iter().any(|it| parts.headers.contains_key(*it)) {
                let message = "a proxy has forwarded this call: start the gateway with --tokens";
                return Err(Code::Forbidden.with(message));
            }
            let name = given.as_deref().unwrap_or(NAME_DEFAULT);
            check_name(name).map_err(|why| Code::BadRequest.with(why))?;
            return Ok(Caller { name: name.trim().to_owned(), may_write: true, secret: None });
        };
        let secret = secret.map(SecretHash::of).ok_or_else(|| {
            Code::Unauthorized.with("send a token in the header `Authorization: Bearer SECRET`")
        })?;
        let Token { name, may_write } = tokens.borrow().get(&secret).cloned().ok_or_else(|| {
            Code::Unauthorized.with("the gateway's tokens file has no token with this secret")
        })?;
        if given.is_some_and(|given| given.trim() != name) {
            let message = format!("this token has the name {name:?}: leave out `name`");
            return Err(Code::Forbidden.with(message));
        }
        Ok(Caller { name, may_write, secret: Some(secret) })
    }

    fn writer(self) -> Result<Caller, Error> {
        if self.may_write {
            return Ok(self);
        }
        Err(Code::Forbidden.with("this token may only read: use one without `read` in the file"))
    }

    /// Returns the caller's name and proof, for commands to the room.
    pub(super) fn actor(&self) -> Actor {
        Actor::new(&self.name, if self.secret.is_some() { Proof::Token } else { Proof::None })
    }

    /// Resolves when the caller's token is removed.
    pub(super) async fn revoked(&self, gateway: &Gateway) {
        match (gateway.tokens.clone(), &self.secret) {
            (Some(mut tokens), Some(secret)) => {
                // The sender is dropped when the gateway stops.
                let _ = tokens.wait_for(|tokens| !tokens.contains_key(secret)).await;
            }
            _ => std::future::pending().await,
        }
    }
}
