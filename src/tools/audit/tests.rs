//! Tests with hand-made logs: valid ones here, and in `broken` with one violation each.

mod broken;

use bytes::Bytes;

use super::*;
use crate::paxos::testing::ballot;
use crate::paxos::{
    AcceptorState, Ballot, Chain, Command, Digest, Incarnation, MemberEntry, Members, NodeId,
    PValue, Record, Request, Run, Slot,
};
use crate::rsm::{ArchiveStore, MemoryArchive};
use crate::services::chat::Message;

/// The incarnation of every audited store.
const STORE: u64 = 7;

/// Creates request `number` of one client, with the number as its text.
fn numbered(number: u64) -> Command {
    let message = Message { sender: "ann".into(), text: number.to_string().into() };
    Command::Request(Request::sample(1 << 96, number, message.encode()))
}

fn promised(round: u64, node: u16) -> Record {
    Record::Promised(ballot(round, node))
}

/// Creates a run from slot `first` on, with the requests of these numbers; 0 is a no-op.
fn run(round: u64, node: u16, after: u64, first: u64, numbers: &[u64]) -> Record {
    let value = |number: &u64| if *number == 0 { Command::Noop } else { numbered(*number) };
    let commands = numbers.iter().map(value).collect();
    let (ballot, after, first) = (ballot(round, node), Slot(after), Slot(first));
    Record::Accepted(Run { ballot, after, first, commands })
}

fn learned(first: u64, numbers: &[u64]) -> Record {
    let commands = numbers.iter().map(|number| numbered(*number)).collect();
    Record::Learned { first: Slot(first), commands }
}

fn decided(mark: u64) -> Record {
    Record::Decided(Slot(mark))
}

fn met(node: u16, incarnation: u64) -> Record {
    Record::Incarnation { node: NodeId(node), incarnation: Incarnation(incarnation) }
}

fn reported(node: u16, incarnation: u64, count: u64) -> Record {
    Record::Heard { node: NodeId(node), incarnation: Incarnation(incarnation), pledges: count }
}

fn responded(node: u16, incarnation: u64) -> Record {
    Record::Testified { node: NodeId(node), incarnation: Incarnation(incarnation) }
}

fn status(count: u64, votes: bool) -> Record {
    Record::Standing { pledges: count, votes }
}

/// Creates the record of the recovery responses that a new store imports. Each accepted request is
/// given as its round of node 0, its slot and its number.
fn imported(promised: Option<Ballot>, accepted: &[(u64, u64, u64)]) -> Record {
    let pvalue = |(round, slot, number): &(u64, u64, u64)| PValue {
        ballot: ballot(*round, 0),
        slot: Slot(*slot),
        command: numbered(*number),
    };
    let accepted: Vec<PValue> = accepted.iter().map(pvalue).collect();
    let chain = accepted.last().map(|last| Chain {
        ballot: last.ballot,
        from: Slot(0),
        end: last.slot.next(),
    });
    Record::Imported { promised, chain, accepted }
}

/// Creates the trim that an acceptor writes after these records.
fn trim(after: &[Record], below: u64) -> Vec<Record> {
    AcceptorState::replay(after.to_vec()).trim(Slot(below))
}

fn trimmed(records: Vec<Record>, below: u64) -> Vec<Record> {
    let trim = trim(&records, below);
    [records, trim].concat()
}

/// A store with its log and archive. All records of a trim share one commit.
#[derive(Clone, Debug)]
struct Store {
    records: Vec<(u64, Record)>,
    archive: MemoryArchive,
    applied: Slot,
    snapshots: Vec<(Slot, Bytes)>,
    hash: u64,
}

impl Store {
    /// Creates a store whose archive matches its log. `first` is the number of the first record.
    fn of(first: u64, records: &[Record]) -> Store {
        let state = AcceptorState::replay(records.to_vec());
        let mut archive = MemoryArchive::default();
        for (slot, vote) in state.votes(Slot(0)).take_while(|(slot, _)| *slot < state.mark()) {
            if let Command::Request(request) = &vote.command {
                archive.append(&[(slot, request.body.clone())]).expect("memory takes all");
            }
        }
        let (mut numbered, mut trim) = (Vec::new(), None);
        for (number, record) in (first..).zip(records.iter().cloned()) {
            if matches!(record, Record::Trimmed { .. }) {
                trim = Some(number);
            }
            let is_last = matches!(record, Record::Standing { .. });
            numbered.push((trim.unwrap_or(number), record));
            trim = trim.filter(|_| !is_last);
        }
        let records = numbered;
        let (applied, snapshots) = (state.mark(), Vec::new());
        Store { records, archive, applied, snapshots, hash: applied.0 }
    }

