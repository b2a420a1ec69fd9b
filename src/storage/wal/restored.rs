//! The file `restored`: the state with which a cluster began, if it was restored from a backup.
//!
//! Members that began with different states would decide the same slots twice. So each member
//! reports this state to the others. Other stores have no such file.

use std::path::Path;

use super::error::Error;
use super::sealed::Kind;
use crate::paxos::Digest;

const FILE: Kind = Kind { magic: b"INDELRES", format: 1, name: "restored" };

pub(super) fn read(store: &Path) -> Result<Option<Digest>, Error> {
    FILE.read(&store.join("restored"))
}

pub(super) fn write(store: &Path, state: Digest) -> Result<(), Error> {
    FILE.write(&store.join("restored"), &state)
}
