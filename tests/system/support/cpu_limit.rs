//! Limits the CPU time of processes as a container does, but with signals instead of cgroups.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread::{self, JoinHandle};
use std::time::{Duration, Instant};

use rustix::process::{Pid, Signal, kill_process};

/// A process that has used its share of this period is stopped until the next one.
const PERIOD: Duration = Duration::from_millis(100);

const POLL_INTERVAL: Duration = Duration::from_millis(1);

/// A limit on some processes. Drop it before they are reaped, because their IDs may be reused.
pub(crate) struct CpuLimit {
    is_lifted: Arc<AtomicBool>,
    threads: Vec<JoinHandle<()>>,
}

impl CpuLimit {
    /// Limits each process to this many thousandths of a core.
    pub(crate) fn start(process_ids: impl Iterator<Item = u32>, millicores: u32) -> CpuLimit {
        let is_lifted = Arc::new(AtomicBool::new(false));
        let start = |id: u32| {
            let process = Pid::from_raw(id.cast_signed()).expect("a process ID");
            let is_lifted = Arc::clone(&is_lifted);
            thread::spawn(move || enforce(process, PERIOD * millicores / 1000, &is_lifted))
        };
        let threads = process_ids.map(start).collect();
        CpuLimit { is_lifted, threads }
    }
}

impl Drop for CpuLimit {
    fn drop(&mut self) {
        self.is_lifted.store(true, Ordering::Relaxed);
        self.threads.drain(..).for_each(|thread| drop(thread.join()));
    }
}

fn enforce(process: Pid, share: Duration, is_lifted: &AtomicBool) {
    let mut allowed = cpu_time(process);
    while !is_lifted.load(Ordering::Relaxed) {
        let period_end = Instant::now() + PERIOD;
        // Unused time expires, but excess time is deducted from the next period.
        allowed = allowed.min(cpu_time(process)) + share;
        while cpu_time(process) < allowed && Instant::now() < period_end {
            thread::sleep(POLL_INTERVAL);
        }
        if let Some(rest) = period_end.checked_duration_since(Instant::now()) {
            // Signals fail only if the process has exited, which the test notices.
            let _ = kill_process(process, Signal::STOP);
            thread::sleep(rest);
            let _ = kill_process(process, Signal::CONT);
        }
    }
}

/// Returns the CPU time of all threads of a process, or zero if it has exited.
#[allow(unsafe_code, reason = "rustix cannot read the CPU clock of a different process")]
fn cpu_time(process: Pid) -> Duration {
    let mut clock = 0;
    let mut time = libc::timespec { tv_sec: 0, tv_nsec: 0 };
    // SAFETY: both functions only write to the variables that they are given.
    unsafe {
        if libc::clock_getcpuclockid(process.as_raw_pid(), &raw mut clock) == 0 {
            libc::clock_gettime(clock, &raw mut time);
        }
    }
    Duration::new(time.tv_sec as u64, time.tv_nsec as u32)
}
