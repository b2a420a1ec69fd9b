//! Tests of the explanations, with the events of three nodes.

use super::*;
use crate::apps::replay::connectivity::Connectivity;
use crate::apps::replay::overview::Ending;
use crate::node::trace::annotation::{Annotation, Details, RequestId};
use crate::node::trace::{Line, Written};
use crate::paxos::testing::ballot;
use crate::paxos::{Ballot, ClientId, RequestNumber, Takeover};

const WHEN: When = When { step: 1, us: 0, script_line: None };

fn details(ballot: Ballot, values: &[(u64, &str)]) -> Details {
    let value = |(slot, text): &(u64, &str)| Value {
        slot: Slot(*slot),
        ballot: Some(ballot),
        text: (*text).to_owned(),
        moderation: None,
        request: None,
    };
    Details { values: Some(values.iter().map(value).collect()), ..Details::default() }
}

fn request(number: u64) -> RequestId {
    RequestId { session: ClientId(7), number: RequestNumber(number) }
}

/// Returns a vote for the request with this number. All such requests have the text `a`.
fn message(ballot: Ballot, slot: u64, number: u64) -> Details {
    let mut details = details(ballot, &[(slot, "a")]);
    details.values.iter_mut().flatten().for_each(|value| value.request = Some(request(number)));
    details
}

/// Returns the end of a run in which these nodes of three are running.
fn ending(running: &[u16], leader: Option<NodeId>) -> Ending {
    let running = running.iter().copied().map(NodeId).collect();
    let nodes = Connectivity { members: 3, running, ..Connectivity::default() };
    Ending { nodes, leader, ..Ending::default() }
}

fn write(overview: &mut Overview, node: u16, details: &Details) {
    let line = Line::Recorded(0, Written::Decided(Slot(0)));
    overview.record_line(WHEN, NodeId(node), &line, Some(details));
}

fn vote(overview: &mut Overview, nodes: &[u16], details: &Details) {
    for node in nodes {
        write(overview, *node, details);
        overview.record_line(WHEN, NodeId(*node), &Line::Synced(1), None);
    }
}

fn elect(overview: &mut Overview, ballot: Ballot, end: u64, noops: &[u64]) {
    let takeover = Takeover {
        ballot,
        promised_by: vec![ballot.node, NodeId(2)],
        first: Slot(0),
        end: Slot(end),
        noops: noops.iter().copied().map(Slot).collect(),
    };
    overview.record_takeover(WHEN, takeover);
}

/// Node 0 skips slots 0 and 1, and dies. Only node 2 has its vote for slot 2, and the vote for slot
/// 3 is never synced. Fails if an unsynced vote counts, if a promise that came too late gives the
/// reason, or if a slot gets the history of another.
#[test]
fn each_slot_has_its_history() {
    let mut overview = Overview::new(3);
    let old = ballot(0, 0);
    let new = ballot(0, 1);
    elect(&mut overview, old, 0, &[]);
    vote(&mut overview, &[2], &details(old, &[(2, "a")]));
    let rows = [0, 2].map(|slot| overview.slot_row(Slot(slot)));
    assert!(
        rows[0].why.ends_with("until this slot is filled.") && rows[1].value.is_none(),
        "{rows:?}"
    );

    write(&mut overview, 0, &details(old, &[(3, "b")]));
    overview.record_exit(WHEN, NodeId(0), "Node 0 exits.".to_owned());
    let reports = [(2, details(old, &[(2, "a")])), (0, details(old, &[(2, "a"), (3, "b")]))];
    overview
        .reports
        .insert(new, reports.map(|(node, it)| (NodeId(node), it.values.expect("texts"))).into());
    elect(&mut overview, new, 3, &[0, 1]);
    vote(&mut overview, &[1, 2], &details(new, &[(0, NOOP), (1, NOOP), (2, "a"), (3, "c")]));

    overview.explain_all();
    let rows = &overview.table.rows;
    let slots: Vec<_> =
        rows.iter().map(|it| (it.first.0, it.last.0, it.value.as_deref())).collect();
    assert_eq!(slots, [(0, 1, Some(NOOP)), (2, 2, Some("a")), (3, 3, Some("c"))]);
    let expected = [
        "In ballot 0.0, node 0 left this slot empty, as requested by --leave-slot-empty.\nIn \
         ballot 0.1, node 1 filled the slot with a no-op: the promises from nodes 1 and 2 reported \
         no vote for this slot. An empty slot would block all later slots.",
        "In ballot 0.0, node 0 proposed 'a'. Only node 2 voted for this value. That is not a \
         majority.\nIn ballot 0.1, node 1 had to propose 'a' again: the promise from node 2 \
         reported a vote for it, so it might already have been decided.",
        "In ballot 0.0, node 0 proposed 'b'. No node voted for this value.\nIn ballot 0.1, node 1 \
         was free to propose 'c', because the promises from nodes 1 and 2 reported no vote for \
         this slot.",
    ];
    for (row, expected) in rows.iter().zip(expected) {
        let decided = "Nodes 1 and 2 voted for this value. That is a majority, so it was decided.";
        assert_eq!(row.why.replace(['\u{201c}', '\u{201d}'], "'"), format!("{expected} {decided}"));
    }
    assert!(overview.terms[0].row().why.ends_with("Node 0 exits."));
}

