//! The steps before a node proposes a command: checking the client's rights, and folding names.

use std::slice;

use bytes::Bytes;

use super::super::fold::fold_name;
use super::super::moderation::{Measure, Who};
use super::super::{Actor, Command, Name, Proof};
use super::look_alikes::Role;
use super::names::Names;
use crate::rsm::{Caller, StateMachine};
use crate::services::chat::{self, Chat, Message};
use crate::services::lock::Locks;
use crate::services::poll::Polls;
use crate::wire::service_tag::{self, CHAT, LOCK, POLL, TOPIC};

/// Checks the rights of a client with a certificate. Each service has its own rule.
pub(super) fn guard(caller: &Caller<'_>, command: &[u8]) -> Result<(), String> {
    let (_, command) = service_tag::split_deadline(command);
    match command.split_first() {
        Some((&TOPIC, _)) => caller.must_be_admin_to("write to topics"),
        Some((&LOCK, ask)) => Locks::default().guard()(caller, ask),
        Some((&POLL, ask)) => Polls::default().guard()(caller, ask),
        Some((&CHAT, message)) => Chat.guard()(caller, message),
        _ if caller.is_admin() => Ok(()),
        _ => Command::decode(command).map_or(Ok(()), |command| guard_room(caller, command)),
    }
}

/// Clients must use their own name. Only admins may assert facts that the room cannot verify.
fn guard_room(caller: &Caller<'_>, mut command: Command) -> Result<(), String> {
    if matches!(command, Command::Hide { .. }) {
        caller.must_be_admin_to("hide messages")?;
    }
    let (by, _) = parties(&mut command);
    if by.is_moderator {
        caller.must_be_admin_to("act as a moderator")?;
    }
    if matches!(by.proof, Proof::Login | Proof::Token) {
        caller.must_be_admin_to("act on behalf of web users or API tokens")?;
    }
    caller.may_speak_as(&by.name.shown)
}

/// Converts a message of the chat service to the room's `Say` command.
pub(super) fn admit_chat(names: &Names, message: &Bytes) -> Option<Bytes> {
    let (sender, text) = Message::split(message)?;
    let mut name = Name { shown: message.slice_ref(sender), folded: Bytes::new() };
    clean(names, &mut name, Some(Role::Acting));
    let by = Actor { name, proof: Proof::None, is_moderator: false };
    Some(Command::Say { by, key: None, text: message.slice_ref(text) }.encode())
}

/// Returns a command of the room with clean names, or `None` if it needs no change.
pub(super) fn admit_room(names: &Names, command: &[u8]) -> Option<Bytes> {
    let mut command = Command::decode(command)?;
    let is_claim = matches!(command, Command::Claim { .. });
    let (by, targets) = parties(&mut command);
    let role = match by.proof {
        // Two logins or tokens are two owners, even if their names look alike.
        Proof::Login | Proof::Token => None,
        Proof::Secret(_) if is_claim => Some(Role::Claimed),
        Proof::Secret(_) | Proof::None => Some(Role::Acting),
    };
    let mut has_changed = clean(names, &mut by.name, role);
    for target in targets {
        has_changed |= clean(names, target, Some(Role::Target));
    }
    has_changed.then(|| command.encode())
}

/// Sanitises a name as the chat service does, and folds it. A name with a role takes the place of
/// a name that looks the same. Returns whether the name changed.
fn clean(names: &Names, name: &mut Name, role: Option<Role>) -> bool {
    let shown = chat::clean_name(&name.shown);
    let mut clean = Name { folded: fold_name(&shown), shown: shown.into() };
    if let Some(folded) = role.and_then(|role| names.look_alike(&clean, role)) {
        clean.folded = folded;
    }
    let has_changed = clean != *name;
    *name = clean;
    has_changed
}

/// Returns the actor of a command, and the names on which it acts.
fn parties(command: &mut Command) -> (&mut Actor, &mut [Name]) {
    match command {
        Command::Free { by, name } | Command::Block { by, name } => (by, slice::from_mut(name)),
        Command::Moderate { by, measure: Measure::People { who, .. } } => match who {
            Who::Names(names) => (by, names),
            Who::Author { name, .. } => (by, slice::from_mut(name)),
        },
        Command::Say { by, .. }
        | Command::Moderate { by, .. }
        | Command::Claim { by }
        | Command::Identify { by }
        | Command::Hide { by, .. }
        | Command::Open { by, .. }
        | Command::Vote { by, .. }
        | Command::Close { by, .. } => (by, &mut []),
    }
}
