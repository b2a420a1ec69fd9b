//! The slow tests, which run only with the full counts.
//!
//! Each takes more than five seconds on two cores, and varies a subject that quicker tests cover
//! too. Tables of variants select their own samples (`need::variant`).

use libtest_mimic::{Failed, Trial};

/// The beginnings of the names of these tests.
const SLOW: &[&str] = &[
    "api::a_gateway_serves_only_the_expected_cluster",
    "api::a_long_wait_for_a_turn_is_no_outage",
    "api::full_disks_refuse_only_lines_until_a_cut",
    "api::memory::unread_answers_hold_up_only_long_ones",
    "api::positions_of_another_log_are_refused",
    "api::python::the_programs_outlast_faults",
    "api::streams::only_readers_that_make_progress_keep_them",
    "api::topics::conditions_hold_under_faults",
    "api::topics::quiet_readers_outlast_cuts",
    "cli::demonstrations::the_restart_of_the_backup",
    "cli::diagnosis::each_command_names_each_cause",
    "consensus::divergence::where_all_differ_all_end",
    "consensus::kills_in_turn::",
    "library::kv::two_empty_folders_begin_no_second_history",
    "master::process::a_stopped_server_does_not_stop_the_room",
    "membership::commands::a_starting_member_is_waited_for",
    "membership::init::an_emptied_volume_is_replaced_by_a_repeatable_command",
    "membership::init::two_emptied_volumes_begin_no_second_history",
    "membership::joins::a_proxy_works_and_its_loss_is_reported",
    "membership::joins::an_unreachable_address_changes_nothing",
    "membership::lost_disks::lost_disks_lose_nothing",
    "membership::majorities::two_old_images_stop_without_blame",
    "membership::procedures::all_work_twice_in_different_orders",
    "membership::replace::the_demonstration_ends_with_its_proof",
    "membership::replace_lost::a_lost_majority_waits",
    "membership::replace_lost::after_reconfigurations",
    "membership::replace_lost::an_emptied_member_returns_within_one_start",
    "membership::under_load::one_becomes_five_and_one_again",
    "membership::under_load::one_that_was_away_finds_the_others",
    "network::certificates::unsupported_files_are_explained",
    "network::hosts::compose::is_safe_to_repeat",
    "network::hosts::compose::only_the_key_gives_the_buttons_of_the_live_view",
    "network::hosts::compose::takes_over_the_volumes_of_a_release",
    "network::hosts::kubernetes::a_",
    "network::hosts::kubernetes::survives_",
    "network::slow_clients::a_long_history_is_read_once",
    "network::slow_clients::a_page_keeps_its_connection",
    "operations::audits::a_forged_record_is_refuted",
    "operations::monitoring::alerts::certificate",
    "operations::monitoring::alerts::disk",
    "operations::monitoring::alerts::network",
    "operations::monitoring::alerts::processes_and_leaders",
    "operations::monitoring::alerts::state_machine",
    "operations::packaging::rollout_chooses_in_all_states",
    "operations::traces::replies_of_the_simulator_rest_on_their_disks",
    "releases::formats::a_large_backup_is_restored",
    "releases::stores::of_0_1::polls_go_on",
    "releases::stores::of_0_2::polls_go_on",
    "releases::stores::of_0_3::polls_go_on",
    "releases::stores::of_0_4::polls_go_on",
    "releases::stores::of_0_5::polls_go_on",
    "releases::stores::of_0_6::polls_go_on",
    "services::chat::the_log_so_far_is_all_of_it",
    "services::lock_command::a_lost_lease_ends_the_command_in_time",
    "services::lock_rules::a_late_grant_runs_its_command",
    "services::lock_rules::each_job_of_process_1",
    "services::lock_rules::each_stop_of_each_job",
    "services::lock_stops::a_stop_is_one_signal_and_the_lock_outlasts_it",
    "services::locks::a_session_outlives_its_leader_and_ends_in_silence",
    "services::poll_supervisor::a_backup_that_was_asked_to_end_is_left_alone",
    "services::poll_supervisor::a_stopped_backup_is_left_alone_and_joins_again",
    "services::poll_supervisor::files_are_right_whoever_is_started_again",
    "services::poll_supervisor::what_dies_at_once_is_started_again_and_never_twice",
    "services::polls::a_poll_closes_by_its_time_by_hand_and_by_its_last_answer",
    "services::polls::the_demonstration_ends_with_its_proof",
    "snapshots::damaged_history::the_scrubber_finds_what_nobody_reads",
    "snapshots::retention::a_returning_member_needs_room_for_one_history",
    "snapshots::retention::a_store_without_a_state_starts",
    "snapshots::transfers::a_receiver_is_not_ready",
    "snapshots::transfers::one_outlives_its_receiver",
    "snapshots::transfers::one_outlives_its_source",
    "snapshots::transfers::one_that_is_given_up_leaves_nothing",
    "storage::growth::memory_does_not_grow_with_long_messages",
    "storage::slow_disks::followers_decide_without_the_leaders_disk",
    "web::pages::a_class_",
    "web::pages::a_hidden_tab_counts_each_new_line",
    "web::pages::a_lesson_works_from_invitation_to_export",
    "web::pages::a_moderator_undoes_a_flood",
    "web::pages::a_poll_fills_a_projector_and_fits_a_phone",
    "web::pages::a_proxy_works_or_the_page_names_the_cause",
    "web::pages::a_vote_and_a_block_outlast_a_sign_out",
    "web::pages::anybody_can_use_the_page",
    "web::pages::blocked_storage_and_a_slow_link_work",
    "web::pages::nothing_is_lost_offline_or_with_another_log",
    "web::pages::replaced_secrets_are_asked_for_again",
    "web::replay::a_broken_rule_stands_beside_the_correct_run",
    "web::replay::every_scene_plays_in_a_browser",
];

pub(super) fn is_slow(name: &str) -> bool {
    SLOW.iter().any(|slow| name.starts_with(slow))
}

/// Returns the tests of this module.
pub(crate) fn tests() -> Vec<Trial> {
    vec![Trial::test("support::slow::each_entry_names_a_test", entries_exist)]
}

/// Fails if a slow test was renamed, and so has returned to the quick level, or if an entry names a
/// benchmark, which cannot be skipped.
fn entries_exist() -> Result<(), Failed> {
    let mut tests = crate::tests();
    tests.retain(|test| !test.is_bench());
    for slow in SLOW {
        assert!(tests.iter().any(|test| test.name().starts_with(slow)), "no test is called {slow}");
    }
    Ok(())
}