    /// Replaces the archive by one with these requests in the slots from 0 on.
    fn archived(mut self, numbers: &[u64]) -> Store {
        self.archive = MemoryArchive::default();
        for (slot, number) in (0..).map(Slot).zip(numbers) {
            if let Command::Request(request) = numbered(*number) {
                self.archive.append(&[(slot, request.body)]).expect("memory takes all");
            }
        }
        self.applied = Slot(numbers.len() as u64);
        self.hash = self.applied.0;
        self
    }
}

/// Audits the stores of nodes 0, 1, .., which are named a, b, .. in reports.
fn audit(members: u16, stores: &[Store], lines: &[&str]) -> Result<Proof, Refuted> {
    let mut books = Vec::new();
    for ((node, name), store) in (0..).zip('a'..).zip(stores) {
        let id = (NodeId(node), Incarnation(STORE));
        let ledger = StoreLog::read(&name.to_string(), id, &store.records)?;
        books.push(Book {
            ledger,
            archive: &store.archive,
            is_whole: true,
            applied: store.applied,
            digest: Digest { slot: store.applied, hash: store.hash },
            snapshots: store.snapshots.clone(),
        });
    }
    let ack = |(place, line): (u64, &&str)| Acknowledged {
        slot: Slot(line.split(' ').next().and_then(|slot| slot.parse().ok()).expect("a slot")),
        line: (*line).to_owned(),
        place,
    };
    compare(members, &books, (1..).zip(lines).map(ack).collect()).map_err(|failed| match failed {
        Failed::Refuted(refuted) => refuted,
        Failed::Shelf(_) | Failed::Replaced { .. } => panic!("{failed}"),
    })
}

fn logs(logs: &[&[Record]]) -> Vec<Store> {
    logs.iter().map(|records| Store::of(0, records)).collect()
}

/// Creates three consistent stores: node 0 led, and node 2 was away and learned the values.
fn clean() -> Vec<Store> {
    let led = [promised(0, 0), met(1, 7), run(0, 0, 0, 0, &[1, 2]), decided(1)];
    let more = [run(0, 0, 2, 2, &[0, 3]), decided(4)];
    let next = [promised(1, 1), decided(4), run(1, 1, 4, 4, &[4])];
    logs(&[
        &[&led[..], &more[..], &next[..]].concat(),
        &[&[run(0, 0, 0, 0, &[1, 2]), met(0, 7)][..], &more[..], &next[..], &[decided(5)]].concat(),
        &[learned(0, &[1, 2]), promised(1, 1)],
    ])
}

/// Fails if the audit refutes valid stores, or counts records that it did not check.
#[test]
fn valid_stores_are_proved() {
    let lines = ["4 ann: 4", "0 ann: 1", "3 ann: 3"];
    let proof = audit(3, &clean(), &lines).expect("nothing is wrong");
    let slots = Slots { decided: 5, proved: 5, votes: 10, requests: 4, ..Slots::default() };
    assert_eq!((proof.slots, proof.entries, proof.acknowledged), (slots, 4, 3));
    let read = Read { records: 19, promises: 4, runs: 6, unfollowed: 0, trims: 0 };
    assert_eq!((proof.read, proof.stores, proof.states), (read, 3, 0));
}

/// Fails if the audit assumes anything about the votes of an absent or trimmed store.
#[test]
fn slots_without_evidence_count_as_undecided() {
    let two = audit(3, &clean()[..1], &[]).expect("the others may have voted");
    let absent =
        Slots { decided: 4, undecided: 4, absent: 4, votes: 5, requests: 3, ..Slots::default() };
    assert_eq!(two.slots, absent);
    let records = [run(0, 0, 0, 0, &[1, 2]), decided(2), run(0, 0, 2, 2, &[3]), decided(3)];
    let whole = Store::of(0, &records);
    let cut = |records: &[Record]| Store::of(5, records).archived(&[1, 2, 3]);
    let cut = cut(&[&records[2..], &trim(&records, 2)].concat());
    let other = audit(3, &[whole.clone(), cut.clone(), Store::of(0, &[])], &["0 ann: 1"]);
    let trimmed = Slots {
        decided: 3,
        proved: 1,
        undecided: 2,
        trimmed: 2,
        votes: 4,
        requests: 3,
        ..Slots::default()
    };
    let other = other.expect("the log that was cut may have held the second vote");
    assert_eq!((other.slots, other.read.unfollowed), (trimmed, 1));
    let learned = Store::of(0, &[learned(0, &[1, 2, 3])]);
    let one_of_five = [whole, cut, learned.clone(), learned, Store::of(0, &[])];
    let refuted = audit(5, &one_of_five, &[]).expect_err("no third of five has accepted slot 0");
    assert_eq!(refuted.invariant, Invariant::Majority, "{refuted}");
}

