//! Commands of the room that only its page and its API send. The library keeps their types private,
//! so this module encodes them by itself.

use indelible::Client;
use indelible::client::{Options, new_id};
use indelible::wire::codec;
use libtest_mimic::Failed;
use serde::Serialize;
use tokio::time::timeout;

use crate::support::{PATIENCE, TestCluster};

/// The first byte of a command of the room.
const ROOM: u8 = b'r';

/// The variants of the commands.
const CLAIM: u32 = 1;
const BLOCK: u32 = 4;
const HIDE: u32 = 5;

/// An actor: a name as shown and as folded, a secret as proof, and the rights of a moderator.
fn moderator(name: &str) -> impl Serialize {
    ((name.to_owned(), name.to_lowercase()), (1_u32, [7_u8; 32]), true)
}

/// A session with the room.
pub(super) struct Room(Client);

impl Room {
    pub(super) fn open(rig: &TestCluster) -> Room {
        Room(Client::open_service("all", rig.cluster(), new_id(), Options::default()))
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
        let reply = timeout(PATIENCE, ticket.reply()).await??.body.ok_or("no reply")?;
        // The first variant of a reply is the refusal.
        if reply.starts_with(&[0]) { Err(format!("refused: {reply:?}").into()) } else { Ok(()) }
    }
}
