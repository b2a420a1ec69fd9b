//! The exit statuses, modelled on sysexits.h, and the mapping from errors to statuses.

use std::fmt;
use std::io::{self, Write};
use std::path::Path;
use std::process::ExitCode;

use rustix::io::Errno;

use super::{logging, name_mismatch};
use crate::client::local_status_hint;
use crate::cluster;
use crate::net::tls;
use crate::node;
use crate::paxos::Difference;
use crate::rsm::ArchiveError;
use crate::server;
use crate::server::transport::listener;
use crate::storage::disk::{access, verdict};
use crate::storage::wal;
use crate::text::advised::Advised;
use crate::text::invocation::{CLUSTER_FLAGS, PROGRAM};
use crate::text::terminal::harmless;
use crate::threads;
use crate::tools::{local, signals};

/// The table of exit statuses in `--help`.
pub(crate) const TABLE: &str = "\
Exit statuses:
   0  success
   1  negative result: a test failed, logs differ, or a lock is free
  64  invalid command line, or a step needs confirmation (--yes) and there is no terminal
  65  the audit found a violated invariant
  66  a store or a file is missing
  69  no quorum, no server is reachable, or the port is in use
  70  a node's state has diverged from the other nodes, a limit on threads, open files or memory
      was reached, or an internal error occurred
  73  the store already exists
  74  the disk failed or is full, or a store is corrupted
  75  a store, a file, a name or a lock is in use, or a deadlock was detected
  76  the lock was lost while its command was running
  77  the lock is not held with this fencing token, or permission was denied
  78  the cluster file or a certificate is invalid, a store or a file belongs to a different
      cluster or member, or the store has been replaced by a newer one
 141  the output pipe was closed (broken pipe)

Each flag can also be set with the environment variable shown in its help. Flags take precedence,
and empty variables are ignored. To enable a boolean flag, set its variable to 1, yes or true.";

/// The exit statuses of the program.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[repr(u8)]
pub enum Status {
    /// A negative result: a test failed, logs differ, or a lock is free.
    Failed = 1,
    /// The command line is wrong.
    Usage = 64,
    /// An audit found a violated invariant.
    Refuted = 65,
    /// A store or file is missing.
    Missing = 66,
    /// No quorum or no server answers, or the port is in use.
    Unavailable = 69,
    /// A node's state has diverged from the others, the process has reached a limit of the system,
    /// or the program has a bug.
    Internal = 70,
    /// A store exists already.
    Exists = 73,
    /// The disk failed, is full, or a store is damaged.
    Disk = 74,
    /// A store, a file, a name or a lock is in use.
    Busy = 75,
    /// A lock was lost while its command ran.
    LockLost = 76,
    /// The lock is not held with this fencing token, or the client lacks a permission.
    NotOwner = 77,
    /// A bad cluster file, or a store of another node or cluster.
    Config = 78,
}

impl Status {
    /// Returns the status for an error in the use of a file. systemd does not restart a node after
    /// a disk error, so a passing shortage of threads, descriptors or memory must not count as one.
    fn of_file_error(error: &io::Error) -> Status {
        let is_shortage =
            matches!(Errno::from_io_error(error), Some(Errno::MFILE | Errno::NFILE | Errno::NOMEM));
        if is_shortage || threads::is_start_error(error) { Status::Internal } else { Status::Disk }
    }
}

/// The exit status when standard output is closed, as a shell reports SIGPIPE. The status is not 0,
/// because the reader may have missed a verdict.
const BROKEN_PIPE: u8 = 128 + 13;

/// The causes of a failure that a command acts on.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Cause {
    /// A request got no response. A diagnosis should find out why.
    Unanswered,
    /// A diagnosis has confirmed that no majority responds.
    NoQuorum,
    /// This process's certificate is not valid yet.
    CertificateNotYetValid,
}

/// The part of a message that follows the symptom.
#[derive(Debug)]
enum Advice {
    /// A pointer to `indelible status`.
    SeeStatus,
    Sentence(String),
}

