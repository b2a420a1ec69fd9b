//! The state machine of the service that a cluster runs, chosen at run time.

use super::chat::Chat;
use super::lock::Locks;
use super::poll::Polls;
use super::table;
use crate::cluster::Service;
use crate::rsm::{StateMachine, forward_state_machine};

/// The state machine that a row of the table of services creates.
pub(crate) type BoxedMachine = Box<dyn StateMachine + Send>;

/// The state machine of the chat, lock or poll service. The program itself uses boxed machines.
#[derive(Clone, Debug)]
pub enum Hosted {
    /// The chat room.
    Chat(Chat),
    /// The lock service.
    Lock(Box<Locks>),
    /// The poll service.
    Poll(Box<Polls>),
}

impl Hosted {
    /// Creates the state machine of a service, before its first command.
    #[must_use]
    pub fn of(service: Service) -> Hosted {
        match service {
            Service::Chat => Hosted::Chat(Chat),
            Service::Lock => Hosted::Lock(Box::default()),
            Service::Poll => Hosted::Poll(Box::default()),
        }
    }

    /// Whether each entry of the service's archive equals the command decided in the same slot.
    #[must_use]
    pub fn archives_commands(&self) -> bool {
        table::named(self.service()).is_some_and(|spec| spec.archives_commands)
    }

    fn inner(&self) -> &dyn StateMachine {
        match self {
            Hosted::Chat(chat) => chat,
            Hosted::Lock(locks) => &**locks,
            Hosted::Poll(polls) => &**polls,
        }
    }

    fn inner_mut(&mut self) -> &mut dyn StateMachine {
        match self {
            Hosted::Chat(chat) => chat,
            Hosted::Lock(locks) => &mut **locks,
            Hosted::Poll(polls) => &mut **polls,
        }
    }
}

// The lint fails if the trait has a method that the macro does not forward.
#[deny(clippy::missing_trait_methods)]
impl StateMachine for Hosted {
    forward_state_machine!(to inner() and inner_mut());
}

impl StateMachine for BoxedMachine {
    forward_state_machine!(to as_ref() and as_mut());
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use bytes::Bytes;

    use super::*;
    use crate::paxos::Slot;
    use crate::rsm::Caller;
    use crate::services::chat::Message;
    use crate::services::lock;
    use crate::services::poll::{Ask, Server, ServiceMessage};

    /// Fails if a service restores a foreign snapshot, or if a wrapper drops the error.
    #[test]
    fn a_service_reads_only_its_own_snapshots() {
        for reader in Service::ALL {
            for writer in Service::ALL {
                let snapshot = Hosted::of(writer).snapshot();
                let read = Hosted::of(reader).try_restore(&snapshot);
                assert_eq!(read.is_ok(), reader == writer, "{reader:?} reads {writer:?}");
                #[cfg(feature = "sim")]
                assert_eq!(
                    crate::rsm::Flipped::new(Hosted::of(reader), None).try_restore(&snapshot),
                    read
                );
            }
        }
    }

    /// Fails if a client can use another name or operator rights, or is denied an ordinary command.
    #[test]
    fn rights_depend_on_the_name_in_the_certificate() {
        let bytes = Bytes::from_static;
        let say = |sender| Message { sender: bytes(sender), text: bytes(b"hi") }.encode();
        let (name, token, label) = (bytes(b"door"), Slot(1), Bytes::new());
        let free = lock::Ask::Unlock { name: name.clone(), token: Some(token), session: None };
        let take = lock::Ask::Break { name, token, reason: Bytes::new(), label };
        let join = |name| Ask::Join { name: bytes(name) }.encode();
        let server = Server { id: 0, address: bytes(b"a:1") };
        let lead = Ask::Preside { server, view: 0 }.encode();
        // Allowed for a client, an admin and a member.
        let cases = [
            (Service::Chat, say(b"ann"), [true, true, false]),
            (Service::Chat, say(b"Ann"), [false, true, false]),
            (Service::Chat, bytes(b"no message"), [true; 3]),
            (Service::Lock, free.encode(), [true; 3]),
            (Service::Lock, take.encode(), [false, true, false]),
            (Service::Poll, join(b"ann"), [true, true, false]),
            (Service::Poll, join(b"bob"), [false, true, false]),
            (Service::Poll, lead, [false, true, true]),
        ];
        let admins = BTreeSet::from(["ops".to_owned()]);
        for (service, command, allowed) in cases {
            let guard = Hosted::of(service).guard();
            let callers = [("ann", false), ("ops", false), ("node-0.room", true)];
            let found = callers.map(|(name, is_member)| {
                guard(&Caller { name, is_member, admins: &admins }, &command).is_ok()
            });
            assert_eq!(found, allowed, "{service:?}: {}", command.escape_ascii());
        }
    }
}
