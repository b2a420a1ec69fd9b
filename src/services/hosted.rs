//! The state machine of the service that a cluster runs, chosen at run time.

use bytes::Bytes;

use super::chat::Chat;
use super::lock::Locks;
use super::poll::Polls;
use super::table;
use crate::cluster::Service;
use crate::paxos::{ClientId, Slot};
use crate::rsm::frozen::{FrozenState, Read};
use crate::rsm::{Archive, Context, Guard, Shortage, StateMachine, TableUsage};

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

/// Implements [`StateMachine`] for a wrapper, given the functions that borrow the machine in it.
macro_rules! delegate {
    ($wrapper:ty, $inner:path, $inner_mut:path) => {
        // A missing method would run the trait's default instead of the service's own method.
        #[warn(clippy::missing_trait_methods)]
        impl StateMachine for $wrapper {
            fn service(&self) -> &'static str {
                $inner(self).service()
            }

            fn newest_version(&self) -> u32 {
                $inner(self).newest_version()
            }

            fn required_version(&self, command: &[u8]) -> u32 {
                $inner(self).required_version(command)
            }

            fn activate(&mut self, version: u32) {
                $inner_mut(self).activate(version);
            }

            fn refusal(&self, command: &[u8], why: &str) -> Vec<u8> {
                $inner(self).refusal(command, why)
            }

            fn admit(&self, command: &Bytes) -> Bytes {
                $inner(self).admit(command)
            }

            fn guard(&self) -> Guard {
                $inner(self).guard()
            }

            fn adds_history(&self, command: &[u8]) -> bool {
                $inner(self).adds_history(command)
            }

            fn tables(&self) -> Vec<TableUsage> {
                $inner(self).tables()
            }

            fn shortage(&self, session: ClientId, command: &[u8]) -> Option<Shortage> {
                $inner(self).shortage(session, command)
            }

            fn is_owner(&self, session: ClientId) -> bool {
                $inner(self).is_owner(session)
            }

            fn apply(&mut self, context: &mut Context<'_>, command: &[u8]) -> Vec<u8> {
                $inner_mut(self).apply(context, command)
            }

            fn end(&mut self, context: &mut Context<'_>) {
                $inner_mut(self).end(context);
            }

            fn deadline(&self) -> Option<u64> {
                $inner(self).deadline()
            }

            fn wake(&mut self, context: &mut Context<'_>) {
                $inner_mut(self).wake(context);
            }

            fn set_time_back(&mut self, from_ms: u64, to_ms: u64) {
                $inner_mut(self).set_time_back(from_ms, to_ms);
            }

            fn elapses_from(&self) -> Option<u32> {
                $inner(self).elapses_from()
            }

            fn expiring_rows(&self) -> usize {
                $inner(self).expiring_rows()
            }

            fn elapse(&mut self, measured_ms: u64) {
                $inner_mut(self).elapse(measured_ms);
            }

            fn query(&self, query: &[u8], archive: &Archive) -> Vec<u8> {
                $inner(self).query(query, archive)
            }

            fn shown(&self, slot: Slot, entry: Bytes) -> Bytes {
                $inner(self).shown(slot, entry)
            }

            fn check_cut(&self) -> Result<(), String> {
                $inner(self).check_cut()
            }

            fn cut(&mut self, first: Slot, archive: &Archive) {
                $inner_mut(self).cut(first, archive);
            }

            fn entry_time_ms(&self, entry: &[u8]) -> Option<u64> {
                $inner(self).entry_time_ms(entry)
            }

            fn snapshot(&self) -> Vec<u8> {
                $inner(self).snapshot()
            }

            fn freeze(&self) -> Option<Box<dyn FrozenState>> {
                $inner(self).freeze()
            }

            fn state_hash(&self) -> Option<u64> {
                $inner(self).state_hash()
            }

            fn restore(&mut self, snapshot: &[u8]) {
                $inner_mut(self).restore(snapshot);
            }

            fn try_restore(&mut self, snapshot: &[u8]) -> Result<(), String> {
                $inner_mut(self).try_restore(snapshot)
            }

            fn restore_from(&mut self, snapshot: &mut dyn Read) -> Result<(), String> {
                $inner_mut(self).restore_from(snapshot)
            }
        }
    };
}

delegate!(Hosted, Hosted::inner, Hosted::inner_mut);
delegate!(BoxedMachine, Box::as_ref, Box::as_mut);

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;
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
