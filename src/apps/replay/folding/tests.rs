//! Tests of folding, with a leader that proposes one slot after the other to one follower.

use serde_json::Value;

use super::*;
use crate::apps::replay::moment::{Cell, Contents, Sent, State};

/// Returns the moments of the page. The round of each slot has four steps, from `4 * slot` on.
fn fold(slots: u64, notable_slot: u64) -> Vec<Value> {
    let node = State {
        role: "follows",
        decided: Slot(0),
        cut: Vec::new(),
        faults: Vec::new(),
        disk: Contents::default(),
        writing: None,
    };
    let mut folding = Folding::new();
    folding.mark_notable(4 * notable_slot + 1);
    for slot in 0..slots {
        let moment = |step: u64, what| Moment { t: 4 * slot + step, n: Some(NodeId(1)), what };
        let label = format!("Accept slot {slot}");
        let cells = vec![Cell(Slot(slot), Some("0.0".to_owned()), format!("m{slot}"))];
        let frame = (slot == 0).then(|| moment(0, What::Frame(vec![node.clone(); 2])));
        let round = frame.into_iter().chain([
            moment(
                0,
                What::Sent(Sent { id: slot, to: NodeId(1), label, ballot: None, slot: None }),
            ),
            moment(1, What::Got(slot)),
            moment(1, What::Wrote(Contents { cells, ..Contents::default() })),
            moment(2, What::Synced {}),
            moment(3, What::Decided(Slot(slot + 1))),
        ]);
        folding.add(&round.collect::<Vec<_>>());
    }
    let lines = folding.finish().recording.lines();
    lines.lines().map(|line| serde_json::from_str(line).expect("JSON")).collect()
}

fn proposed(moments: &[Value]) -> Vec<u64> {
    moments.iter().filter_map(|moment| moment["sent"]["id"].as_u64()).collect()
}

/// Fails if a notable round or one beside it is folded, if routine stays, or if the step of a fold
/// shows another state than the one at its end.
#[test]
fn routine_is_folded_around_a_notable_round() {
    let moments = fold(1000, 500);
    assert_eq!(proposed(&moments), [0, 498, 499, 500, 501, 998, 999]);

    let sentences: Vec<&str> = moments.iter().filter_map(|it| it["sentence"].as_str()).collect();
    assert!(sentences[0].ends_with("slots 1 to 497."), "{sentences:?}");
    assert!(sentences[1].ends_with("slots 502 to 997."), "{sentences:?}");

    let frame = moments.iter().rfind(|it| it.get("frame").is_some()).expect("a frame");
    let node = &frame["frame"][1];
    let cells = node["disk"]["cells"].as_array().expect("cells");
    assert_eq!(node["decided"], 998);
    assert_eq!((cells.len(), cells[39][2].as_str()), (40, Some("m997")));
}

/// Fails if a short run loses steps.
#[test]
fn a_short_run_is_shown_in_full() {
    assert_eq!(proposed(&fold(60, 30)), Vec::from_iter(0..60));
}
