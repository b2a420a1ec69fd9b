//! The list of connected clients.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, PoisonError};

use crate::paxos::ClientId;

/// The connected clients, each with the number of its connections. Clones share the list.
#[derive(Clone, Debug, Default)]
pub(crate) struct Connections(Arc<Mutex<BTreeMap<ClientId, usize>>>);

/// Keeps one connection of a client registered, until this value is dropped.
#[derive(Debug)]
pub(crate) struct Registration {
    connections: Connections,
    client: ClientId,
}

impl Connections {
    /// Registers a connection of this client, until the returned value is dropped.
    pub(crate) fn register(&self, client: ClientId) -> Registration {
        *self.lock().entry(client).or_default() += 1;
        Registration { connections: self.clone(), client }
    }

    pub(crate) fn all(&self) -> Vec<ClientId> {
        self.lock().keys().copied().collect()
    }

    fn lock(&self) -> std::sync::MutexGuard<'_, BTreeMap<ClientId, usize>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Drop for Registration {
    fn drop(&mut self) {
        let mut connections = self.connections.lock();
        if let Some(count) = connections.get_mut(&self.client) {
            *count -= 1;
        }
        connections.retain(|_, count| *count > 0);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Fails unless a client is listed exactly as long as one of its two connections is open.
    #[test]
    fn a_client_is_there_for_as_long_as_any_connection() {
        let connections = Connections::default();
        let (one, two, other) = (ClientId(1), ClientId(1), ClientId(2));
        let (first, second) = (connections.register(one), connections.register(two));
        let third = connections.register(other);
        assert_eq!(connections.all(), [one, other]);
        drop((first, third));
        assert_eq!(connections.all(), [one]);
        drop(second);
        assert_eq!(connections.all(), []);
    }
}
