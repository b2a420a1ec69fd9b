//! Reloads the certificate and the rights while a process runs, and warns before the expiry.
//!
//! The certificate and the access rights are reloaded independently. A broken certificate thus does
//! not delay a denial, and a broken cluster file does not delay a renewal. A part that fails to
//! load keeps its old value.

use std::hash::{DefaultHasher, Hasher};
use std::path::PathBuf;
use std::sync::{Arc, MutexGuard, PoisonError};
use std::time::{Duration, Instant, SystemTime};

use super::credentials::{self, Credentials};
use super::{Error, NOTICE, RENEW, State, Tls, pem, wrong};
use crate::cluster::Access;
use crate::paxos::NodeId;

const LOG_TARGET: &str = "indelible::tls";

/// The interval at which the files are compared with what is in use.
const INTERVAL: Duration = Duration::from_mins(1);

/// The interval at which a failed reload is retried. A certificate may become valid by itself.
const RETRY_INTERVAL: Duration = Duration::from_secs(5);

/// The interval between two warnings about the expiry.
const WARNING_INTERVAL: Duration = Duration::from_hours(24);

/// The locations from which the certificate and the access rights are loaded.
pub(super) struct Source {
    pub(super) folder: PathBuf,
    /// The path of the cluster file, or fixed access rights if there is no file.
    pub(super) cluster: Result<PathBuf, Access>,
}

/// The outcome of the last reload.
pub(super) struct Reload {
    /// The fingerprint of the files that were read.
    fingerprint: u64,
    pub(super) error: Option<String>,
    /// The time of the next reload.
    due: Instant,
    /// The member that the certificate must belong to.
    pub(super) member: Option<NodeId>,
    /// The time and the text of the last warning about the expiry.
    warned: Option<(Instant, String)>,
}

impl Reload {
    pub(super) fn new(source: &Source) -> Reload {
        let (fingerprint, due) = (source.fingerprint(), Instant::now() + INTERVAL);
        Reload { fingerprint, error: None, due, member: None, warned: None }
    }
}

impl Source {
    pub(super) fn access(&self) -> Result<Access, Error> {
        match &self.cluster {
            Ok(file) => Ok(Access::read(file)?),
            Err(access) => Ok(access.clone()),
        }
    }

    /// Reads new access rights. Refuses another cluster's file, which would end all connections.
    fn access_after(&self, old: &Access) -> Result<Access, Error> {
        // The default name of a node holds the name of its cluster.
        let (new, unlisted) = (self.access()?, NodeId(u16::MAX));
        match &self.cluster {
            Ok(file) if new.name_of(unlisted) != old.name_of(unlisted) => {
                Err(wrong(file, "this file describes a different cluster"))
            }
            _ => Ok(new),
        }
    }

    /// Returns a hash of all files that this source may read.
    fn fingerprint(&self) -> u64 {
        let mut hasher = DefaultHasher::new();
        let files = credentials::files(&self.folder);
        for file in files.iter().chain(self.cluster.as_ref().ok()) {
            // An unreadable file counts as an empty one.
            let content = pem::read(file).unwrap_or_default();
            hasher.write_usize(content.len());
            hasher.write(&content);
        }
        hasher.finish()
    }
}

impl Tls {
    /// Reads the files again if they have changed, or if the last reload has failed. Files that
    /// fail the startup checks are ignored, and the old certificate or rights stay in use.
    ///
    /// New connections use the new certificate. An open connection ends only if it is now refused.
    pub fn renew(&self) {
        self.reload(true);
    }

    /// Like [`Tls::renew`] for frequent calls: retries only after a pause, and logs an error once.
    pub(super) fn reload_if_changed(&self) {
        self.reload(false);
    }

    /// Reloads the files if a reload is due. Returns the time for the next call.
    pub(super) fn reload_if_due(&self) -> Instant {
        let now = Instant::now();
        if self.last_reload().due <= now {
            self.reload_if_changed();
        }
        now + RETRY_INTERVAL
    }

