//! Tests of an operator's tools: monitoring, logs, traces, audits and the package.

mod audits;
mod clocks;
mod executed_logs;
mod make_test;
mod monitoring;
mod packaging;
mod process_faults;
mod signals;
mod surroundings;
mod traces;

use libtest_mimic::Trial;

pub(crate) fn tests() -> Vec<Trial> {
    let parts = [
        audits::tests(),
        clocks::tests(),
        executed_logs::tests(),
        make_test::tests(),
        monitoring::tests(),
        packaging::tests(),
        process_faults::tests(),
        signals::tests(),
        surroundings::tests(),
        traces::tests(),
    ];
    parts.into_iter().flatten().collect()
}