/// Fails if an absent or a replaced store counts as a copy of an acknowledged message.
#[test]
fn only_found_copies_confirm_an_acknowledgement() {
    let counts = |stores: &[Store], lines: &[&str]| {
        let proof = audit(3, stores, lines).expect("nothing is refuted");
        (proof.acknowledged, proof.unchecked.on_minority, proof.unchecked.on_no_store)
    };
    let stores = clean();
    assert_eq!(counts(&stores[..2], &["0 ann: 1", "3 ann: 3"]), (2, 0, 0));
    assert_eq!(counts(&stores[..1], &["0 ann: 1", "3 ann: 3", "9 ann: 9"]), (0, 2, 1));

    let (led, replaced) = ([run(0, 0, 0, 0, &[1]), decided(1)], [status(0, false)]);
    assert_eq!(counts(&logs(&[&led, &replaced, &replaced]), &["0 ann: 1"]), (0, 1, 0));
    assert_eq!(counts(&logs(&[&[], &replaced, &replaced]), &["0 ann: 1"]), (0, 0, 1));
}

/// Fails if the audit assumes that a lost store has not voted. Also fails if the audit ignores the
/// new store's records, or counts imported values as that store's votes.
#[test]
fn a_lost_store_may_have_voted_below_what_the_new_one_took_over() {
    let led = [run(0, 0, 0, 0, &[1]), decided(1)];
    let born = || vec![status(0, false), learned(0, &[1])];
    let with = |more: Record| [born(), vec![more]].concat();
    let took_over =
        |round: u64| vec![status(0, false), imported(Some(ballot(round, 0)), &[(0, 0, 1)])];
    let known = Slots { decided: 1, votes: 1, requests: 1, ..Slots::default() };
    let open = Slots { undecided: 1, lost: 1, ..known };
    let proved = Slots { proved: 1, votes: 2, ..known };
    let cases = [
        ("it does not vote yet", born(), open),
        ("it took over the mark alone", with(imported(None, &[])), open),
        ("it took over a vote", took_over(0), proved),
        ("it has promised more since", took_over(1), open),
    ];
    for (what, new, slots) in cases {
        let proof = audit(3, &logs(&[&led, &new, &[]]), &[]).expect(what);
        assert_eq!(proof.slots, slots, "{what}");
    }
    let later = [run(0, 0, 0, 0, &[1]), run(0, 0, 1, 1, &[2]), decided(2)];
    let new = with(imported(Some(ballot(0, 0)), &[]));
    let refuted = audit(3, &logs(&[&later, &new, &[]]), &[]).expect_err("slot 1 came later");
    assert_eq!(refuted.invariant, Invariant::Majority, "{refuted}");
}

/// Audits a cluster of three whose second slot is a reconfiguration that removes node 2.
///
/// Fails if a slot's majority is counted in the wrong configuration, or if the store of a removed
/// member counts.
#[test]
fn each_slot_needs_a_majority_of_its_own_members() {
    let member = |id| MemberEntry {
        id: NodeId(id),
        address: Bytes::new(),
        is_witness: false,
        votes: true,
        store: Incarnation::NONE,
    };
    let (seats, stores) = (vec![member(0), member(1)], Vec::new());
    let members = Members { number: 1, next_id: NodeId(3), seats, stores };
    let commands = vec![numbered(1), Command::Members(members.clone())];
    let (after, first) = (Slot(0), Slot(0));
    let closing = Record::Accepted(Run { ballot: ballot(0, 0), after, first, commands });
    let entered = [closing.clone(), Record::Members { at: Slot(2), members }, decided(2)];
    let (ballot, commands) = (Ballot { round: 1 << 40, ..ballot(0, 0) }, vec![numbered(2)]);
    let later = Record::Accepted(Run { ballot, after: Slot(2), first: Slot(2), commands });
    let whole = [&entered[..], &[later.clone(), decided(3)]].concat();
    let proof = audit(3, &logs(&[&whole, &whole, &[closing]]), &["0 ann: 1", "2 ann: 2"]);
    let proof = proof.expect("nothing is wrong");
    assert_eq!((proof.slots.proved, proof.slots.decided, proof.members), (3, 3, 2));
    let third = [&entered[..], &[later]].concat();
    let refuted = audit(3, &logs(&[&whole, &entered, &third]), &[]).expect_err("one of two");
    assert_eq!(refuted.invariant, Invariant::Majority, "{refuted}");
}

