//! Idempotency keys, and how a retry finds the copy that a gateway of an earlier release has sent.
//!
//! The cluster knows a call by the hash of its key and the hash of its content. Releases have
//! derived both from the same request in different ways:
//!
//! | release | differs in | a retry finds the copy by |
//! |---|---|---|
//! | 0.3.0 | the quotes count as a part of the key | [`KeyHashes::choose`] |
//! | 0.3.0 | the line for a message of the webhook | [`send_or_find`] |
//! | 0.4.0 | UTF-8 that is labelled Latin-1 is read as Latin-1 | [`send_or_find`] |

use axum::extract::FromRequestParts;
use axum::http::request::Parts;
use bytes::Bytes;
use utoipa::IntoParams;

use super::backend::room_reply;
use super::digest;
use super::error::{Code, Error};
use super::input::check_id;
use super::service::ServiceClient;
use crate::client;
use crate::services::all::messages::{IdempotencyKey, SecretHash};
use crate::services::all::{Actor, Command, Proof};

/// The header that makes a call safe to repeat.
#[derive(Clone, Copy, IntoParams)]
#[into_params(names("Idempotency-Key"), parameter_in = Header)]
pub(super) struct Key(
    /// Makes the request safe to retry. Repeating the same request with the same key within ten
    /// minutes returns the original response without applying the request again. Quotes around the
    /// key are ignored. Requires a cluster with `service = "all"`.
    #[param(value_type = Option<String>, nullable = false, min_length = 1, max_length = 128)]
    pub(super) Option<KeyHashes>,
);

/// The hashes under which the cluster may know a key.
#[derive(Clone, Copy)]
pub(super) struct KeyHashes {
    /// The hash without quotes, which every new call gets.
    pub(super) plain: IdempotencyKey,
    /// The hash with quotes, as in release 0.3.0; `None` if the key has no quotes.
    quoted: Option<IdempotencyKey>,
}

impl<S: Send + Sync> FromRequestParts<S> for Key {
    type Rejection = Error;

    async fn from_request_parts(parts: &mut Parts, _: &S) -> Result<Key, Error> {
        let mut values = parts.headers.get_all("idempotency-key").iter();
        let Some(sent) = values.next().map(|it| it.as_bytes()) else { return Ok(Key(None)) };
        let key = unquote(sent);
        // Only one of two keys names the call. With the other, a retry would double a line, or a
        // new line would count as a retry.
        if values.any(|other| unquote(other.as_bytes()) != key) {
            return Err(Code::BadRequest.with("conflicting Idempotency-Key headers; send only one"));
        }
        check_id("the Idempotency-Key", &key)?;
        let hash = |bytes: &[u8]| IdempotencyKey(digest([bytes]));
        let quoted = (key != sent).then(|| hash(sent));
        Ok(Key(Some(KeyHashes { plain: hash(&key), quoted })))
    }
}

/// Decodes a quoted string of HTTP, the form that the header's standard gives a key. Any other
/// value stays as it is, and so does an empty string, which release 0.3.0 took for a key.
fn unquote(value: &[u8]) -> Vec<u8> {
    let [b'"', inner @ .., b'"'] = value else { return value.to_vec() };
    let mut bytes = inner.iter().copied();
    let next = || bytes.next().and_then(|it| if it == b'\\' { bytes.next() } else { Some(it) });
    let key: Vec<u8> = std::iter::from_fn(next).collect();
    if key.is_empty() { value.to_vec() } else { key }
}

impl KeyHashes {
    /// Returns the hash for the actor's command: the quoted one if the cluster knows it.
    pub(super) async fn choose(
        self,
        service: &ServiceClient,
        by: &Actor,
    ) -> Result<IdempotencyKey, Error> {
        match self.quoted {
            Some(quoted) if is_used(service, by, quoted).await? => Ok(quoted),
            _ => Ok(self.plain),
        }
    }
}

/// Asks the room whether a name has used a key.
///
/// No query tells that. But the room looks up the key of a line before it checks the sender's
/// proof, so a line with a secret that nobody has gets one of two refusals, and is never added.
async fn is_used(service: &ServiceClient, by: &Actor, key: IdempotencyKey) -> Result<bool, Error> {
    let mut secret = [0; 32];
    secret[..16].copy_from_slice(&client::new_id().0.to_be_bytes());
    let by = Actor { proof: Proof::Secret(SecretHash(secret)), ..by.clone() };
    // No call has an empty text, so a known key always counts as reused.
    let command = Command::Say { by, key: Some(key), text: Bytes::new() };
    let (slot, reply) = match service.submit(command.encode()).await {
        // A full cluster lets only known keys pass.
        Err(error) if error.error == Code::StorageFull => return Ok(false),
        replied => replied?,
    };
    match room_reply(slot, &reply) {
        Err(error) if error.error == Code::Unavailable => Err(error),
        Err(error) => Ok(error.error == Code::KeyReused),
        Ok(_) => Ok(true),
    }
}

/// Sends a call's content. If its key was used for other content, tries what earlier releases made
/// of the same request. The cluster knows the key by then, so these attempts add nothing.
pub(super) async fn send_or_find<C, T, F: Future<Output = Result<T, Error>>>(
    content: C,
    released: impl IntoIterator<Item = C>,
    send: impl Fn(C) -> F,
) -> Result<T, Error> {
    let reused = match send(content).await {
        Err(error) if error.error == Code::KeyReused => error,
        outcome => return outcome,
    };
    for content in released {
        match send(content).await {
            // The caller has not sent this content, so its refusal would only confuse.
            Err(error) if error.error != Code::Unavailable => (),
            outcome => return outcome,
        }
    }
    Err(reused)
}