/// Fails if a term ends for another reason than the recorded one, if a death in the next campaign
/// is left out, or if the no-op with which a leader of polls begins counts as a skipped slot.
#[test]
fn a_term_ends_for_its_recorded_reason() {
    let step_down = |overview: &mut Overview, node| {
        overview.record_annotation(WHEN, NodeId(node), Annotation::StepDown("why".to_owned()));
    };
    let mut overview = Overview::new(3);
    elect(&mut overview, ballot(0, 0), 0, &[]);
    assert_eq!(overview.terms[0].row().until, "the end");
    step_down(&mut overview, 0);
    overview.record_exit(WHEN, NodeId(0), "Node 0 exits.".to_owned());
    assert!(overview.terms[0].row().why.ends_with("\nIt steps down because why. Node 0 exits."));

    elect(&mut overview, ballot(1, 1), 0, &[]);
    vote(&mut overview, &[1, 2], &details(ballot(1, 1), &[(0, NOOP)]));
    assert!(overview.slot_row(Slot(0)).why.starts_with("In ballot 1.1, node 1 proposed a no-op."));

    elect(&mut overview, ballot(1, 2), 1, &[]);
    step_down(&mut overview, 1);
    assert!(overview.terms[1].row().why.ends_with("is the leader. It steps down because why."));
}

/// Fails if routine slots keep their rows, or if a slot that was taken over is folded or dropped.
#[test]
fn a_long_run_keeps_the_slots_of_a_takeover() {
    let mut overview = Overview::new(3);
    elect(&mut overview, ballot(0, 1), 1, &[]);
    for slot in 0..2 * SLOTS_MAX {
        vote(&mut overview, &[1, 2], &details(ballot(0, 1), &[(slot, &format!("m{slot}"))]));
    }
    overview.explain_all();
    let rows = &overview.table.rows;
    let slots: Vec<_> = rows.iter().map(|it| (it.last.0, it.last_value.as_deref())).collect();
    assert_eq!(slots, [(0, None), (9999, Some("m9999"))]);
    assert!(rows[0].why.contains("had to propose"), "{rows:?}");
}

/// Fails if slots whose texts look the same share a row, with or without a script, or if a row
/// lacks its line of the script.
#[test]
fn equal_messages_have_their_own_rows() {
    let mut overview = Overview::new(3);
    overview.expect_message(2, request(0), "a".to_owned());
    overview.expect_message(3, request(1), "a".to_owned());
    elect(&mut overview, ballot(0, 0), 0, &[]);
    for slot in 0..4 {
        vote(&mut overview, &[0, 1], &message(ballot(0, 0), slot, slot));
    }
    overview.explain_all();
    let rows = &overview.table.rows;
    assert_eq!(Vec::from_iter(rows.iter().map(|row| row.last.0)), [0, 1, 2, 3]);
    for (row, origin) in rows.iter().zip([" from line 2.", " from line 3.", ".", "."]) {
        assert!(row.why.contains(&format!("proposed \u{201c}a\u{201d}{origin}")), "{row:?}");
    }
}

