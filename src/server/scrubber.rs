//! The scrubber: a thread that reads all files of the archive store from the disk, so that the node
//! repairs damage while the other members still have their copies.
//!
//! Nothing records how far a pass has come. Each start therefore begins a pass, which is short
//! enough for a node that restarts daily. It begins at a random file, so that more frequent
//! restarts still reach all of them.

use std::io;
use std::sync::mpsc::{RecvTimeoutError, Sender, channel};
use std::time::Duration;

use crate::rsm::repair::{Repair, Repairer};
use crate::threads;

/// The delay of the first pass, which leaves the disk to a node that catches up.
const FIRST_DELAY: Duration = Duration::from_secs(10);

/// The time from the end of a pass to the next.
const INTERVAL: Duration = Duration::from_hours(24);

/// The pause after each segment, and after each megabyte of a larger file.
const PAUSE_MAX: Duration = Duration::from_millis(250);

/// The sum of the pauses between the files of a pass, however long the history is.
const PAUSES_MAX: Duration = Duration::from_hours(6);

/// Keeps the thread running until this value is dropped.
pub(super) struct Running {
    _stop: Sender<()>,
}

pub(super) fn start(Repairer(files): Repairer) -> io::Result<Running> {
    let (stop, stopped) = channel();
    threads::spawn("scrub", move || {
        run(&*files, |time| stopped.recv_timeout(time) == Err(RecvTimeoutError::Timeout));
    })?;
    Ok(Running { _stop: stop })
}

/// Scrubs until `sleep` returns false.
fn run(files: &dyn Repair, mut sleep: impl FnMut(Duration) -> bool) {
    let mut delay = FIRST_DELAY;
    while sleep(delay) {
        let mut pass = files.files();
        let first = fastrand::usize(0..pass.len().max(1));
        pass.rotate_left(first);
        let pause = pause_among(pass.len());
        for file in pass {
            files.scrub(file, &mut || sleep(pause));
            if !sleep(pause) {
                return;
            }
        }
        delay = INTERVAL;
    }
}

fn pause_among(files: usize) -> Duration {
    PAUSE_MAX.min(PAUSES_MAX.div_f64(files.max(1) as f64))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Fails if the pass over a long history outlasts a node that restarts daily.
    #[test]
    fn a_pass_is_slow_but_ends_within_hours() {
        assert_eq!(pause_among(1000), PAUSE_MAX);
        assert!(pause_among(1_000_000) * 1_000_000 < Duration::from_hours(7));
    }
}
