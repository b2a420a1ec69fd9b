//! Tests of the network: partitions, lost messages, slow links, host names and TLS.

mod certificates;
pub(crate) mod dns;
pub(crate) mod hosts;
mod message_loss;
mod slow_clients;

use libtest_mimic::Trial;

pub(crate) fn tests() -> Vec<Trial> {
    let parts = [
        certificates::tests(),
        dns::tests(),
        hosts::tests(),
        message_loss::tests(),
        slow_clients::tests(),
    ];
    parts.into_iter().flatten().collect()
}
