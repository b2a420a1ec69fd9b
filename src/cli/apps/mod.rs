//! Commands for the applications, the simulator and the load generator.

pub(super) mod api;
pub(super) mod bench;
mod data_dir;
pub(crate) mod demo;
pub(super) mod grade;
pub(super) mod load;
pub(crate) mod master;
pub(super) mod replay;
pub(super) mod sim;
pub(super) mod web;

use std::path::PathBuf;

use super::common::exit::Failure;

/// Returns the path of this program, which also runs the nodes of a local cluster.
pub(crate) fn program() -> Result<PathBuf, Failure> {
    std::env::current_exe().map_err(|error| Failure::system(&error))
}
