//! The state machine of the service that a cluster runs, chosen at run time.

use crate::rsm::{StateMachine, forward_state_machine};

/// The state machine that a row of the table of services creates.
pub(crate) type BoxedMachine = Box<dyn StateMachine + Send>;

// The lint fails if the trait has a method that the macro does not forward.
#[deny(clippy::missing_trait_methods)]
impl StateMachine for BoxedMachine {
    forward_state_machine!(to as_ref() and as_mut());
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use bytes::Bytes;

    use super::*;
    use crate::cluster::Service;
    use crate::paxos::Slot;
    use crate::rsm::Caller;
    use crate::services::chat::Message;
    use crate::services::poll::{Ask, Server, ServiceMessage};
    use crate::services::{lock, table};

    fn machine(service: Service) -> BoxedMachine {
        (table::named(service.name()).expect("a built-in service").machine)()
    }

    /// Fails if a service restores a foreign snapshot, or if a wrapper drops the error.
    #[test]
    fn a_service_reads_only_its_own_snapshots() {
        for reader in Service::ALL {
            for writer in Service::ALL {
                let snapshot = machine(writer).snapshot();
                let read = machine(reader).try_restore(&snapshot);
                assert_eq!(read.is_ok(), reader == writer, "{reader:?} reads {writer:?}");
                #[cfg(feature = "sim")]
                assert_eq!(
                    crate::rsm::Flipped::new(machine(reader), None).try_restore(&snapshot),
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
            let guard = machine(service).guard();
            let callers = [("ann", false), ("ops", false), ("node-0.room", true)];
            let found = callers.map(|(name, is_member)| {
                guard(&Caller { name, is_member, admins: &admins }, &command).is_ok()
            });
            assert_eq!(found, allowed, "{service:?}: {}", command.escape_ascii());
        }
    }
}
