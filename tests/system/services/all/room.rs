//! Room commands that only the web page and the HTTP API send. Their types are private to the
//! library, so this module encodes them itself.

use indelible::Client;
use indelible::client::{Options, new_id};
use indelible::internals::wire::codec;
use libtest_mimic::Failed;
use serde::Serialize;
use tokio::time::timeout;

use crate::support::{TIMEOUT, TestCluster};

/// The first byte of a command of the room.
pub(super) const ROOM: u8 = b'r';

/// The variants of the commands.
pub(super) const CLAIM: u32 = 1;
const BLOCK: u32 = 4;
pub(super) const HIDE: u32 = 5;

/// Returns the actor of a command: display name, folded name, secret, and moderator rights.
fn moderator(name: &str) -> impl Serialize {
    ((name.to_owned(), name.to_lowercase()), (1_u32, [7_u8; 32]), true)
}

/// A session with the room.
pub(super) struct Room(Client);

impl Room {
    pub(super) fn open(cluster: &TestCluster) -> Room {
        Room(Client::open_service("all", cluster.cluster(), new_id(), Options::default()))
    }

    pub(super) async fn claim(&self, name: &str) -> Result<(), Failed> {
        self.send((CLAIM, moderator(name))).await
    }

    pub(super) async fn block(&self, name: &str) -> Result<(), Failed> {
        self.send((BLOCK, moderator("teacher"), (name, name))).await
    }

    pub(super) async fn hide(&self, line: u64) -> Result<(), Failed> {
        self.send((HIDE, moderator("teacher"), line, None::<u64>)).await
    }

    async fn send(&self, command: impl Serialize) -> Result<(), Failed> {
        let ticket = self.0.submit(codec::encode(&(ROOM, command)).into()).await?;
        let reply = timeout(TIMEOUT, ticket.reply()).await??.body.ok_or("no reply")?;
        // The first variant of a reply is the refusal.
        if reply.starts_with(&[0]) { Err(format!("refused: {reply:?}").into()) } else { Ok(()) }
    }
}
