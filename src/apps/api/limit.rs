//! Limits on concurrent work. All callers share each limit, and a single caller may use all of it.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tokio::time::timeout;

use super::caller::Caller;
use super::error::{Code, Error};
use super::service::lock;
use crate::apps::web::monitor::GatewayMonitor;
use crate::net::limits::RateLimit;

const LOG_TARGET: &str = "indelible::gateway::limits";

/// The minimum time between two warnings about the same limit.
const WARNING_INTERVAL: Duration = Duration::from_secs(60);

/// How long a request waits for a permit, because a stream that was just closed may still count.
const RELEASE_TIMEOUT: Duration = Duration::from_millis(200);

/// The number of permits that each caller holds, by name. Callers without permits have no entry.
type Usage = Arc<Mutex<BTreeMap<String, usize>>>;

/// A limit on concurrent work.
#[derive(Debug)]
pub(super) struct Limit {
    permits: Arc<Semaphore>,
    count: usize,
    /// What is counted, in the plural.
    what: &'static str,
}

/// A limit that tracks its callers, so that the log can name the caller that has filled it.
#[derive(Debug)]
pub(super) struct TrackedLimit {
    limit: Limit,
    usage: Usage,
    warnings: Mutex<RateLimit>,
}

/// A permit that counts toward its caller's usage until it is dropped.
pub(super) struct TrackedPermit {
    _permit: OwnedSemaphorePermit,
    usage: Usage,
    name: String,
}

impl Limit {
    pub(super) fn new(count: usize, what: &'static str) -> Limit {
        Limit { permits: Arc::new(Semaphore::new(count)), count, what }
    }

    /// Adds the limit to the metrics.
    pub(super) fn export(&self, name: &'static str, monitor: &GatewayMonitor) {
        let max = self.count;
        let permits = Arc::clone(&self.permits);
        monitor.add_limit(name, max, move || max - permits.available_permits());
    }

    pub(super) fn try_enter(&self) -> Option<OwnedSemaphorePermit> {
        Arc::clone(&self.permits).try_acquire_owned().ok()
    }

    /// Whether less than a quarter of the permits are free.
    pub(super) fn is_almost_full(&self) -> bool {
        self.permits.available_permits() < self.count / 4
    }

    /// Returns the error for a request that got no permit.
    pub(super) fn error(&self) -> Error {
        let Limit { count, what, .. } = self;
        Code::Limit.with(format!(
            "too many {what}: the limit is {count}; retry later or use a different gateway"
        ))
    }
}

impl TrackedLimit {
    pub(super) fn new(count: usize, what: &'static str) -> TrackedLimit {
        TrackedLimit {
            limit: Limit::new(count, what),
            usage: Usage::default(),
            warnings: Mutex::new(RateLimit::new(1, WARNING_INTERVAL)),
        }
    }

    /// Adds the limit to the metrics.
    pub(super) fn export(&self, name: &'static str, monitor: &GatewayMonitor) {
        self.limit.export(name, monitor);
    }

    pub(super) fn try_enter(&self, caller: &Caller) -> Option<TrackedPermit> {
        Some(self.track(self.limit.try_enter()?, caller))
    }

    /// Waits briefly for a permit, and rejects the request if none becomes free.
    pub(super) async fn enter_soon(&self, caller: &Caller) -> Result<TrackedPermit, Error> {
        match timeout(RELEASE_TIMEOUT, Arc::clone(&self.limit.permits).acquire_owned()).await {
            Ok(Ok(permit)) => Ok(self.track(permit, caller)),
            _ => self.try_enter(caller).ok_or_else(|| self.reject()),
        }
    }

    /// Returns the error for a request that got no permit, and logs the caller that holds the most.
    /// The error does not name that caller, who may belong to a different team.
    pub(super) fn reject(&self) -> Error {
        if lock(&self.warnings).try_take().is_ok()
            && let Some((name, held)) = self.top_caller()
        {
            let Limit { count, what, .. } = self.limit;
            tracing::warn!(
                target: LOG_TARGET,
                "rejecting requests: too many {what}; client {name:?} is using {held} of the \
                 {count} allowed"
            );
        }
        self.limit.error()
    }

    fn top_caller(&self) -> Option<(String, usize)> {
        let usage = lock(&self.usage);
        let (name, held) = usage.iter().max_by_key(|(_, held)| **held)?;
        Some((name.clone(), *held))
    }

    fn track(&self, permit: OwnedSemaphorePermit, caller: &Caller) -> TrackedPermit {
        *lock(&self.usage).entry(caller.name.clone()).or_default() += 1;
        TrackedPermit { _permit: permit, usage: Arc::clone(&self.usage), name: caller.name.clone() }
    }
}

impl Drop for TrackedPermit {
    fn drop(&mut self) {
        let mut usage = lock(&self.usage);
        if let Some(held) = usage.get_mut(&self.name) {
            *held -= 1;
            // Without a tokens file, callers choose their own names, so entries must not pile up.
            if *held == 0 {
                usage.remove(&self.name);
            }
        }
    }
}