    pub(super) fn last_reload(&self) -> MutexGuard<'_, Reload> {
        self.0.reload.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn reload(&self, is_requested: bool) {
        let (mut last, now) = (self.last_reload(), Instant::now());
        let is_retry = last.error.is_some() && (is_requested || last.due <= now);
        let fingerprint = self.0.source.fingerprint();
        if fingerprint == last.fingerprint && !is_retry {
            if last.error.is_none() {
                last.due = now + INTERVAL;
            }
            return;
        }
        let error = self.replace_state(last.member);
        match &error {
            None => tracing::info!(
                target: LOG_TARGET,
                "reloaded the certificate and permissions; the certificate is valid until {}",
                self.state().credentials.expiry.describe()
            ),
            Some(line) if is_requested || last.error.as_ref() != Some(line) => {
                tracing::error!(target: LOG_TARGET, "{line}");
            }
            Some(_) => (),
        }
        let due = now + if error.is_some() { RETRY_INTERVAL } else { INTERVAL };
        *last = Reload { fingerprint, error, due, member: last.member, warned: last.warned.take() };
    }

    /// Applies the valid parts of the files. Returns the errors of the invalid parts.
    fn replace_state(&self, member: Option<NodeId>) -> Option<String> {
        let (source, old, mut errors) = (&self.0.source, self.state(), Vec::new());
        let access = source.access_after(&old.access).unwrap_or_else(|error| {
            errors.push(format!("{error}; keeping the previous permissions"));
            old.access.clone()
        });
        let read = || {
            let credentials = Arc::new(Credentials::load(&source.folder)?);
            let state = State { credentials, access: access.clone() };
            member.map_or(Ok(()), |node| state.check_own(node, &source.folder))?;
            Ok::<_, Error>(state)
        };
        let new = read().unwrap_or_else(|error| {
            let until = old.credentials.expiry.describe();
            errors.push(format!(
                "{error}; keeping the previous certificate, which is valid until {until}"
            ));
            State { credentials: Arc::clone(&old.credentials), access: access.clone() }
        });
        let is_same = new.credentials.is_same(&old.credentials);
        if !is_same {
            new.credentials.warn_if_key_is_public();
        }
        // Each change makes all connections verify their certificates again.
        if !is_same || new.access != old.access {
            self.0.state.send_replace(Arc::new(new));
        }
        (!errors.is_empty()).then(|| errors.join("; "))
    }

    /// Reloads the files each minute, and warns daily of a near expiry. Never returns.
    pub(crate) async fn reload_periodically(&self) {
        loop {
            let next = self.reload_if_due();
            self.warn_of_expiry();
            tokio::time::sleep_until(next.into()).await;
        }
    }

    /// Warns of a near expiry, unless the same warning was logged within the last day.
    pub(crate) fn warn_of_expiry(&self) {
        let Some(line) = self.warning(SystemTime::now()) else { return };
        let warned = &mut self.last_reload().warned;
        if warned.as_ref().is_none_or(|(at, it)| at.elapsed() >= WARNING_INTERVAL || *it != line) {
            tracing::warn!(target: LOG_TARGET, "{line}");
            *warned = Some((Instant::now(), line));
        }
    }

    /// Returns a warning if the certificate or one of its issuers expires soon.
    pub(super) fn warning(&self, now: SystemTime) -> Option<String> {
        let (state, folder) = (self.state(), self.0.source.folder.display());
        let expiry = &state.credentials.expiry;
        let ends = if expiry.at <= now { "expired" } else { "expires" };
        let remedy = match expiry.issuer {
            Some(_) => "renew or replace the issuing CA's certificate (see docs/security.md)",
            None => RENEW,
        };
        (expiry.at <= now + NOTICE).then(|| {
            format!("the certificate in {folder} {ends} on {}; {remedy}", expiry.describe())
        })
    }
}
