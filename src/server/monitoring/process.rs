//! Statistics of this process, from `/proc`.

use std::fs;

/// The statistics that Prometheus expects of every process.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub(super) struct Process {
    /// The processor time since the start, in seconds.
    pub(super) cpu_seconds: f64,
    /// The memory in use, in bytes.
    pub(super) memory_bytes: u64,
    /// The number of open files.
    pub(super) open_files: usize,
    /// The time of the start, in seconds since 1970.
    pub(super) started: f64,
}

impl Process {
    /// Returns the statistics of this process. Statistics that cannot be read are 0.
    pub(super) fn own() -> Process {
        let read = |path| fs::read_to_string(path).unwrap_or_default();
        let ticks = rustix::param::clock_ticks_per_second();
        let page = rustix::param::page_size() as u64;
        let files = fs::read_dir("/proc/self/fd").map_or(0, Iterator::count);
        // The listing itself has a file open.
        let open_files = files.saturating_sub(1);
        let read = parse(&read("/proc/self/stat"), &read("/proc/stat"), ticks, page);
        Process { open_files, ..read.unwrap_or_default() }
    }
}

/// Parses `/proc/self/stat`, and `/proc/stat` for the boot time.
fn parse(process: &str, system: &str, ticks: u64, page: u64) -> Option<Process> {
    // The program name is in parentheses, and may contain spaces.
    let fields: Vec<&str> = process.rsplit_once(") ")?.1.split(' ').collect();
    // The first of these fields has the number 3 in proc(5).
    let field = |number: usize| fields.get(number - 3)?.trim().parse::<u64>().ok();
    let seconds = |ticks_passed: u64| ticks_passed as f64 / ticks as f64;
    let boot = system.lines().find_map(|line| line.strip_prefix("btime "))?;
    Some(Process {
        cpu_seconds: seconds(field(14)? + field(15)?),
        memory_bytes: field(24)? * page,
        open_files: 0,
        started: boot.trim().parse::<f64>().ok()? + seconds(field(22)?),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Fails if a field is counted from the wrong end, or if a name with blanks shifts the fields.
    #[test]
    fn proc_stat_fields_are_parsed_by_position() {
        let stat = "7 (a ) b) S 1 7 7 0 -1 4194304 1 2 3 4 150 50 0 0 20 0 5 0 1200 9000 33 184467";
        let found = parse(stat, "cpu 1 2\nbtime 1000\nctxt 5\n", 100, 4096).expect("both");
        let (cpu_seconds, memory_bytes, started) = (2.0, 33 * 4096, 1012.0);
        assert_eq!(found, Process { cpu_seconds, memory_bytes, open_files: 0, started });
        let own = Process::own();
        assert!(own.memory_bytes > 0 && own.open_files > 2 && own.started > 1e9, "{own:?}");
    }
}
