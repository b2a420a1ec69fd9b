//! Scenes: scripts that drive a cluster by hand, message by message, and the book that they make.
//!
//! A scene is a text file in `tests/golden/scripts`. It has commands for a cluster in memory, what
//! the nodes did, and comments that explain it. `tests/golden` runs all scenes and compares what
//! the nodes do. `indelible replay` runs them too, and makes a web page that plays them.
//!
//! | file | what it does |
//! |---|---|
//! | [`book`] | lists the scenes in the order in which to read them |
//! | `script` | runs the commands of a scene |
//! | `rig` | is the cluster: replicas, disks and messages |
//! | [`run`] | plays a run of the simulator instead of a script |
//! | [`film`] | records such a run on a tape |
//! | `show` | prints events for `tests/golden`, in fixed columns |
//! | `tape` | records events as [`Moment`]s for the page |
//! | `words` | makes the sentences that the page shows |
//! | [`own`] | plays a script of one's own |
//! | [`traces`] | plays what real nodes did, from their traces |
//! | [`recorder`] | makes steps of the events in traces |
//! | [`recording`] | keeps the newest steps of a long run |
//! | `steps`, `letters` | are the steps that may still change, and the messages on their way |
//! | `traced_disk`, `deeds` | are what a trace shows of a disk, and the words for it |

mod actions;
pub mod book;
pub mod from_script;
pub mod from_sim;
mod in_flight;
mod moment;
mod narration;
pub mod recorder;
pub mod recording;
mod rig;
pub mod run;
mod script;
mod show;
mod steps;
mod timeline;
mod traced_disk;
pub mod traces;

pub use moment::{Cell, Contents, Moment, Sent, State, What};
pub use script::Script;

#[doc(hidden)]
pub use crate::compat::replay::*;
