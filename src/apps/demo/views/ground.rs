//! The ground of a play: the places of its replicas, and a network that may lose their messages.

use std::io;

use crate::tools::local::{self, Rig};

/// The places where replicas run. A play creates new replicas for each cluster, after it has
/// removed the previous ones.
pub trait Ground {
    /// Creates the replicas with their stores, and starts none of them.
    ///
    /// # Errors
    ///
    /// If the replicas cannot be created.
    fn rig(&mut self, options: local::Options) -> Result<Rig, local::Error>;

    /// Makes the network lose this share of all messages between the last rig's replicas and their
    /// clients. Returns the share that the network cannot lose: the processes must drop it
    /// themselves.
    ///
    /// # Errors
    ///
    /// If the network cannot be configured.
    fn lose(&mut self, share: f64) -> io::Result<f64>;
}

/// The loopback ports of this machine. This network loses nothing.
#[derive(Clone, Copy, Debug)]
pub struct Loopback;

impl Ground for Loopback {
    fn rig(&mut self, options: local::Options) -> Result<Rig, local::Error> {
        Rig::format(options)
    }

    fn lose(&mut self, share: f64) -> io::Result<f64> {
        Ok(share)
    }
}
