//! The book: all scenes, in the order in which to read them.
//!
//! Each scene has the name of its script in `tests/golden/scripts`.

use std::io;

use serde_json::json;

use super::Script;

/// Scenes about one topic.
#[derive(Clone, Copy, Debug)]
pub struct Chapter {
    /// The title of the chapter.
    pub title: &'static str,
    /// The scenes, in reading order.
    pub scenes: &'static [Scene],
}

/// A scene of the book.
#[derive(Clone, Copy, Debug)]
pub struct Scene {
    /// The name of the script.
    pub name: &'static str,
    /// The title: a question, or what the scene shows.
    pub title: &'static str,
    /// The script itself.
    pub script: &'static str,
}

macro_rules! scene {
    ($name:literal, $title:literal) => {
        Scene {
            name: $name,
            title: $title,
            script: include_str!(concat!("../../../tests/golden/scripts/", $name)),
        }
    };
}

/// All chapters of the book.
pub const BOOK: &[Chapter] = &[
    Chapter {
        title: "Start here",
        scenes: &[
            scene!("39_what_a_majority_is_for", "What is a majority for?"),
            scene!("40_what_a_ballot_is_for", "What is a ballot for?"),
            scene!("41_a_vote_waits_for_the_disk", "Why must a vote be on disk before it is sent?"),
        ],
    },
    Chapter {
        title: "Break a rule",
        scenes: &[
            scene!("52_a_disk_forgets_a_vote", "A disk forgets a vote"),
            scene!("53_a_disk_forgets_a_promise", "A disk forgets a promise"),
            scene!(
                "54_a_leader_ignores_the_reports",
                "A new leader ignores the votes from earlier ballots"
            ),
        ],
    },
    Chapter {
        title: "Normal operation",
        scenes: &[
            scene!("01_first_election", "The first election"),
            scene!("02_pipelined_runs", "Pipelining: several proposals in flight"),
            scene!("03_group_commit", "Group commit: many commands share one fsync"),
            scene!("04_a_run_goes_missing", "A message is lost"),
            scene!("28_a_window_that_is_full", "The leader limits proposals in flight"),
        ],
    },
    Chapter {
        title: "Clients",
        scenes: &[
            scene!("13_a_request_comes_twice", "A client retries a request"),
            scene!("14_a_gap_in_a_session", "A client's requests arrive out of order"),
            scene!("17_a_read_waits_for_its_round", "A read must not return stale data"),
            scene!("18_a_deposed_leader_is_asked", "A read reaches a deposed leader"),
        ],
    },
    Chapter {
        title: "The leader fails",
        scenes: &[
            scene!("05_successor_by_reset", "The leader crashes"),
            scene!("06_successor_by_silence", "The leader stops responding"),
            scene!("07_two_dead_in_a_row", "The leader and its successor crash together"),
            scene!("08_canvass_refused", "One broken link does not cause an election"),
            scene!("19_out_of_touch", "A leader without followers steps down"),
            scene!("55_quorum_loss", "Only one follower can still reach a majority"),
            scene!("20_preempted", "A leader is preempted by a higher ballot"),
            scene!("25_promises_to_the_dead", "A promise arrives after a crash"),
            scene!("26_a_campaign_is_given_up", "A promise arrives too late"),
            scene!("42_a_leader_hands_over", "A leader transfers leadership before it stops"),
        ],
    },
    Chapter {
        title: "What a new leader finds",
        scenes: &[
            scene!(
                "09_phase_1_adopts",
                "A new leader keeps any command that may have been decided"
            ),
            scene!(
                "11_leftovers_of_older_ballots",
                "Votes from older ballots: how Indelible differs from classic Paxos"
            ),
            scene!("10_holes_become_noops", "Gaps are filled with no-ops"),
            scene!("12_a_promise_lists_from_the_mark", "What a promise reports"),
            scene!("16_a_campaigner_catches_up", "A new leader catches up first"),
            scene!("24_a_vote_for_what_is_decided", "A vote for an already decided command"),
        ],
    },
    Chapter {
        title: "Crashes and disks",
        scenes: &[
            scene!("21_crash_before_the_commit", "The leader forgets its own vote"),
            scene!("22_a_torn_commit", "The power fails in the middle of a write"),
            scene!("27_all_die", "All nodes crash at once"),
            scene!("38_a_state_that_differs", "A bit flips in memory"),
        ],
    },
    Chapter {
        title: "Catching up",
        scenes: &[
            scene!("15_catch_up_in_chunks", "A node catches up after downtime"),
            scene!("36_a_log_is_trimmed", "The log is trimmed"),
            scene!("37_stranded", "Too far behind to catch up from the log"),
        ],
    },
    Chapter {
        title: "Membership changes",
        scenes: &[
            scene!("43_members_join", "A node joins"),
            scene!("44_the_leader_is_removed", "The leader is removed"),
            scene!(
                "45_closed_and_the_leader_dies",
                "The leader crashes during a membership change"
            ),
            scene!("46_a_member_that_was_away", "A node misses a membership change"),
            scene!(
                "47_only_a_decided_change_counts",
                "Two membership changes compete for one slot"
            ),
            scene!(
                "48_no_promise_without_the_past",
                "A member catches up before it promises a ballot"
            ),
            scene!(
                "49_nothing_behind_a_change",
                "A pending membership change blocks new proposals"
            ),
            scene!(
                "50_the_only_one_who_knows",
                "Only the removed member knows that it was removed"
            ),
            scene!(
                "51_the_second_member_wakes_the_first",
                "A one-node cluster crashes while adding a second member"
            ),
        ],
    },
    Chapter {
        title: "Slots left empty on purpose",
        scenes: &[
            scene!("23_a_deliberate_hole", "How an empty slot is filled"),
            scene!("29_the_first_view_leaves_a_slot_out", "The first leader skips slot 0"),
            scene!("30_slots_left_out_side_by_side", "Three empty slots"),
            scene!("31_a_slot_left_out_at_the_end", "A skipped slot at the end of the log"),
            scene!("32_the_primary_dies_behind_a_hole", "The leader crashes and leaves a gap"),
            scene!(
                "33_a_run_goes_missing_above_a_hole",
                "A message is lost while the log has a gap"
            ),
            scene!("34_a_window_behind_a_hole", "A gap in the log eventually blocks new proposals"),
            scene!("35_a_leader_heals_too_late", "Another leader has already filled the gap"),
        ],
    },
];

/// Runs all scenes, and returns what happens in them as JSON, one object a line. A line with a
/// title begins each chapter and each scene.
///
/// # Errors
///
/// Fails if a script is invalid, which a test rules out.
pub fn lines() -> io::Result<String> {
    let mut lines = String::new();
    for chapter in BOOK {
        lines += &format!("{}\n", json!({ "chapter": chapter.title }));
        for scene in chapter.scenes {
            lines += &Script::default().lines(scene.name, scene.title, scene.script)?;
        }
    }
    Ok(lines)
}
