//! Makes a child process exit when its parent ends, however the parent ends.
//!
//! The child uses two mechanisms, because neither is sufficient alone. The kernel's death signal
//! depends on the *thread* that started the child. Also, no signal is sent if the parent dies
//! before the child has asked for one. The end of standard input is noticed only while the child
//! runs, not while it is stopped. A parent killed with SIGKILL triggers both mechanisms.

use std::io::{self, Read};

use rustix::process::{self, Signal};

use crate::threads;

/// Asks the kernel to kill this process when its parent dies. If the process with the id `parent`
/// is already dead, ends this process at once.
///
/// # Errors
///
/// If the kernel refuses the request.
pub fn die_with(parent: u32) -> io::Result<()> {
    process::set_parent_process_death_signal(Some(Signal::KILL))?;
    let now = process::getppid().map(|pid| pid.as_raw_nonzero().get().unsigned_abs());
    if now != Some(parent) {
        std::process::exit(0);
    }
    Ok(())
}

/// Starts a thread that exits this process when standard input closes, and discards all input.
///
/// # Errors
///
/// If the thread cannot be started.
pub fn end_with_stdin() -> io::Result<()> {
    let wait = || {
        let mut scrap = [0; 64];
        // A read error also ends the process, because no end of input can follow.
        while io::stdin().read(&mut scrap).is_ok_and(|count| count > 0) {}
        std::process::exit(0);
    };
    threads::spawn("tied", wait).map(drop)
}
