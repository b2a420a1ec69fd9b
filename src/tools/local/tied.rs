//! The child's part in dying with its parent, however the parent ends.
//!
//! The child uses two signs of its parent's death, because each has a gap. The kernel's death
//! signal follows the *thread* that started the child, and it is missing if the parent dies before
//! the child has asked for it. The end of standard input is noticed only while the child's own
//! process runs, so not while it is stopped. A parent killed with SIGKILL causes both signs.

use std::io::{self, Read};
use std::thread;

use rustix::process::{self, Signal};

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

/// Ends this process as soon as its standard input closes. Only for children that read no input.
/// One thread does nothing but wait for the end.
///
/// # Errors
///
/// If the thread cannot be started.
pub fn end_with_stdin() -> io::Result<()> {
    let wait = || {
        let mut scrap = [0; 64];
        // An error counts as the end too, because no other sign will follow.
        while io::stdin().read(&mut scrap).is_ok_and(|count| count > 0) {}
        std::process::exit(0);
    };
    thread::Builder::new().name("tied".to_owned()).spawn(wait).map(drop)
}
