//! The *sentinel* process of `lock -- COMMAND`, which reports the signals for the job's group.
//!
//! The sentinel is in that group, and nobody has a reason to signal it alone. See `arrivals`.

use std::ffi::{CStr, OsStr};
use std::io::{self, PipeWriter};
use std::os::unix::ffi::OsStrExt;
use std::os::unix::process::CommandExt;
use std::process::{Child, Command, ExitCode, Stdio};

use signal_hook::iterator::Signals;

use super::arrivals::{self, Receiver};
use super::front::OWN_PROGRAM;
use super::signals::{FORWARDED, not_ignored};

/// The process name in `ps`, and its whole command line: no `pkill` for `lock` may match it.
const NAME: &CStr = c"lock-sentinel";

/// A running sentinel, which ends with this value or with this process.
pub(super) struct Sentinel(Child);

impl Sentinel {
    pub(super) fn start(reports: PipeWriter) -> io::Result<Sentinel> {
        let mut command = Command::new(OWN_PROGRAM);
        command.arg0(OsStr::from_bytes(NAME.to_bytes()));
        command.stdin(Stdio::piped()).stdout(reports).stderr(Stdio::null()).spawn().map(Sentinel)
    }
}

impl Drop for Sentinel {
    fn drop(&mut self) {
        // `try_wait` fails if another call has reaped the process, whose id may be reused.
        if let Ok(None) = self.0.try_wait() {
            let _ = self.0.kill().and_then(|()| self.0.wait());
        }
    }
}

/// Runs the sentinel, if this is the name under which the program was started.
pub(in crate::cli) fn run_if_named(name: &OsStr) -> Option<ExitCode> {
    (name.as_bytes() == NAME.to_bytes())
        .then(|| if run().is_ok() { ExitCode::SUCCESS } else { ExitCode::FAILURE })
}

fn run() -> io::Result<()> {
    let mut signals = Signals::new(not_ignored(&FORWARDED))?;
    rustix::thread::set_name(NAME)?;
    let handle = signals.handle();
    std::thread::Builder::new().spawn(move || {
        // The input closes when the front ends.
        let _ = io::copy(&mut io::stdin(), &mut io::sink());
        handle.close();
    })?;
    for signal in signals.forever() {
        arrivals::report(io::stdout(), Receiver::Sentinel, signal);
    }
    Ok(())
}
