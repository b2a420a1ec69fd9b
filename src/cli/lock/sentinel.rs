//! The *sentinel* process of `lock -- COMMAND`, whose signals show what the command has got.
//!
//! It has the command's parent and process group. It shares neither the program nor a part of its
//! name with `lock`, so `pidof`, `pkill` and the like do not select it with `lock`. See `arrivals`.

use std::fs::File;
use std::process::{Child, Command, Stdio};

use rustix::process::{Pid, Signal};

use super::arrivals::BY_SENTINEL;
use super::signals::{FORWARDED, not_ignored};

/// Sets the name for `ps`, and waits until the input closes. A trap ends `read`, too.
const WAIT: &str = "printf signal-sentinel >/proc/$$/comm; while again=; read x || [ $again ]; \
                    do :; done";

/// A running sentinel, which ends with this value or with this process.
pub(super) struct Sentinel(Child);

impl Sentinel {
    pub(super) fn start(reports: File) -> std::io::Result<Sentinel> {
        let trap = |signal: Signal| {
            let signal = signal.as_raw();
            format!("trap \"again=1; printf '\\{:o}'\" {signal}; ", BY_SENTINEL | signal as u8)
        };
        let traps: String = not_ignored(&FORWARDED).map(trap).collect();
        let mut shell = Command::new("/bin/sh");
        // On the command line, the script could match a pattern of `pkill -f`.
        shell.args(["-c", "eval \"$S\""]).env("S", traps + WAIT).env_remove("TMOUT");
        shell.stdin(Stdio::piped()).stdout(reports).stderr(Stdio::null()).spawn().map(Sentinel)
    }

    pub(super) fn pid(&self) -> Pid {
        Pid::from_child(&self.0)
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
