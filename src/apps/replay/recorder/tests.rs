//! Tests with short traces of some nodes.

use super::*;
use crate::node::trace::annotation::{Annotation, Receipt};

const BALLOT: &str = r#"{"round":0,"node":0,"incarnation":7}"#;

/// A recorder of three nodes that all run.
struct TestRecorder(Recorder);

impl TestRecorder {
    fn new() -> TestRecorder {
        let mut nodes = TestRecorder(Recorder::new(&[DOWN; 3]));
        (0..3).for_each(|node| nodes.feed(0, node, &started("null")));
        nodes
    }

    fn feed(&mut self, us: u64, node: u16, line: &str) {
        // A message's checksum is the time at which it was sent.
        let details = Details { checksum: Some(us as u32), ..Details::default() };
        let line = Line::read(line.as_bytes()).expect("a line");
        self.0.record_detailed(us, NodeId(node), &line, Some(&details));
    }

    fn receives(&mut self, us: u64, node: u16, from: u16, sent_us: u32) {
        let receipt = Receipt { from: NodeId(from), checksum: sent_us };
        self.0.record_annotation(us, NodeId(node), &Annotation::Receipt(receipt));
    }

    fn sends(&mut self, us: u64, node: u16, to: u16, rest: &str) {
        self.feed(us, node, &format!(r#"{{"sent":{{"to":{to},"kind":{rest}}}}}"#));
    }
}

fn started(chain: &str) -> String {
    format!(
        r#"{{"started":{{"node":1,"incarnation":7,"promised":null,"chain":{chain},"mark":0,
        "pledges":0,"incarnations":[],"applied":0,"members":3}}}}"#
    )
}