/// Fails if a minority counts as a majority, or if the outcome misses an undecided slot, or names
/// the wrong one of two equal messages.
#[test]
fn the_outcome_names_what_is_undecided() {
    let mut overview = Overview::new(3);
    overview.expect_message(2, request(1), "a".to_owned());
    overview.expect_message(4, request(2), "a".to_owned());
    elect(&mut overview, ballot(0, 0), 0, &[]);
    vote(&mut overview, &[0, 1], &message(ballot(0, 0), 0, 2));
    vote(&mut overview, &[0], &message(ballot(0, 0), 1, 1));
    overview.explain_all();
    let texts = [
        "At the end, node 0 is running (1 of 3). Without a majority, nothing \
         can be decided.",
        "Slot 1 is not decided, so nothing from slot 1 onward can be executed.",
        "Sent, but not decided: \u{201c}a\u{201d} (line 2).",
    ];
    let expected = texts.map(|text| json!({ "text": text, "is_bad": true }));
    let ending = ending(&[0], Some(NodeId(0)));
    assert_eq!(json!(overview.outcome(&ending)), json!(expected));
}

/// Fails if a run without a leader, or with cut links, ends with good news.
#[test]
fn the_outcome_warns_if_requests_may_wait() {
    let flags = |leader, cut_from: &[u16]| {
        let mut ending = ending(&[0, 1, 2], leader);
        ending.nodes.cut = cut_from.iter().map(|peer| (NodeId(0), NodeId(*peer))).collect();
        let outcome = Overview::new(3).outcome(&ending);
        outcome.iter().map(|finding| json!(finding)["is_bad"] == true).collect::<Vec<_>>()
    };
    assert_eq!(flags(Some(NodeId(0)), &[]), [false, false]);
    assert_eq!(flags(Some(NodeId(0)), &[1]), [false, true]);
    assert_eq!(flags(Some(NodeId(0)), &[1, 2]), [true, true]);
    assert_eq!(flags(None, &[]), [true]);
}

/// Two disks lose a decided value and their promises. The same ballot decides a different message
/// with the same text. Fails if that message passes for the first, or counts as undecided.
#[test]
fn a_reused_ballot_can_decide_a_slot_twice() {
    let mut overview = Overview::new(3);
    overview.expect_message(1, request(1), "a".to_owned());
    overview.expect_message(2, request(2), "a".to_owned());
    elect(&mut overview, ballot(1, 1), 0, &[]);
    vote(&mut overview, &[0, 1], &message(ballot(1, 1), 0, 1));
    overview.record_annotation(WHEN, NodeId(1), Annotation::DecidedBelow(Slot(1)));
    for node in [0, 1].map(NodeId) {
        overview.record_ignored_fsync(node);
        assert!(overview.record_power_failure(WHEN, node, Slot(0), &[]).is_some());
    }
    elect(&mut overview, ballot(1, 1), 0, &[]);
    vote(&mut overview, &[0, 1], &message(ballot(1, 1), 0, 2));
    overview.explain_all();
    let outcome = json!(overview.outcome(&Ending::default())).to_string();
    let outcome = outcome.replace(['\u{201c}', '\u{201d}'], "'");
    assert!(outcome.contains("message was lost: 'a' (line 1, slot 0)."), "{outcome}");
    let twice = "Slot 0 ('a' from line 1, and then 'a' from line 2) was decided twice.";
    assert!(outcome.contains(twice), "{outcome}");
    assert!(!outcome.contains("not decided"), "{outcome}");
}