/// The reason why a command has failed: one line, and an exit status.
#[derive(Debug)]
pub struct Failure {
    code: u8,
    cause: Option<Cause>,
    /// The description of the failure; `None` if it was printed already.
    symptom: Option<String>,
    advice: Vec<Advice>,
}

/// Joins the lines of a message, and escapes the control characters of the values that it quotes.
fn one_line(text: impl fmt::Display) -> String {
    harmless(text.to_string().replace('\n', " ").as_bytes())
}

impl Failure {
    /// Returns a failure with this status and reason.
    pub fn new(status: Status, line: impl fmt::Display) -> Failure {
        Failure::silent(status as u8).with_symptom(line)
    }

    /// Returns a failure whose reason was printed already.
    #[must_use]
    pub fn silent(code: u8) -> Failure {
        Failure { code, cause: None, symptom: None, advice: Vec::new() }
    }

    fn advised(status: Status, message: Advised) -> Failure {
        Failure::new(status, message.symptom).and(message.advice)
    }

    /// Returns the same failure with one more sentence of advice.
    pub(crate) fn and(mut self, sentence: impl fmt::Display) -> Failure {
        self.advice.push(Advice::Sentence(one_line(sentence)));
        self
    }

    /// Returns the same failure with a pointer to `indelible status`.
    pub(super) fn and_see_status(mut self) -> Failure {
        self.advice.push(Advice::SeeStatus);
        self
    }

    /// Replaces the symptom, and keeps the advice.
    pub(crate) fn with_symptom(self, symptom: impl fmt::Display) -> Failure {
        Failure { symptom: Some(one_line(symptom)), ..self }
    }

    /// Returns the same failure with another exit status.
    #[must_use]
    pub fn with_code(self, code: u8) -> Failure {
        Failure { code, ..self }
    }

    pub(super) fn with_cause(self, cause: Cause) -> Failure {
        Failure { cause: Some(cause), ..self }
    }

    pub(crate) fn is_caused_by(&self, cause: Cause) -> bool {
        self.cause == Some(cause)
    }

    /// Returns the message without the advice.
    pub(crate) fn symptom(&self) -> &str {
        self.symptom.as_deref().unwrap_or_default()
    }

    /// Returns the symptom, if the failure blames a missing quorum and has no diagnosis yet.
    pub(crate) fn quorum_symptom(&self) -> Option<&str> {
        self.is_caused_by(Cause::Unanswered).then(|| self.symptom())
    }

    pub(crate) fn code(&self) -> u8 {
        self.code
    }

    /// Returns the reason, unless it was printed already.
    pub(crate) fn reason(&self) -> Option<String> {
        self.symptom.is_some().then(|| self.to_string())
    }

    /// Whether the failure has this exit status.
    #[must_use]
    pub fn is(&self, status: Status) -> bool {
        self.code == status as u8
    }

    /// Converts an operating system error that has no more specific exit status. A broken pipe, as
    /// after `| head`, prints no message.
    #[must_use]
    pub fn system(error: &io::Error) -> Failure {
        let is = |kinds: &[io::ErrorKind]| kinds.contains(&error.kind());
        if is(&[io::ErrorKind::BrokenPipe]) {
            return Failure::silent(BROKEN_PIPE);
        }
        let is_full = is(&[io::ErrorKind::StorageFull, io::ErrorKind::FileTooLarge]);
        Failure::new(if is_full { Status::Disk } else { Status::Internal }, error)
    }

    /// Returns the failure for a file that cannot be read or written.
    pub(crate) fn file(path: &Path, error: &io::Error) -> Failure {
        let is_missing = error.kind() == io::ErrorKind::NotFound;
        let status = if is_missing { Status::Missing } else { Status::of_file_error(error) };
        Failure::new(status, access::line(path, error))
    }

    /// Returns the failure for an archive that cannot be read or written.
    pub(crate) fn archive(error: &ArchiveError) -> Failure {
        match error {
            ArchiveError::Io { path, source } => {
                Failure::new(Status::of_file_error(source), verdict::line(path, source))
            }
            ArchiveError::Damaged { .. } => Failure::new(Status::Disk, error),
        }
    }

