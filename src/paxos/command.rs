//! The content of a slot: a client's request, a command of the leader, or nothing.
//!
//! A request carries everything needed to apply it, including the time, so that every node computes
//! the same result (Schneider 1990). The core reads only the client and the request number.

use std::fmt;

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use super::members::Members;
use super::retain::Retain;
use super::time_check::TimeCheck;

/// A client's identifier: 128 random bits, so that no server has to assign identifiers.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct ClientId(pub u128);

/// The number of a request within its client's session, counted from 1.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct RequestNumber(pub u64);

/// A client's request (Ongaro 6.3).
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Request {
    /// The client whose session the request belongs to.
    pub client: ClientId,
    /// The request's number within its session. Number 1 opens the session.
    pub number: RequestNumber,
    /// The client has received every reply below this number, so the session may drop them.
    pub low_water: RequestNumber,
    /// The session's time to live in milliseconds, set by request 1; 0 means forever.
    pub ttl_ms: u64,
    /// The time at which a node received the request from its client, by that node's clock, in
    /// milliseconds since 1970; 0 if the request did not come through a node.
    pub time_ms: u64,
    /// The command for the state machine.
    pub body: Bytes,
}

/// The content of one slot.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Command {
    /// No command: a leader filled an empty slot.
    Noop,
    /// A client's request.
    Request(Request),
    /// Ends a client's session, because the client asked for the end or was silent for too long.
    End(ClientId),
    /// Wakes the state machine for a deadline. Holds the leader's time in milliseconds since 1970.
    Wake(u64),
    /// Ends the sessions of these departed clients, and then applies another client's request.
    /// Ending a session thus needs no slot of its own.
    RequestAfter(Vec<ClientId>, Request),
    /// A reconfiguration: these members decide all later slots.
    Members(Members),
    /// Activates this version of the service for all later slots.
    Activate(u32),
    /// Limits the history in the archive.
    Retain(Retain),
    /// Sets log time back to this time in milliseconds since 1970, if log time is later.
    SetTime(u64),
    /// Records how much time has really passed, for all that expires.
    TimeCheck(TimeCheck),
    /// Like `RequestAfter`, and switches the cluster's hashes to XXH3 from this slot on, unless an
    /// earlier slot has done so. The switch thus needs no slot of its own.
    SwitchHash(Vec<ClientId>, Request),
}

impl Command {
    /// The client request in this command, if there is one.
    #[must_use]
    pub fn request(&self) -> Option<&Request> {
        match self {
            Command::Request(request)
            | Command::RequestAfter(_, request)
            | Command::SwitchHash(_, request) => Some(request),
            Command::Noop
            | Command::End(_)
            | Command::Wake(_)
            | Command::SetTime(_)
            | Command::Members(_)
            | Command::Activate(_)
            | Command::Retain(_)
            | Command::TimeCheck(_) => None,
        }
    }

    /// Whether this command carries the switch of the hash function.
    pub(crate) fn switches_hash(&self) -> bool {
        matches!(self, Command::SwitchHash(..))
    }

    /// The time to which this command advances log time, if it has a timestamp.
    pub(crate) fn time_ms(&self) -> Option<u64> {
        match self {
            Command::Wake(time_ms) | Command::TimeCheck(TimeCheck { time_ms, .. }) => {
                Some(*time_ms)
            }
            Command::Request(request)
            | Command::RequestAfter(_, request)
            | Command::SwitchHash(_, request) => Some(request.time_ms),
            Command::Noop
            | Command::End(_)
            | Command::SetTime(_)
            | Command::Members(_)
            | Command::Activate(_)
            | Command::Retain(_) => None,
        }
    }

    /// The order about the history in this command, if there is one.
    pub(crate) fn retain_order(&self) -> Option<&Retain> {
        if let Command::TimeCheck(check) = self {
            return check.order.as_ref();
        }
        if let Command::Retain(order) = self { Some(order) } else { None }
    }

    /// The members that decide all later slots, if this command changes them.
    #[must_use]
    pub fn members(&self) -> Option<&Members> {
        if let Command::Members(members) = self { Some(members) } else { None }
    }

    /// An upper bound on the encoded size of this command, in bytes.
    #[must_use]
    pub fn weight(&self) -> usize {
        /// An upper bound for the fixed part of an encoded command.
        const FIXED_BYTES: usize = 96;
        match self {
            Command::Noop
            | Command::End(_)
            | Command::Wake(_)
            | Command::SetTime(_)
            | Command::Activate(_) => FIXED_BYTES,
            Command::Retain(_) | Command::TimeCheck(_) => {
                FIXED_BYTES + self.retain_order().map_or(0, Retain::variable_bytes)
            }
            Command::Request(request) => FIXED_BYTES + request.body.len(),
            Command::RequestAfter(left, request) | Command::SwitchHash(left, request) => {
                FIXED_BYTES + size_of_val(left.as_slice()) + request.body.len()
            }
            Command::Members(members) => {
                let addresses: usize =
                    members.seats.iter().map(|member| member.address.len()).sum();
                let stores = size_of_val(members.stores.as_slice());
                FIXED_BYTES + size_of_val(members.seats.as_slice()) + stores + addresses
            }
        }
    }
}

impl fmt::Debug for ClientId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, f)
    }
}

impl fmt::Display for ClientId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:08x}", self.0 >> 96)
    }
}

impl fmt::Display for RequestNumber {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}", self.0)
    }
}

impl fmt::Display for Command {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Command::Noop => write!(f, "noop"),
            Command::Request(request) => write!(f, "{}#{}", request.client, request.number),
            Command::End(client) => write!(f, "{client} ends"),
            Command::Wake(time_ms) => write!(f, "wake at {time_ms}"),
            Command::SetTime(time_ms) => write!(f, "set time back to {time_ms}"),
            Command::RequestAfter(left, request) => {
                let Request { client, number, .. } = request;
                write!(f, "{client}#{number} after {} left", left.len())
            }
            Command::SwitchHash(left, request) => {
                let Request { client, number, .. } = request;
                write!(f, "{client}#{number} after {} left, with the hash switch", left.len())
            }
            Command::Members(members) => write!(f, "members {members}"),
            Command::Activate(version) => write!(f, "activate version {version}"),
            Command::Retain(order) => order.fmt(f),
            Command::TimeCheck(check) => check.fmt(f),
        }
    }
}
