//! A machine of the twins: its store, its node, and the server's tasks around the node.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;

use super::network::{Link, listed_address};
use super::{ELECTION_MS, Place, Step, TURN_INTERVAL_MS, Twins};
use crate::cluster::Member;
use crate::node::cluster_id::{Electorate, IdAgreement};
use crate::node::strangers::{Meeting, Strangers, Suspicion};
use crate::node::{self, Event, Node, Output, RecoveredFiles};
use crate::paxos::{Config, Envelope, Incarnation, Network, NodeId, Released, Replica, Timing};
use crate::rsm::machine::Stateless;
use crate::server::transport::address_book::AddressBook;
use crate::server::transport::incoming::Identity;
use crate::sim::world::disk::Disk;
use crate::storage::wal::cluster_id::StoredId;
use crate::wire::cluster_id::ClusterId;
use crate::wire::introduction::Introduction;
use crate::wire::protocol::AFFILIATIONS;

pub(super) struct Machine {
    /// `None` while the store is lost.
    pub(super) store: Option<Store>,
    /// The store whose place an empty volume has taken.
    pub(super) displaced: Option<Store>,
    pub(super) process: Option<Process>,
    pub(super) address: String,
    /// Whether the program is of an earlier release, which knows no ids.
    pub(super) is_released: bool,
    pub(super) starts_at: u64,
    /// The time until which no connection to or from this machine succeeds.
    pub(super) isolated_until: u64,
    /// The time from which the operator deals with a lost or emptied store.
    pub(super) repair_at: u64,
}

pub(super) struct Store {
    pub(super) disk: Disk,
    pub(super) id_file: StoredId,
}

/// A running node, with what the server keeps in memory.
pub(super) struct Process {
    pub(super) serial: u64,
    pub(super) node: Node<Disk, Stateless>,
    pub(super) identity: Identity,
    /// The book's own agreement and strangers stay unused, since they read the real clock.
    pub(super) book: AddressBook,
    pub(super) agreement: IdAgreement,
    pub(super) strangers: Strangers,
    pub(super) links: BTreeMap<NodeId, Link>,
    /// The content of the id file that is being written.
    id_write: Option<StoredId>,
    pub(super) encounters: Encounters,
}

/// The truth about the strangers that a process has met, for the checks.
#[derive(Default)]
pub(super) struct Encounters {
    /// The nodes whose stale addresses have led to a meeting with the twin.
    pub(super) stale_addresses: BTreeSet<Place>,
    pub(super) first_at: Option<u64>,
    /// Whether this emptied store has completed a handshake with a member that kept its store.
    pub(super) has_met_survivor: bool,
}

/// The work that a process has begun, and that ends later.
pub(super) enum Task {
    WriteId,
    /// A peer has answered the question for its id, or its twin has.
    Report(Place, Box<Introduction>),
    /// A connection from this peer has ended.
    Reset(NodeId),
}

/// The messages that a node sends during one event.
#[derive(Default)]
struct Sent(Vec<Envelope>);

impl Network for Sent {
    fn send(&mut self, released: Released) {
        self.0.extend(released.into_messages());
    }
}

impl Store {
    pub(super) fn incarnation(&self) -> Incarnation {
        self.disk.store().1
    }

    /// Whether the store holds a promise or a vote, or has learned a slot.
    pub(super) fn holds_anything(&self) -> bool {
        self.disk.inspect(|state| state.promised().is_some() || state.known().0 > 0)
    }
}

impl Machine {
    pub(super) fn new(store: Store, address: String, is_released: bool, starts_at: u64) -> Machine {
        Machine {
            store: Some(store),
            displaced: None,
            process: None,
            address,
            is_released,
            starts_at,
            isolated_until: 0,
            repair_at: 0,
        }
    }

    pub(super) fn replica(&self) -> Option<&Replica> {
        self.process.as_ref().map(|process| process.node.replica())
    }

    pub(super) fn is_emptied(&self) -> bool {
        self.displaced.is_some()
    }

    /// Returns the introduction of the running node.
    pub(super) fn introduction(&self) -> Introduction {
        let mut introduction = self.process.as_ref().expect("it runs").book.introduction();
        if self.is_released {
            introduction.protocol = AFFILIATIONS - 1;
            introduction.affiliation = None;
        }
        introduction
    }
}