    pub(crate) fn report(&self) -> ExitCode {
        if let Some(reason) = self.reason() {
            let reason = match name_mismatch::advice(&reason) {
                Some(advice) => format!("{reason}. {advice}"),
                None => reason,
            };
            // With `lock -E 0`, a busy lock is an expected outcome.
            logging::print_failure(&reason, self.code != 0);
        }
        ExitCode::from(self.code)
    }
}

impl fmt::Display for Failure {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.symptom())?;
        self.advice.iter().try_for_each(|advice| match advice {
            Advice::SeeStatus => f.write_str(&local_status_hint()),
            Advice::Sentence(sentence) => write!(f, ". {sentence}"),
        })
    }
}

/// Returns the exit status of a process that this signal has ended.
pub(crate) fn status_of(signal: i32) -> u8 {
    128u8.saturating_add(u8::try_from(signal).unwrap_or(u8::MAX))
}

/// Terminates this process with a signal that it has handled. Returns only if that is impossible.
pub(crate) fn die_of(signal: i32) -> Failure {
    logging::flush();
    signals::die_of(signal);
    Failure::silent(status_of(signal))
}

/// Terminates this process with the signal that has stopped its command, if there was one. A shell
/// stops its loop or script only if the child has died of the signal.
pub(crate) fn die_if_stopped() -> Result<(), Failure> {
    signals::received().map_or(Ok(()), |signal| Err(die_of(signal.as_raw())))
}

/// Prints a parser error, and the environment variables that caused it. clap reports `--help` as an
/// error too; help goes to stdout with status 0.
pub(crate) fn usage(error: &clap::Error, variables: &[String]) -> ExitCode {
    // A write error means that the terminal is gone, and is ignored.
    let _ = error.print();
    for variable in variables {
        let _ = writeln!(io::stderr(), "note: this value was set in the environment: {variable}");
    }
    if error.use_stderr() { ExitCode::from(Status::Usage as u8) } else { ExitCode::SUCCESS }
}

impl From<cluster::Error> for Failure {
    fn from(error: cluster::Error) -> Failure {
        let status = match &error {
            cluster::Error::Io { error, .. } if error.kind() == io::ErrorKind::NotFound => {
                Status::Missing
            }
            cluster::Error::Io { .. } | cluster::Error::Bad { .. } => Status::Config,
            cluster::Error::Flags(_) => Status::Usage,
        };
        Failure::new(status, error)
    }
}

impl From<tls::Error> for Failure {
    fn from(error: tls::Error) -> Failure {
        match error {
            tls::Error::Missing(line) => Failure::new(Status::Missing, line),
            tls::Error::Wrong(_) if error.is_not_yet_valid() => {
                Failure::new(Status::Config, error).with_cause(Cause::CertificateNotYetValid)
            }
            tls::Error::Wrong(line) => Failure::new(Status::Config, line),
            tls::Error::Cluster(error) => Failure::from(error),
        }
    }
}

impl From<wal::Error> for Failure {
    fn from(error: wal::Error) -> Failure {
        let status = match &error {
            wal::Error::Missing(_)
            | wal::Error::Unfinished(_)
            | wal::Error::UnfinishedReplacement(_) => Status::Missing,
            wal::Error::Exists(_) => Status::Exists,
            wal::Error::Locked { .. } => Status::Busy,
            wal::Error::Foreign { .. }
            | wal::Error::Newer { .. }
            | wal::Error::OtherMembers { .. } => Status::Config,
            wal::Error::Damaged { path, what } => {
                return Failure::advised(Status::Disk, wal::Error::describe_damage(path, what));
            }
            wal::Error::Full { .. } => Status::Disk,
            wal::Error::Io { error, .. } => Status::of_file_error(error),
        };
        Failure::new(status, error)
    }
}

impl From<local::Error> for Failure {
    fn from(error: local::Error) -> Failure {
        match error {
            local::Error::Store(error) => Failure::from(error),
            local::Error::Cluster(error) => Failure::from(error),
            local::Error::System(_, _) => Failure::new(Status::Internal, error),
            local::Error::NotReady(..) | local::Error::NotIdle(..) => {
                Failure::new(Status::Unavailable, error)
            }
        }
    }
}

