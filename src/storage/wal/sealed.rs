//! Small files of a store: each holds one value after magic bytes, a format version and a checksum.

use std::io;
use std::path::Path;

use serde::Serialize;
use serde::de::DeserializeOwned;

use super::error::Error;
use crate::storage::disk::{blocks, sync};
use crate::wire::codec;

pub(super) struct SealedFile {
    pub(super) magic: &'static [u8; 8],
    pub(super) format: u8,
    /// The name of the content for messages, such as `identity`.
    pub(super) name: &'static str,
}

impl SealedFile {
    /// Replaces the whole file durably.
    pub(super) fn write(&self, path: &Path, value: &impl Serialize) -> Result<(), Error> {
        let body = codec::encode(value);
        let mut content = self.magic.to_vec();
        content.push(self.format);
        content.extend_from_slice(&crc32fast::hash(&body).to_le_bytes());
        content.extend_from_slice(&body);
        sync::replace(path, &content).map_err(|error| Error::io(path, error))
    }

    /// Reads the value in the file; `None` if the file does not exist.
    pub(super) fn read<T: DeserializeOwned>(&self, path: &Path) -> Result<Option<T>, Error> {
        let content = match blocks::read_file(path, u64::MAX) {
            Ok(content) => content,
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
            Err(error) if blocks::is_unreadable(&error) => {
                let what = format!("the {} file is unreadable: {error}", self.name);
                return Err(Error::damaged(path, what));
            }
            Err(error) => return Err(Error::io(path, error)),
        };
        let damaged = |what: String| Error::damaged(path, what);
        let too_short = || damaged("unexpected end of file".to_owned());
        let rest = content.strip_prefix(self.magic);
        let rest = rest.ok_or_else(|| damaged(format!("not a valid {} file", self.name)))?;
        let (format, rest) = rest.split_first().ok_or_else(too_short)?;
        // The format is checked before the checksum, so that a newer file never counts as damaged.
        if *format != self.format {
            return Err(Error::Newer { path: path.to_owned(), found: *format, known: self.format });
        }
        let (checksum, body) = rest.split_at_checked(4).ok_or_else(too_short)?;
        // The file gets its name only after its sync, so this is damage, and never a torn write.
        if checksum != crc32fast::hash(body).to_le_bytes() {
            return Err(damaged(format!("checksum mismatch in the {} file", self.name)));
        }
        codec::decode(body).map(Some).map_err(|error| damaged(error.to_string()))
    }
}