impl Twins {
    pub(super) fn machine(&mut self, place: Place) -> &mut Machine {
        self.machines.get_mut(&place).expect("machines stay")
    }

    /// Returns the process of a machine that is known to run.
    pub(super) fn process(&mut self, place: Place) -> &mut Process {
        self.machine(place).process.as_mut().expect("it runs")
    }

    pub(super) fn runs(&self, place: Place) -> bool {
        self.machines.get(&place).is_some_and(|machine| machine.process.is_some())
    }

    pub(super) fn tick(&mut self, place: Place) {
        if !self.runs(place) && self.machines[&place].starts_at <= self.now {
            self.start(place);
        }
        self.handle(place, Event::Tick { elapsed: TURN_INTERVAL_MS });
        if self.runs(place) {
            self.dial_peers(place);
            self.agree_on_id(place);
        }
    }

    fn start(&mut self, place: Place) {
        let serial = self.serial();
        let machine = self.machines.get_mut(&place).expect("machines stay");
        let Some(store) = &machine.store else { return };
        let timing = Timing::from_election(ELECTION_MS);
        let mut config = Config::new(place.node, store.incarnation(), self.founders, timing);
        config.seed = self.rng.u64(..);
        if machine.address != listed_address(place.node) {
            config.address = Some(Bytes::from(machine.address.clone()));
        }
        let node = Node::open(config, store.disk.clone(), RecoveredFiles::default(), Stateless);
        let node = node.expect("the disk has only crashed");
        let identity = Identity {
            cluster: "twins".to_owned(),
            node: place.node,
            incarnation: store.incarnation(),
            members: node.replica().config().members,
            address: machine.address.clone(),
        };
        let member = |id| Member { id, address: listed_address(id), witness: false };
        let listed: Vec<Member> = (0..self.founders).map(NodeId).map(member).collect();
        let book = AddressBook::new(&listed);
        book.load(&identity, node.replica().state());
        book.affiliation.set_stored(store.id_file.clone());
        machine.process = Some(Process {
            serial,
            node,
            identity,
            book,
            agreement: IdAgreement::default(),
            strangers: Strangers::default(),
            links: BTreeMap::new(),
            id_write: None,
            encounters: Encounters::default(),
        });
        self.log(place, "starts", "");
    }

    /// Ends the process of a machine, if it has one, and plans the next start.
    pub(super) fn crash(&mut self, place: Place) {
        let Some(process) = self.machine(place).process.take() else { return };
        self.close_connections(|connection| connection.involves(place));
        self.machine(place).starts_at = self.now + self.rng.u64(0..2 * ELECTION_MS);
        // The new file may be durable, although no peer has heard of it.
        if let Some(file) = process.id_write
            && self.rng.bool()
        {
            self.store_id(place, file);
        }
    }

    /// Passes an event to a node if it runs, and carries out the effects as the event loop does.
    pub(super) fn handle(&mut self, place: Place, event: Event) {
        let Some(process) = &mut self.machine(place).process else { return };
        let mut sent = Sent::default();
        let outcome = process.node.handle([event], &mut sent);
        self.check_disk(place);
        let outputs = match outcome {
            Ok(outputs) => outputs,
            Err(node::Error::Log(_)) => {
                self.log(place, "loses power", "");
                return self.crash(place);
            }
            Err(node::Error::Removed { .. }) => return self.switch_off(place),
            Err(error) => return self.stop(place, &error.to_string()),
        };
        sent.0.into_iter().for_each(|envelope| self.send(place, envelope));
        for output in outputs {
            match output {
                Output::Moved(node, address) => {
                    self.process(place)
                        .book
                        .record_address(node, &String::from_utf8_lossy(&address));
                }
                Output::Members(since, members) => {
                    self.process(place).book.enter(&members);
                    self.on_members(place, since, members);
                }
                _ => (),
            }
        }
        let Process { node, book, .. } = self.process(place);
        for peer in node.replica().config().peers() {
            if let Some(store) = node.replica().state().incarnation(peer) {
                book.record(peer, store);
            }
        }
        self.check_vote(place);
    }