/// Audits a log that was damaged, repaired, and then trimmed to the middle of the lost part.
///
/// Fails if the audit refutes the gap, or assumes that the lost records held no vote for slot 2.
/// Also fails if it excuses missing votes in slots after the damage.
#[test]
fn a_damaged_log_may_have_lost_a_vote() {
    let led = [run(0, 0, 0, 0, &[1, 2, 3]), decided(3), run(0, 0, 3, 3, &[4]), decided(4)];
    let trimmed = trim(&led, 2);
    let again = [trimmed.clone(), vec![learned(2, &[3])]].concat();
    let since = [again.clone(), vec![run(0, 0, 4, 4, &[5]), decided(5)]].concat();
    let whole = Store::of(0, &[&led[..], &[run(0, 0, 4, 4, &[5]), decided(5)]].concat());
    let audited = |repaired: &[Record]| {
        let mut store = Store::of(7, repaired).archived(&[1, 2]);
        store.applied = Slot(2);
        audit(3, &[whole.clone(), store, Store::of(0, &[])], &["2 ann: 3"])
    };
    let slots = audited(&since).expect("nothing is wrong").slots;
    let counts = (slots.proved, slots.undecided, slots.trimmed, slots.lost);
    assert_eq!(counts, (1, 4, 2, 2), "{slots:?}");
    for hidden in [&trimmed, &again] {
        let refuted = audited(hidden).expect_err("slot 4 came after the damage");
        assert_eq!(refuted.invariant, Invariant::Majority, "{refuted}");
    }
}

/// Fails if the audit expects a trim to restate facts that only the damaged part of the log held.
#[test]
fn a_trim_need_not_restate_damaged_records() {
    let (early, late) = (reported(1, 6, 5), reported(1, 6, 6));
    let vote = run(0, 0, 0, 0, &[1]);
    let records = [met(1, 6), early, vote, decided(1), late, run(0, 0, 1, 1, &[2])];
    let (ballot, pledges) = (Some(ballot(0, 0)), 1);
    let lost = Record::Lost { below: Slot(1), promised: None, accepted_in: ballot, pledges };
    let mut whole = trimmed(records.to_vec(), 1);
    whole.splice(2..5, [lost]);
    let store = Store::of(0, &whole).archived(&[1]);
    let proof = audit(3, &[store], &[]);
    let open = Slots { decided: 1, undecided: 1, votes: 1, ..Slots::default() };
    let slots = Slots { trimmed: 1, absent: 1, ..open };
    assert_eq!(proof.map(|proof| proof.slots), Ok(slots));
}

/// Fails if a gap in an incomplete log cannot hide an import or a peer's newer store, or if it
/// excuses those in a repaired log. Also fails if a violation after the gap is missed.
#[test]
fn a_gap_in_an_incomplete_log_may_hide_any_record() {
    let refuted = |records: &[Record]| {
        let (store, records) = ((NodeId(0), Incarnation(STORE)), Store::of(0, records).records);
        let logs =
            [StoreLog::read, StoreLog::read_incomplete].map(|read| read("a", store, &records));
        logs.map(|log| log.err().map(|refuted| refuted.invariant))
    };
    let gap = Record::Lost { below: Slot(0), promised: None, accepted_in: None, pledges: 1 };
    let recovered = [status(0, false), gap.clone(), promised(1, 0)];
    assert_eq!(refuted(&recovered), [Some(Invariant::Suffrage), None]);
    let mut replaced = trimmed(vec![responded(1, 5), met(1, 6)], 0);
    replaced[1] = gap.clone();
    assert_eq!(refuted(&replaced), [Some(Invariant::A3), None]);
    assert_eq!(refuted(&[promised(2, 0), gap, promised(1, 0)]), [Some(Invariant::A1); 2]);
}

/// Fails if the audit accepts a store whose node is known to have a newer one.
#[test]
fn a_store_that_was_replaced_is_not_audited() {
    let (older, newer) = ([], [(0, met(0, STORE + 1))]);
    let empty = MemoryArchive::default();
    let book = |name: &str, node, records| Book {
        ledger: StoreLog::read(name, (NodeId(node), Incarnation(STORE)), records).expect("lawful"),
        archive: &empty,
        is_whole: true,
        applied: Slot(0),
        digest: Digest { slot: Slot(0), hash: 0 },
        snapshots: Vec::new(),
    };
    let failed = compare(3, &[book("old", 0, &older), book("b", 1, &newer)], Vec::new());
    let message = failed.expect_err("replaced").to_string();
    assert_eq!(
        message,
        "old: this store has been replaced. According to b, node 0 has a newer store; pass the \
         newer store instead"
    );
}