impl From<server::Error<wal::Error>> for Failure {
    fn from(error: server::Error<wal::Error>) -> Failure {
        match error {
            server::Error::Node(error) => Failure::from(error),
            server::Error::Listen(listener::Error::Unprotected(address)) => Failure::new(
                Status::Config,
                format!(
                    "cannot listen on {address} without TLS; pass --certs DIR, or on a \
                     trusted network, pass --tls off"
                ),
            ),
            server::Error::Listen(_) => Failure::new(Status::Unavailable, error),
            server::Error::LogFile(error) => Failure::from(error),
            server::Error::Stranger(_) => Failure::new(Status::Config, error),
            server::Error::System(error) => Failure::system(&error),
        }
    }
}

impl From<node::Error<wal::Error>> for Failure {
    fn from(error: node::Error<wal::Error>) -> Failure {
        match error {
            node::Error::Log(error) => Failure::from(error),
            node::Error::Shelf(error) => match *error {
                ArchiveError::Io { .. } => Failure::archive(&error),
                // A node repairs most damage. Only that which has stopped it needs a new store.
                ArchiveError::Damaged { .. } => Failure::archive(&error).and(format!(
                    "Move the store directory aside (do not delete it), and recover the node with \
                     `{PROGRAM} replace ID {CLUSTER_FLAGS} --store DIR`"
                )),
            },
            node::Error::Replaced(id) => {
                Failure::advised(Status::Config, node::describe_replaced(id))
            }
            node::Error::Unadmitted { .. } | node::Error::Removed { .. } => {
                Failure::new(Status::Config, error)
            }
            node::Error::NoSnapshot(start) => {
                Failure::advised(Status::Disk, node::describe_no_snapshot(start))
            }
            node::Error::LostSlots(_) | node::Error::Forgot { .. } => {
                Failure::new(Status::Disk, error)
            }
            node::Error::Differs(difference) => {
                Failure::new(Status::Internal, diverged(&difference))
            }
        }
    }
}

/// Describes a diverged state of a built-in service. The library's own message is written for the
/// author of a custom service, where the usual cause is nondeterminism.
fn diverged(difference: &Difference) -> String {
    format!(
        "shutting down because this node's state differs from the majority's ({difference}). \
         Responses sent since the divergence may be wrong. Restart the node with the binary that \
         the majority runs. If it exits again, keep its store, and follow \
         docs/troubleshooting.md#diverged-state before you replace the node"
    )
}

impl From<server::LogFileError> for Failure {
    fn from(error: server::LogFileError) -> Failure {
        let status = match &error {
            server::LogFileError::Io { error, .. } if error.kind() == io::ErrorKind::NotFound => {
                Status::Missing
            }
            server::LogFileError::Io { error, .. }
                if error.kind() == io::ErrorKind::InvalidData =>
            {
                Status::Config
            }
            server::LogFileError::Io { error, .. } => Status::of_file_error(error),
            server::LogFileError::Busy(_) => Status::Busy,
            server::LogFileError::Differs { .. } => Status::Config,
        };
        Failure::new(status, error)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Fails if a shortage gets the status of a failed disk, or if a failed disk gets any other.
    #[test]
    fn only_a_disk_error_has_the_status_of_one() {
        for (errno, status) in [
            (Errno::MFILE, Status::Internal),
            (Errno::NFILE, Status::Internal),
            (Errno::NOMEM, Status::Internal),
            (Errno::IO, Status::Disk),
            (Errno::NOSPC, Status::Disk),
        ] {
            let path = || Path::new("/store").to_owned();
            let failures = [
                Failure::file(&path(), &errno.into()),
                Failure::archive(&ArchiveError::Io { path: path(), source: errno.into() }),
                wal::Error::Io { path: path(), error: errno.into() }.into(),
                server::LogFileError::Io { path: path(), error: errno.into() }.into(),
            ];
            assert!(failures.iter().all(|failure| failure.is(status)), "{errno}: {failures:?}");
        }
    }
}
