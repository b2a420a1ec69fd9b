//! Converts the backup of a chat cluster to the format of `service = "all"`.
//!
//! Each line stays in its slot, and gets no timestamp. A chat cluster has no state except its
//! archive, so the new state holds only the index of these lines.

use bytes::Bytes;

use super::Error;
use super::file::{ArchivePage, Header};
use crate::cluster::{Cluster, Service};
use crate::paxos::Slot;
use crate::rsm::{Extent, HashSwitch, Snapshot};
use crate::services::all::ChatImport;
use crate::services::chat::Message;
use crate::wire::service_tag;

/// The state of the new cluster, built from the pages converted so far.
#[derive(Default)]
pub(super) struct Conversion {
    import: ChatImport,
    archive: Extent,
    hash_switch: HashSwitch,
    /// The first slot of the history. The backup may hold one line before it.
    first: Slot,
}

impl Conversion {
    /// Returns a converter if the backup is of a chat cluster and `cluster` runs all services.
    pub(super) fn of(header: &Header, cluster: &Cluster) -> Option<Conversion> {
        (header.service == Service::Chat.name() && cluster.runs_all()).then(|| Conversion {
            hash_switch: header.snapshot.hash_switch(),
            first: header.snapshot.first(),
            ..Conversion::default()
        })
    }

    /// Converts the next page of the archive.
    pub(super) fn page(&mut self, page: ArchivePage) -> Result<ArchivePage, Error> {
        let first = self.first;
        let convert = |(slot, body): (_, Bytes)| {
            let entry = service_tag::line(0, 0, &Message::decode(&body).ok_or_else(foreign)?);
            self.import.add(slot, &entry);
            self.archive = self.archive.then_using(self.hash_switch.function(slot), slot, &entry);
            Ok((slot, entry))
        };
        page.into_iter().filter(|(slot, _)| *slot >= first).map(convert).collect()
    }

    /// Converts the snapshot, after all pages. `more` bytes of state follow it in the backup.
    pub(super) fn snapshot(self, mut snapshot: Snapshot, more: u64) -> Result<Snapshot, Error> {
        if !snapshot.machine.is_empty() || more > 0 {
            return Err(foreign());
        }
        // Each service numbers its own versions, and the import makes a state of the first.
        snapshot.clear_activations();
        snapshot.clear_base();
        Ok(Snapshot { archive: self.archive, machine: self.import.snapshot().into(), ..snapshot })
    }
}

/// The error for a custom service's backup, which release 0.2.0 labels as `chat`.
fn foreign() -> Error {
    let why = "cannot convert the backup to the `all` service, because it contains data other than \
               chat messages. To restore a custom service's backup, leave `service` unset in the \
               cluster file";
    Error::Misfit(why.to_owned())
}
