//! Selects the certificate of a process, from its flags or from `certs/` beside the cluster file.
//!
//! Only a cluster file with a `[tls]` table enables the search. Certificates that were created for
//! a later move to TLS therefore change nothing.

use std::ffi::OsStr;
use std::path::{Path, PathBuf};

use clap::builder::{EnumValueParser, PossibleValue, TypedValueParser};
use clap::parser::ValueSource;
use clap::{Arg, Command};

use super::exit::{Failure, Status};
use super::shell::quote_os;
use crate::cluster::Access;
use crate::net::tls::Mode;
use crate::paxos::NodeId;
use crate::text::invocation::PROGRAM;
use crate::tools::certs;

/// The values of `--tls`.
#[derive(clap::ValueEnum, Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum TlsFlag {
    Off,
    Prefer,
    Require,
    /// `INDELIBLE_TLS=off`. The variable may be left over from before the cluster used TLS, so it
    /// overrides no certificate.
    #[value(skip)]
    OffInEnvironment,
}

impl TlsFlag {
    pub(crate) fn is_off(self) -> bool {
        matches!(self, TlsFlag::Off | TlsFlag::OffInEnvironment)
    }

    /// Returns the value as it is written on a command line.
    pub(crate) fn name(self) -> &'static str {
        match self {
            TlsFlag::Off | TlsFlag::OffInEnvironment => "off",
            TlsFlag::Prefer => "prefer",
            TlsFlag::Require => "require",
        }
    }
}

/// Parses `--tls`, and distinguishes the flag from its environment variable.
#[derive(Clone)]
pub(crate) struct TlsParser;

impl TypedValueParser for TlsParser {
    type Value = TlsFlag;

    fn parse_ref(
        &self,
        command: &Command,
        arg: Option<&Arg>,
        value: &OsStr,
    ) -> Result<TlsFlag, clap::Error> {
        EnumValueParser::new().parse_ref(command, arg, value)
    }

    fn parse_ref_(
        &self,
        command: &Command,
        arg: Option<&Arg>,
        value: &OsStr,
        source: ValueSource,
    ) -> Result<TlsFlag, clap::Error> {
        Ok(match (self.parse_ref(command, arg, value)?, source) {
            (TlsFlag::Off, ValueSource::EnvVariable) => TlsFlag::OffInEnvironment,
            (flag, _) => flag,
        })
    }

    fn possible_values(&self) -> Option<Box<dyn Iterator<Item = PossibleValue> + '_>> {
        let flags = <TlsFlag as clap::ValueEnum>::value_variants().iter();
        Some(Box::new(flags.map(|flag| PossibleValue::new(flag.name()))))
    }
}

/// The kind of process that needs a certificate.
#[derive(Clone, Copy)]
pub(crate) enum Holder {
    Node(NodeId),
    Client,
}

/// The settings that select a certificate.
#[derive(Clone, Copy)]
pub(crate) struct Selection<'a> {
    pub(crate) tls: Option<TlsFlag>,
    pub(crate) certs: Option<&'a Path>,
    pub(crate) file: Option<&'a Path>,
}

impl Selection<'_> {
    /// Returns the mode and the directory of the certificate, or `None` if there is no certificate.
    /// Whether a node may run without one is for `node::plaintext` to decide.
    pub(crate) fn select(self, holder: Holder) -> Result<Option<(Mode, PathBuf)>, Failure> {
        let mode = match self.tls {
            Some(TlsFlag::Off) => return Ok(None),
            Some(TlsFlag::OffInEnvironment) => return self.check_absent(holder).map(|()| None),
            Some(TlsFlag::Prefer) => Mode::Prefer,
            Some(TlsFlag::Require) | None => Mode::Require,
        };
        let directory = match self.certs {
            Some(given) => Some(given.to_owned()),
            None => self.search(holder)?,
        };
        if directory.is_none() && self.tls.is_some() {
            let line = "--tls (or INDELIBLE_TLS) needs a certificate unless it is `off`; pass \
                        --certs DIR (or INDELIBLE_CERTS)";
            return Err(Failure::new(Status::Usage, line));
        }
        Ok(directory.map(|directory| (mode, directory)))
    }

    /// Whether there is a cluster file with a `[tls]` table.
    pub(crate) fn has_tls_table(self) -> Result<bool, Failure> {
        // A pipe has been consumed, and has no directory beside it.
        let file = self.file.filter(|file| file.is_file());
        Ok(file.map(Access::has_table).transpose()?.unwrap_or(false))
    }

    /// Returns the directory `certs` beside the cluster file, or else in the working directory.
    pub(crate) fn default_directory(self) -> PathBuf {
        self.file.map_or_else(|| "certs".into(), |file| file.with_file_name("certs"))
    }

    /// Fails if this process has a certificate, which `INDELIBLE_TLS=off` would disable.
    fn check_absent(self, holder: Holder) -> Result<(), Failure> {
        let found = match (self.certs, holder) {
            (Some(given), _) => Some(format!("{} (--certs or INDELIBLE_CERTS)", quote_os(given))),
            (None, Holder::Node(_)) => self.search(holder)?.map(quote_os),
            // For a client, the search would fail unless there is exactly one certificate.
            (None, Holder::Client) if self.has_tls_table()? => {
                client_directories(&self.default_directory()).first().map(quote_os)
            }
            (None, Holder::Client) => None,
        };
        let Some(found) = found else { return Ok(()) };
        let line = format!(
            "INDELIBLE_TLS=off would ignore the certificate in {found}. To use TLS, unset \
             INDELIBLE_TLS. To run without TLS, pass --tls off"
        );
        Err(Failure::new(Status::Usage, line))
    }

    fn search(self, holder: Holder) -> Result<Option<PathBuf>, Failure> {
        if !self.has_tls_table()? {
            return Ok(None);
        }
        let directory = self.default_directory();
        match holder {
            Holder::Node(node) => {
                let own = node_directory(&directory, node);
                // A directory that cannot be examined fails when it is read, with the real cause.
                Ok(own.try_exists().unwrap_or(true).then_some(own))
            }
            Holder::Client => only_client(&directory).map(Some),
        }
    }
}

/// Returns the directory of a node's certificate, among all certificates in `directory`.
pub(crate) fn node_directory(directory: &Path, NodeId(id): NodeId) -> PathBuf {
    directory.join(format!("node-{id}"))
}

fn client_directories(directory: &Path) -> Vec<PathBuf> {
    let names = certs::owners(directory, "client-");
    names.iter().map(|name| directory.join(format!("client-{name}"))).collect()
}

/// Returns the only client certificate. Guessing among several could act under the wrong name.
fn only_client(directory: &Path) -> Result<PathBuf, Failure> {
    let found = client_directories(directory);
    let out = quote_os(directory);
    let line = match found.as_slice() {
        [only] => return Ok(only.clone()),
        [] => format!(
            "the cluster file has a [tls] table, but no client certificate was found in {out}; \
             pass --certs DIR (or INDELIBLE_CERTS). To create a certificate, run `{PROGRAM} certs \
             client NAME --out {out}` on the machine that has the CA. If the cluster does not use \
             TLS, pass --tls off (or INDELIBLE_TLS=off)"
        ),
        several => {
            let choices: Vec<_> = several.iter().map(quote_os).collect();
            let choices = choices.join(", ");
            format!(
                "found several client certificates; pass --certs (or INDELIBLE_CERTS) with one of \
                 these: {choices}"
            )
        }
    };
    Err(Failure::new(Status::Config, line))
}
