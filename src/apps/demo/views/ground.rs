//! The environment of the views demo: the hosts of its replicas, and the network between them.

use std::io;

use crate::tools::local::{self, LocalCluster};

/// An environment in which replicas run. The demo removes each cluster before it creates the next.
pub trait Ground {
    /// Creates the replicas with their stores, and starts none of them.
    ///
    /// # Errors
    ///
    /// If the replicas cannot be created.
    fn rig(&mut self, options: local::Options) -> Result<LocalCluster, local::Error>;

    /// Makes the network drop `share` of all messages among the latest cluster's replicas and
    /// clients. If the network cannot drop messages, returns the share that the processes must drop
    /// themselves.
    ///
    /// # Errors
    ///
    /// If the network cannot be configured.
    fn lose(&mut self, share: f64) -> io::Result<f64>;
}

/// The loopback interface of this machine, which drops no messages.
#[derive(Clone, Copy, Debug)]
pub struct Loopback;

impl Ground for Loopback {
    fn rig(&mut self, options: local::Options) -> Result<LocalCluster, local::Error> {
        LocalCluster::format(options)
    }

    fn lose(&mut self, share: f64) -> io::Result<f64> {
        Ok(share)
    }
}