fn vote(number: u64, first: u64) -> String {
    let run = format!(r#""after":{first},"first":{first},"end":{}"#, first + 1);
    format!(r#"{{"recorded":[{number},{{"accepted":{{"ballot":{BALLOT},{run}}}}}]}}"#)
}

fn step(moments: &[Moment], node: u16, is: impl Fn(&What) -> bool) -> Option<u64> {
    let is_it = |moment: &&Moment| moment.n == Some(NodeId(node)) && is(&moment.what);
    moments.iter().find(is_it).map(|moment| moment.t)
}

/// Returns the step whose sentence has this text.
fn step_with(moments: &[Moment], text: &str) -> Option<u64> {
    let is_it = |it: &&Moment| matches!(&it.what, What::Sentence(all) if all.contains(text));
    moments.iter().find(is_it).map(|moment| moment.t)
}

/// Fails if a vote counts as durable before its sync, if a message arrives in the step in which it
/// was sent, or if a restarted node shows data that its disk has lost.
#[test]
fn a_vote_is_on_disk_only_after_its_sync() {
    let chain = format!(r#"{{"ballot":{BALLOT},"from":0,"end":1}}"#);
    for (chain, is_lost) in [("null", true), (&*chain, false)] {
        let mut nodes = TestRecorder::new();
        nodes.sends(10_000, 0, 1, r#""Accept","slots":[0,1]"#);
        nodes.feed(10_010, 0, &vote(0, 0));
        nodes.receives(10_090, 1, 0, 10_000);
        nodes.feed(10_100, 1, &vote(0, 0));
        nodes.feed(11_000, 0, r#"{"synced":1}"#);
        nodes.0.kill(20_000, &[NodeId(1)], "You kill");
        let moments = nodes.0.take(u64::MAX);
        let sent = step(&moments, 0, |it| matches!(it, What::Sent(_)));
        let wrote = |node| step(&moments, node, |it| matches!(it, What::Wrote(_)));
        let synced = |node| step(&moments, node, |it| matches!(it, What::Synced {}));
        assert!(sent.is_some() && sent == wrote(0) && wrote(0) < synced(0), "{moments:?}");
        assert_eq!(step(&moments, 1, |it| matches!(it, What::Got(_))), wrote(1));
        assert!(wrote(1) > sent && synced(1).is_none(), "{moments:?}");

        nodes.feed(30_000, 1, &started(chain));
        let held = |it: &What| matches!(it, What::Started(disk) if disk.cells.is_empty());
        assert_eq!(step(&nodes.0.take(u64::MAX), 1, held).is_some(), is_lost, "{chain}");
    }
}

/// Fails if a message without a receipt arrives, or if it is lost while its receipt may still come.
#[test]
fn a_receipt_shows_that_earlier_messages_are_lost() {
    let mut nodes = TestRecorder::new();
    for us in [10_000, 20_000, 30_000] {
        nodes.sends(us, 0, 1, r#""Accept","slots":[0,1]"#);
    }
    nodes.receives(40_000, 1, 0, 20_000);
    nodes.0.add_sentence(50_000, "The end.".to_owned());
    let moments = nodes.0.take(u64::MAX);
    let ends = moments.iter().map(|it| &it.what);
    let ends: Vec<_> = ends.filter(|it| matches!(it, What::Got(_) | What::Lost(_))).collect();
    assert_eq!(ends, [&What::Lost(0), &What::Got(1)]);
}

/// Fails if the arrow to a node without a trace waits for a receipt.
#[test]
fn a_message_to_a_node_without_a_trace_arrives_in_the_next_step() {
    let mut nodes = TestRecorder(Recorder::new(&[DOWN, "no trace"]));
    nodes.feed(0, 0, &started("null"));
    nodes.sends(10_000, 0, 1, r#""Accept","slots":[0,1]"#);
    nodes.0.add_sentence(20_000, "The end.".to_owned());
    assert_eq!(nodes.0.connectivity().running, [NodeId(0)]);
    let moments = nodes.0.take(u64::MAX);
    let sent = step(&moments, 0, |it| matches!(it, What::Sent(_))).expect("an arrow");
    assert_eq!(step(&moments, 1, |it| *it == What::Got(0)), Some(sent + 1));
}

/// Fails if a vote or a decision is shown as arriving although its sender dropped it.
#[test]
fn a_message_that_its_sender_loses_does_not_arrive() {
    let mut nodes = TestRecorder::new();
    for (id, kind) in ["Accepted", "Decide"].iter().enumerate() {
        let us = 10_000 * (id as u64 + 1);
        nodes.feed(us, 1, &format!(r#"{{"lost":{{"to":0,"kind":"{kind}"}}}}"#));
        nodes.sends(us + 5_000, 0, 1, r#""Resend""#);
    }
    let moments = nodes.0.take(u64::MAX);
    for id in [0, 2] {
        assert!(step(&moments, 0, |it| *it == What::Lost(id)).is_some(), "{moments:?}");
        assert_eq!(step(&moments, 0, |it| *it == What::Got(id)), None);
    }
}

/// A node crashes while it writes a vote. Fails if the page misses the decided mark that was
/// already on disk.
#[test]
fn pending_vote_does_not_hide_the_durable_decided_mark() {
    let mut nodes = TestRecorder::new();
    for line in [&*vote(0, 0), r#"{"synced":1}"#, r#"{"recorded":[1,{"decided":1}]}"#] {
        nodes.feed(10_000, 1, line);
    }
    nodes.feed(10_000, 1, r#"{"synced":2}"#);
    nodes.feed(20_000, 1, &vote(2, 1));
    nodes.0.kill(20_100, &[NodeId(1)], "You kill");
    let moments = nodes.0.take(u64::MAX);
    let marks = moments.iter().filter_map(|moment| match &moment.what {
        What::Wrote(change) => Some(Some(change.mark.0)),
        What::Synced {} => Some(None),
        _ => None,
    });
    let marks: Vec<Option<u64>> = marks.collect();
    assert_eq!(marks, [Some(0), None, Some(1), None, Some(1)], "{moments:?}");
}

/// Fails if a message reaches a dead node whose death is noticed only later.
#[test]
fn nothing_reaches_a_dead_node() {
    let mut nodes = TestRecorder::new();
    nodes.sends(10_000, 0, 1, r#""Decide""#);
    nodes.0.add_sentence(20_000, "Something else happens.".to_owned());
    nodes.0.end(30_000, &[NodeId(1)], "Somebody killed node 1.".to_owned());
    let moments = nodes.0.take(u64::MAX);
    assert_eq!(step(&moments, 1, |it| matches!(it, What::Got(_))), None);
    assert!(step(&moments, 1, |it| matches!(it, What::Lost(_))).is_some(), "{moments:?}");
}

/// Fails if an empty answer seems to carry a decided slot.
#[test]
fn an_empty_answer_names_no_slot() {
    for (end, text) in
        [(0, "an empty catch-up response to node 1"), (1, "decided commands to node 1: slot 0")]
    {
        let mut nodes = TestRecorder::new();
        nodes.sends(10_000, 0, 1, &format!(r#""CatchUp","slots":[0,{end}]"#));
        let moments = nodes.0.take(u64::MAX);
        assert!(step_with(&moments, text).is_some(), "{moments:?}");
    }
}

/// Fails if a sentence invents a value that a trace lacks, or if a kind is misspelled in the table
/// of sentences.
#[test]
fn narration_uses_only_values_from_the_trace() {
    let cases = [
        ("CanvassAnswer", "answers the pre-vote request from node 1."),
        ("Promise", "promises ballot ? to node 1, and will reject all lower ballots."),
        ("Preempted", "rejects the ballot from node 1, having already promised ballot ?"),
        ("CatchUpAsk", "asks node 1 for the decided commands."),
        ("Rejoin", "asks node 1 for permission to rejoin with a new data directory."),
        ("Testimony", "reports all promises and votes to node 1."),
        ("Transfer", "sends a snapshot transfer message to node 1."),
        ("Future", "sends a message of type Future to node 1."),
    ];
    for (kind, text) in cases {
        let mut nodes = TestRecorder::new();
        nodes.sends(10_000, 0, 1, &format!("{kind:?}"));
        let last = nodes.0.take(u64::MAX).pop().map(|moment| moment.what);
        assert_eq!(last, Some(What::Sentence(format!("Node 0 {text}"))));
    }
}

/// Fails if a message never arrives because its receiver's clock is behind, or if a trace without
/// texts makes a promise seem empty.
#[test]
fn a_receipt_may_precede_its_message() {
    let mut recorder = Recorder::new(&[DOWN; 2]);
    let details = Details { checksum: Some(7), ..Details::default() };
    let line = |text: &str| Line::read(text.as_bytes()).expect("a line");
    for node in [0, 1].map(NodeId) {
        recorder.record_detailed(0, node, &line(&started("null")), Some(&details));
    }
    let receipt = Annotation::Receipt(Receipt { from: NodeId(0), checksum: 7 });
    recorder.record_annotation(10_000, NodeId(1), &receipt);
    let promise = line(r#"{"sent":{"to":1,"kind":"Promise"}}"#);
    recorder.record_detailed(20_000, NodeId(0), &promise, Some(&details));
    recorder.add_sentence(30_000, "The end.".to_owned());
    let moments = recorder.take(u64::MAX);
    assert!(step(&moments, 1, |it| *it == What::Got(0)).is_some(), "{moments:?}");
    assert_eq!(step_with(&moments, "no votes to report"), None);
}
