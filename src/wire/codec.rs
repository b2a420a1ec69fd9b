//! The codec for everything that is sent or stored: bincode 1 with fixed options.
//!
//! Integers are little-endian and have a fixed width; trailing bytes are an error. Decoding works
//! only on slices, because there bincode compares every length with the remaining bytes before it
//! allocates memory. bincode 1.3.3 is complete but no longer maintained (RUSTSEC-2025-0141), so no
//! other module uses it directly.

use bincode::Options;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

/// An error about bytes that do not encode the expected type.
#[derive(Debug, thiserror::Error)]
#[error("malformed data: {0}")]
pub struct Malformed(String);

const KNOWN: &str = "our types have encodings of known length";

fn options() -> impl Options {
    bincode::DefaultOptions::new().with_fixint_encoding().with_little_endian()
}

/// Encodes a value.
///
/// # Panics
///
/// If the type cannot be encoded, like a sequence of unknown length. This crate has no such type.
#[must_use]
pub fn encode<T: Serialize>(value: &T) -> Vec<u8> {
    encode_behind(0, value)
}

/// Encodes a value after `header_bytes` zero bytes, which the caller fills with a header.
pub(crate) fn encode_behind<T: Serialize>(header_bytes: usize, value: &T) -> Vec<u8> {
    let mut bytes = Vec::with_capacity(header_bytes + length(value));
    bytes.resize(header_bytes, 0);
    encode_into(&mut bytes, value);
    bytes
}

/// Encodes a value into a writer that never fails.
pub(crate) fn encode_into<T: Serialize>(writer: impl std::io::Write, value: &T) {
    options().serialize_into(writer, value).expect(KNOWN);
}

/// The length of a value's encoding.
pub(crate) fn length<T: Serialize>(value: &T) -> usize {
    options().serialized_size(value).expect(KNOWN) as usize
}

/// Decodes a value from all of the given bytes.
///
/// # Errors
///
/// If the bytes do not encode such a value, or if bytes are left over.
pub fn decode<T: DeserializeOwned>(bytes: &[u8]) -> Result<T, Malformed> {
    decode_borrowed(bytes)
}

/// Decodes a value from the start of the given bytes.
pub(crate) fn decode_prefix<T: DeserializeOwned>(bytes: &[u8]) -> Result<T, Malformed> {
    let options = options().allow_trailing_bytes();
    options.deserialize(bytes).map_err(|error| Malformed(error.to_string()))
}

/// Like [`decode`], for a value that borrows from the bytes.
pub(crate) fn decode_borrowed<'a, T: Deserialize<'a>>(bytes: &'a [u8]) -> Result<T, Malformed> {
    options().deserialize(bytes).map_err(|error| Malformed(error.to_string()))
}