    /// Ends a process whose peers do not admit its store.
    pub(super) fn stop(&mut self, place: Place, why: &str) {
        self.check_stop(place, why);
        self.log(place, "is disowned", why);
        self.crash(place);
    }

    /// Reacts to a node of another cluster, as `server::membership::disowned` does.
    pub(super) fn on_stranger(&mut self, place: Place, stranger: Place, meeting: Meeting) {
        self.record_encounter(place, stranger, meeting);
        let now = self.now;
        let Process { node, identity, strangers, .. } = self.process(place);
        let suspicion = strangers.on_stranger(stranger.node, meeting, identity.members, now);
        if suspicion != Suspicion::None {
            node.require_confirmation();
        }
        if suspicion == Suspicion::Confirmed && node.replica().is_empty_first_store() {
            self.check_stop_by_strangers(place);
            self.log(place, "is disowned", format_args!("by {stranger}"));
            self.crash(place);
        }
    }

    /// Takes one step of the loop in `server::membership::cluster_id`.
    fn agree_on_id(&mut self, place: Place) {
        let random_id = ClusterId(place.side.mark(self.rng.u64(..1 << 60)).into());
        let machine = self.machine(place);
        let Some(process) = &mut machine.process else { return };
        let stored = process.book.affiliation.stored();
        if machine.is_released || process.id_write.is_some() || stored.id.settled().is_some() {
            return;
        }
        let electorate = Electorate::of(process.node.replica());
        if let Some(id) = process.agreement.next_state(stored.id, &electorate, || random_id) {
            process.id_write = Some(StoredId { id, ..stored });
            let is_late = self.happens(|faults| faults.late_id_writes);
            let duration = self.rng.u64(0..if is_late { 3 * ELECTION_MS } else { 20 });
            return self.plan_task(place, duration, Task::WriteId);
        }
        for peer in process.agreement.awaited(stored.id, &electorate) {
            let address = self.process(place).book.address(peer).unwrap_or_default();
            if let Some(answering) = self.reach(place, peer, &address) {
                let theirs = Box::new(self.machines[&answering].introduction());
                let report = Task::Report(answering, theirs);
                let delay = self.draw_delay();
                self.plan_task(place, delay, report);
            }
        }
    }

    /// Plans the end of a task of a machine's process, if it has one.
    pub(super) fn plan_task(&mut self, place: Place, after_ms: u64, task: Task) {
        if let Some(serial) = self.machines[&place].process.as_ref().map(|it| it.serial) {
            self.plan(after_ms, Step::Task(place, serial, task));
        }
    }

    pub(super) fn on_task(&mut self, place: Place, serial: u64, task: Task) {
        if self.machines[&place].process.as_ref().is_none_or(|it| it.serial != serial) {
            return;
        }
        match task {
            Task::WriteId => {
                let file = self.process(place).id_write.take().expect("one write at a time");
                if !self.happens(|faults| faults.failed_id_writes) {
                    self.process(place).book.affiliation.set_stored(file.clone());
                    self.store_id(place, file);
                }
            }
            Task::Report(peer, theirs) => {
                let mine = self.machines[&place].introduction();
                if self.can_judge(place, peer, &theirs)
                    && !theirs.is_from_stranger(&mine, self.process(place).identity.members)
                {
                    self.on_accepted(place, peer.node, &theirs);
                }
            }
            Task::Reset(peer) => self.handle(place, Event::Reset(peer)),
        }
    }

    /// Records the introduction of a peer that is no stranger.
    pub(super) fn on_accepted(&mut self, place: Place, peer: NodeId, theirs: &Introduction) {
        self.process(place).strangers.on_accepted(peer);
        self.on_id_report(place, peer, theirs);
    }

    pub(super) fn on_id_report(&mut self, place: Place, peer: NodeId, theirs: &Introduction) {
        let mine = self.machines[&place].introduction().evidence();
        let Process { agreement, identity, .. } = self.process(place);
        agreement.on_report(peer, theirs.affiliation.as_ref(), &mine, identity.members);
    }

    fn store_id(&mut self, place: Place, file: StoredId) {
        self.log(place, "stores an id", format_args!("{:?}", file.id));
        self.check_id_file(place, &file);
        self.machine(place).store.as_mut().expect("it has run on one").id_file = file;
    }
}
