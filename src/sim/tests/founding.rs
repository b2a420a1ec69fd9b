//! Runs the seeds in which nodes create their own stores, and lose one or two volumes at a time.

use crate::sim::faults::features::Feature;
use crate::sim::run_many;
use crate::test_counts::count;

/// Fails if a store made by `--init` votes although its node has voted before (planted bugs 150 and
/// 151), or if it never votes although all members run.
#[test]
#[ignore = "full tier"]
fn emptied_volumes_never_vote() {
    let seeds = Feature::Founding.seeds().take(count(8, 40));
    let findings = run_many(seeds, Some(3), |_| true);
    assert_eq!(findings.failed, None);
    let sum = findings.total.sum;
    assert!(sum.decided > 0 && sum.found_out > 0, "clusters run, and refuse stores: {sum:?}");
}
