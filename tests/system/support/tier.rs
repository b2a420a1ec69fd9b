//! The tiers of the system tests. A test that is selected by name runs in any tier.
//!
//! The quick tier, which `make test` and `cargo test` run, is a short list. A test belongs there
//! only if its result does not depend on the machine's speed, and if it needs nothing but the tools
//! that build the project. The tests of power failures also need a feature of the kernel, and are
//! skipped in a sandbox that lacks it.
//!
//! The core tier, which CI runs for every change, omits the benchmarks and the slowest tests of
//! extras. The full tier has all tests.

use libtest_mimic::{Arguments, Failed, Trial};

use super::need::{self, Need};
use super::{Run, command, scale};

const QUICK: &[&str] = &[
    // Durability: power failures and kill-and-restart, in both commit modes.
    "cli::demo_power::only_the_control_loses_messages_in_sled_mode",
    "cli::demo_power::only_the_control_loses_messages_in_tail_mode",
    "consensus::random_kills::nothing_acknowledged_is_lost",
    "consensus::random_kills::nothing_acknowledged_is_lost_with_commits_in_sled",
    "storage::node_disk::a_store_changes_its_commit_mode_at_a_restart",
    "storage::slow_disks::a_vote_waits_for_its_fsync",
    // Learner sync.
    "master::cases::crash_during_catch_up",
    "master::cases::one_that_missed_all_must_serve",
    // The master program.
    "cli::readme::the_master_script_runs",
    "master::cases::all_die_and_return",
    "master::cases::majority_lost_and_found",
    "master::cases::text_in_utf8",
    // The services and the HTTP API.
    "api::messages_idempotency_keys_and_polls_work",
    "api::topics::events_come_back_as_sent_and_in_order",
    "services::chat::a_batch_outlives_its_leader",
    "services::locks::one_of_twenty_gets_one_lock_and_each_its_own",
    "services::polls::a_file_of_somebody_else_stays_as_it_is",
    // TLS, which most other tests also use.
    "services::all::certificates_name_the_cluster_and_guard_hidden_lines",
    // Membership changes.
    "membership::commands::node_joins_and_resumes_after_a_kill",
    // Backup and restore.
    "backups::pipes_work_in_place_of_files",
    "backups::restore_never_reuses_fencing_tokens",
    // The simulator.
    "consensus::seeds::simulated_clusters_pass",
    "consensus::seeds::simulated_logs_pass",
    // The lists of test names, including this one.
    "filters::every_listed_name_matches_a_test",
    "support::tier::quick_tests_exist_and_need_only_build_tools",
];

/// Name prefixes of the tests that only the full tier runs.
pub(crate) const FULL_ONLY: &[&str] = &[
    // The chat room in browsers. `web::gateway` tests its server, and `cli::readme` its main job.
    "web::engines::",
    "web::pages::",
    // These wait for thousands of steps in the live view.
    "web::live::a_frozen_view_outlasts_its_steps",
    "web::live::a_key_event_outlasts_routine_steps",
    // The HTTP API under faults, and its Python client.
    "api::isolation::",
    "api::python::",
    "api::streams::",
    "api::topics::conditions_hold_under_faults",
    // The deployment platforms.
    "network::hosts::compose::",
    "network::hosts::kubernetes::",
    "network::hosts::systemd::",
    "operations::packaging::rollout_",
    // Polls across partitions, and replicas that restart each other. `services::polls` kills them.
    "network::hosts::polls::",
    "services::poll_supervisor::",
    // `consensus::views` runs the same steps on one host.
    "network::hosts::step_",
];

/// A set of tests.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Tier {
    Quick,
    Core,
    Full,
}

impl Tier {
    /// Returns the tier that this run is limited to.
    pub(crate) fn of_run(arguments: &Arguments) -> Tier {
        if arguments.filter.is_some() {
            Tier::Full
        } else if !scale::is_full() {
            Tier::Quick
        } else if std::env::var_os("INDELIBLE_COUNTS").is_some_and(|counts| counts == "core") {
            Tier::Core
        } else {
            Tier::Full
        }
    }

    /// Marks a test as ignored unless it is in this tier.
    pub(crate) fn select(self, test: Trial) -> Trial {
        let is_full_only = FULL_ONLY.iter().any(|prefix| test.name().starts_with(prefix));
        let is_included = match self {
            Tier::Quick => QUICK.contains(&test.name()),
            Tier::Core => !is_full_only && !test.is_bench(),
            Tier::Full => true,
        };
        test.with_ignored_flag(!is_included)
    }
}

/// Returns the tests of this module.
pub(crate) fn tests() -> Vec<Trial> {
    vec![
        Trial::test("support::tier::quick_tests_exist_and_need_only_build_tools", quick_tests),
        Trial::test("support::tier::a_name_or_the_full_tier_selects_any_test", selection),
    ]
}

/// Fails if a renamed test has dropped out of the quick tier, or if a test needs a further tool.
fn quick_tests() -> Result<(), Failed> {
    let tests = crate::tests();
    for name in QUICK {
        assert!(tests.iter().any(|test| test.name() == *name), "no test is called {name}");
        for need in need::of(name) {
            let is_allowed = matches!(need, Need::Program("gcc" | "make") | Need::SeccompListener);
            assert!(is_allowed, "{name} needs {need:?}");
        }
    }
    Ok(())
}

/// Fails if an unlisted test runs in the quick tier, if the core tier omits a test of a central
/// subject, or if a test is ignored in any other run.
fn selection() -> Result<(), Failed> {
    let list = |arguments: &str, counts: &str| -> Result<String, Failed> {
        let mut list = command(std::env::current_exe()?, &format!("--list {arguments}"));
        list.env("INDELIBLE_COUNTS", counts).run()?.success()
    };
    let count = |arguments, counts| list(arguments, counts).map(|names| names.lines().count());
    // The number of tests depends on the counts, because each random script is a test.
    assert_eq!(count("", "quick")? - count("--ignored", "quick")?, QUICK.len());
    assert_eq!(count("--ignored storage::", "quick")?, 0);
    assert_eq!(count("--ignored", "full")?, 0);

    let omitted = list("--ignored", "core")?;
    assert!(omitted.contains("web::engines::"), "{omitted}");
    let central =
        ["backups", "consensus", "master", "membership", "releases", "snapshots", "storage"];
    for test in omitted.lines().filter(|line| !line.ends_with(": bench")) {
        assert!(!central.iter().any(|subject| test.starts_with(subject)), "{test}");
    }
    Ok(())
}
