//! The sources of a log: a file, or a running replica.

use std::fs;
use std::io;
use std::path::{Path, PathBuf};
use std::time::Duration;

use futures_util::future::join_all;
use tokio::runtime::Runtime;

use super::compare::Lines;
use crate::client::{LinkError, Page, Probe};
use crate::cluster::{ALL, Cluster, Member};
use crate::paxos::Slot;
use crate::services::chat::LOGGED_BYTES_MAX;
use crate::services::table;
use crate::text::{ReadError, Reader};
use crate::tools::blocking::Blocking;
use crate::wire::client::{Entry, Role};

/// A log to compare.
pub(super) enum Source<'a> {
    File(File),
    Live(Box<Live<'a>>),
}

/// A file that is read line by line.
pub(super) struct File {
    path: PathBuf,
    reader: Reader<fs::File>,
    torn: u64,
}

/// A replica that sends its archive page by page.
pub(super) struct Live<'a> {
    runtime: &'a Runtime,
    member: &'a Member,
    cluster: &'a Cluster,
    timeout: Duration,
    line_of: fn(&Entry) -> Option<String>,
    /// Connection, or the reason why there is none.
    probe: Result<Probe, LinkError>,
    /// End of the log: the replica's applied slot when the connection was first opened.
    end: Slot,
    is_witness: bool,
    /// First slot of the next page.
    next: Slot,
    /// First slot of the log, if retention has cut its beginning.
    cut: Option<Slot>,
    page: std::vec::IntoIter<Entry>,
}

impl Source<'_> {
    /// Whether this is a replica that has reported a log.
    pub(super) fn has_answered(&self) -> bool {
        matches!(self, Source::Live(live) if live.end > Slot(0))
    }

    /// Returns the error of a replica that does not answer.
    pub(super) fn link_error(&self) -> Option<&LinkError> {
        match self {
            Source::File(_) => None,
            Source::Live(live) => live.probe.as_ref().err(),
        }
    }
}

impl Lines for Source<'_> {
    fn name(&self) -> String {
        match self {
            Source::File(file) => file.path.display().to_string(),
            Source::Live(live) => format!("node {} at {}", live.member.id.0, live.address()),
        }
    }

    fn is_live(&self) -> bool {
        matches!(self, Source::Live(_))
    }

    fn next(&mut self, line: &mut Vec<u8>) -> Result<bool, String> {
        match self {
            Source::File(file) => file.next(line).map_err(|error| error.to_string()),
            Source::Live(live) => live.next(line).map_err(|error| error.to_string()),
        }
    }

    fn cut(&self) -> Option<u64> {
        if let Source::Live(live) = self { live.cut.map(|slot| slot.0) } else { None }
    }

    fn torn(&self) -> u64 {
        match self {
            Source::File(file) => file.torn,
            Source::Live(_) => 0,
        }
    }
}

impl File {
    pub(super) fn open(path: &Path) -> io::Result<File> {
        let reader = Reader::new(fs::File::open(path)?, LOGGED_BYTES_MAX + 1);
        Ok(File { path: path.to_owned(), reader, torn: 0 })
    }

    /// Reads the next line; returns `false` at the end, or if only an unfinished line is left.
    /// Skips blank lines, which editors add.
    fn next(&mut self, line: &mut Vec<u8>) -> io::Result<bool> {
        for read in self.reader.by_ref() {
            let read = match read {
                Ok(read) => read,
                Err(ReadError::Input(error)) => return Err(error),
                Err(ReadError::Line(error)) => {
                    return Err(io::Error::other(format!("not a valid log file: {error}")));
                }
            };
            let Some(text) = read.strip_suffix(b"\n") else {
                self.torn = read.len() as u64;
                return Ok(false);
            };
            if !text.trim_ascii().is_empty() {
                text.clone_into(line);
                return Ok(true);
            }
        }
        Ok(false)
    }
}

