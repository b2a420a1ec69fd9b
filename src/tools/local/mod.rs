//! A cluster of child processes on this machine, and the only code that kills nodes.
//!
//! The master program, demos, benches and all tests of processes start, kill and restart nodes
//! through this module. So a test kills exactly what a user would run: the same binary with its own
//! store and socket. Only signals, sockets and pipes reach a child.
//!
//! **Architecture invariant:** when the rig ends, even by a panic or a SIGKILL, all its children
//! end too. The ports and the folder are then free for the next rig.

mod ask;
pub mod driven;
pub mod driver;
pub mod folder;
pub mod idle;
mod lost;
pub mod place;
pub mod ports;
pub mod process;
pub mod rig;
pub mod tied;

pub use ask::Pause;
pub use driven::Driven;
pub use idle::Verdict;
pub use place::Place;
pub use rig::{Error, Options, Rig};
