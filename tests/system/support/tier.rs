//! The system tests of the quick tier, which `make test` and `cargo test` run.
//!
//! All other system tests run in the full tier, or when they are selected by name. A test belongs
//! in the quick tier only if its result does not depend on the machine's speed, and if it needs
//! nothing but the tools that build the project. The tests of power failures also need a feature of
//! the kernel, and are skipped in a sandbox that lacks it.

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

/// Returns whether this run is limited to the quick tier.
pub(crate) fn is_quick_run(arguments: &Arguments) -> bool {
    arguments.filter.is_none() && !scale::is_full()
}

/// Marks a test as ignored unless it is in the quick tier.
pub(crate) fn ignore_unless_quick(test: Trial) -> Trial {
    let is_quick = QUICK.contains(&test.name());
    test.with_ignored_flag(!is_quick)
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

/// Fails if an unlisted test runs in the quick tier, or is ignored in any other run.
fn selection() -> Result<(), Failed> {
    let count = |arguments: &str, counts: &str| -> Result<usize, Failed> {
        let mut list = command(std::env::current_exe()?, &format!("--list {arguments}"));
        Ok(list.env("INDELIBLE_COUNTS", counts).run()?.success()?.lines().count())
    };
    // The number of tests depends on the counts, because each random script is a test.
    assert_eq!(count("", "quick")? - count("--ignored", "quick")?, QUICK.len());
    assert_eq!(count("--ignored storage::", "quick")?, 0);
    assert_eq!(count("--ignored", "full")?, 0);
    Ok(())
}
