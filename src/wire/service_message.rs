//! Messages of a service: values that are encoded as bytes.

use bytes::Bytes;
use serde::Serialize;
use serde::de::DeserializeOwned;

use crate::wire::codec;

/// A message of a service that is encoded as bytes.
pub trait ServiceMessage: Serialize + DeserializeOwned {
    /// Encodes the message.
    #[must_use]
    fn encode(&self) -> Bytes {
        Bytes::from(codec::encode(self))
    }

    /// Decodes a message. Returns `None` if the bytes are not a message of this type.
    #[must_use]
    fn decode(bytes: &[u8]) -> Option<Self> {
        codec::decode(bytes).ok()
    }
}
