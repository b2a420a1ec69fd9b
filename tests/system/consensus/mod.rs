//! Tests of safety and progress while nodes are killed, restarted or diverge.

mod divergence;
mod failover_pause;
mod handovers;
mod kills_in_turn;
mod overload;
mod random_kills;
mod seeds;
mod skipped_slots;
mod views;
mod witness;

use libtest_mimic::Trial;

pub(crate) fn tests() -> Vec<Trial> {
    let parts = [
        divergence::tests(),
        failover_pause::tests(),
        handovers::tests(),
        kills_in_turn::tests(),
        overload::tests(),
        random_kills::tests(),
        seeds::tests(),
        skipped_slots::tests(),
        views::tests(),
        witness::tests(),
    ];
    parts.into_iter().flatten().collect()
}
