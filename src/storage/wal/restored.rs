//! The file `restored`: the digest of the initial state of a cluster restored from a backup.
//!
//! Members that began with different states would decide the same slots twice, so members compare
//! this digest. Stores that were not restored have no such file.

use std::path::Path;

use super::error::Error;
use super::sealed::SealedFile;
use crate::paxos::Digest;

const FILE: SealedFile = SealedFile { magic: b"INDELRES", format: 1, name: "restored" };

pub(super) fn read(store: &Path) -> Result<Option<Digest>, Error> {
    FILE.read(&store.join("restored"))
}

pub(super) fn write(store: &Path, state: Digest) -> Result<(), Error> {
    FILE.write(&store.join("restored"), &state)
}