impl<'a> Live<'a> {
    /// Connects to a replica, and queries its role and its applied slot.
    pub(super) async fn dial(
        runtime: &'a Runtime,
        member: &'a Member,
        cluster: &'a Cluster,
        timeout: Duration,
    ) -> Live<'a> {
        let (mut end, next, mut is_witness) = (Slot(0), Slot(0), false);
        let dialling = async {
            let mut probe = Probe::find(cluster, member, timeout).await?;
            let status = probe.status().await?;
            (end, is_witness) = (status.applied, status.role == Role::Witness);
            Ok(probe)
        };
        let probe = dialling.await;
        let (page, line_of) = (Vec::new().into_iter(), table::of(cluster).line_of);
        Live {
            runtime,
            member,
            cluster,
            timeout,
            line_of,
            probe,
            end,
            is_witness,
            next,
            cut: None,
            page,
        }
    }

    /// Whether the replica is a witness, which executes nothing.
    pub(super) fn is_witness(&self) -> bool {
        self.is_witness
    }

    /// Returns the first slot after the newest cut, if this replica leads a cluster of `all`.
    async fn first_kept(&mut self) -> Option<Slot> {
        let probe = self.probe.as_mut().ok().filter(|probe| probe.service() == Some(ALL))?;
        let report = probe.retention(None, true).await.ok()?.ok()?;
        Some(report.current.first).filter(|first| *first > Slot(0))
    }

    /// Returns the address where the replica was reached, or the one in the cluster file.
    fn address(&self) -> &str {
        self.probe.as_ref().map_or(&self.member.address, Probe::address)
    }

    fn next(&mut self, line: &mut Vec<u8>) -> Result<bool, LinkError> {
        loop {
            if let Err(error) = &self.probe {
                return Err(error.clone());
            }
            let entries = self.page.by_ref().take_while(|entry| entry.slot < self.end);
            if let Some(text) = entries.filter_map(|entry| (self.line_of)(&entry)).next() {
                *line = text.into_bytes();
                return Ok(true);
            }
            if self.next >= self.end {
                return Ok(false);
            }
            let page = self.runtime.wait_for(self.fetch())?;
            self.next = page.next;
            self.page = page.entries.into_iter();
        }
    }

    /// Fetches the next page. If the connection broke while other logs were read, opens a new one.
    async fn fetch(&mut self) -> Result<Page, LinkError> {
        if let Ok(probe) = &mut self.probe
            && let Ok(page) = probe.page(self.next).await
        {
            return Ok(page);
        }
        let mut probe = Probe::find(self.cluster, self.member, self.timeout).await?;
        let page = match (probe.page(self.next).await, probe.first_slot()) {
            // A log may begin late, but must not skip lines after its first.
            (Err(_), first) if first > self.next && self.next == self.cut.unwrap_or_default() => {
                self.cut = Some(first);
                Page { first, next: first, entries: Vec::new() }
            }
            (page, _) => page?,
        };
        self.probe = Ok(probe);
        Ok(page)
    }
}

/// Makes the logs begin after the newest cut. The pages of `all` also have the cut entries that a
/// replica still stores, and their removal would break off the read, even in an idle cluster.
pub(super) async fn skip_cut_entries(replicas: &mut [Live<'_>]) {
    let reported = join_all(replicas.iter_mut().map(Live::first_kept)).await;
    // Without a leader, each log begins where its replica's store does.
    let Some(first) = reported.into_iter().flatten().max() else { return };
    for replica in replicas {
        (replica.next, replica.cut) = (first, Some(first));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn lines(bytes: &[u8]) -> (io::Result<Vec<Vec<u8>>>, u64) {
        let folder = tempfile::tempdir().expect("a folder");
        let path = folder.path().join("log");
        fs::write(&path, bytes).expect("writes");
        let mut file = File::open(&path).expect("opens");
        let (mut lines, mut line) = (Vec::new(), Vec::new());
        let outcome = loop {
            match file.next(&mut line) {
                Ok(true) => lines.push(line.clone()),
                Ok(false) => break Ok(lines),
                Err(error) => break Err(error),
            }
        };
        (outcome, file.torn)
    }

    /// Fails if an incomplete line counts, if a line has no limit, or if the longest message
    /// exceeds the limit.
    #[test]
    fn whole_lines_count_and_no_line_takes_all_memory() {
        let of = |bytes: &[u8]| {
            let (lines, torn) = lines(bytes);
            (lines.expect("a log").len(), torn)
        };
        assert_eq!(of(b""), (0, 0));
        assert_eq!(of(b"0 a\n1 b\n"), (2, 0));
        assert_eq!(of(b"0 a\n1 b"), (1, 3));
        assert_eq!(of(b"\n0 a\r\n \n"), (1, 0));
        let longest = [&vec![b'x'; LOGGED_BYTES_MAX][..], b"\n"].concat();
        assert_eq!(of(&longest), (1, 0));
        assert!(lines(&vec![b'x'; LOGGED_BYTES_MAX + 2]).0.is_err());
    }
}
