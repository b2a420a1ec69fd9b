//! The page of a simulated run, compared with the disks of the simulator.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};
use std::thread;

use indelible::internals::apps::replay::from_sim::SimRecorder;
use indelible::internals::apps::replay::{Cell, Contents};
use indelible::internals::sim::{self, Observation, Scenario};
use indelible::paxos::NodeId;

use crate::grid::Grid;

/// Fails if the page shows another disk than the simulator has: if a recording that begins later
/// lacks what was written before, for example, or if a restart keeps the disk of a lost store.
#[test]
fn the_page_of_a_run_shows_what_the_disks_hold() {
    let is_full = std::env::var_os("INDELIBLE_COUNTS").is_some_and(|counts| counts == "full");
    let end = if is_full { 100 } else { 20 };
    let even_and_odd = [0, 1].map(|first| thread::spawn(move || compare((first..end).step_by(2))));
    for seeds in even_and_odd {
        seeds.join().expect("the page of each seed is right");
    }
}

fn compare(seeds: impl Iterator<Item = u64>) {
    for seed in seeds {
        let mut scenario = Scenario::draw(seed, None);
        scenario.storm_ticks /= 4;
        let recorder = SimRecorder::of_run(&scenario, seed % 2 * 150);
        let shown = Arc::new(Mutex::new((recorder, BTreeMap::new())));
        let seen = Arc::clone(&shown);
        let see = move |observation: Observation<'_>| {
            let (recorder, disks) = &mut *seen.lock().expect("nobody panicked");
            recorder.see(&observation);
            let held = match &observation {
                Observation::Done(node, Some(_), disk) => Some((*node, disk)),
                Observation::Note(line, disk) => line.node.map(|node| (node, disk)),
                _ => None,
            };
            disks.extend(
                held.filter(|_| !recorder.is_over()).map(|(id, it)| (id, Contents::of(it))),
            );
        };
        let sink = Arc::new(Mutex::new(see));
        sim::run_observed(seed, scenario, sink).expect("the run keeps all rules");
        let (recorder, disks) = &mut *shown.lock().expect("nobody panicked");
        let grid = Grid::after(&recorder.finish());
        for (id, node) in grid.nodes.iter().enumerate().filter(|(_, node)| node.role != "down") {
            let Contents { promised, mark, cells, .. } = &disks[&NodeId(id as u16)];
            let cell = |Cell(slot, ballot, value): &Cell| (slot.0, (ballot.clone(), value.clone()));
            let cells: BTreeMap<_, _> = cells.iter().map(cell).collect();
            let shown = (&node.promised, node.mark, &node.cells);
            assert_eq!(shown, (promised, mark.0, &cells), "seed {seed}, node {id}");
        }
    }
}
