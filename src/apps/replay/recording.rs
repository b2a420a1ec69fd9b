//! The newest part of a long run and its key events, as lines for the page.

use std::collections::VecDeque;

use serde::Serialize;

use super::moment::{Moment, What};

/// A part begins with a frame and has at least this number of steps.
const PART_STEPS: u64 = 200;

/// The number of steps that a recording keeps at least, by default.
const DEFAULT_STEPS: u64 = 800;

/// The number of steps after a key event that stay with it. They show the event's consequences.
const AFTERMATH_STEPS: u64 = 50;

/// Keeps the newest moments of a run, and the older ones around its key events.
#[derive(Debug)]
pub struct Recording {
    parts: VecDeque<Part>,
    /// The number of newest parts that stay, whether or not they have a key event.
    newest_parts: usize,
}

#[derive(Debug)]
struct Part {
    /// The first and the last step, and the number of steps. Some numbers may be missing.
    t: u64,
    last: u64,
    steps: u64,
    lines: String,
    /// Whether the part is a single step that stands for omitted ones.
    is_gap: bool,
}

/// A change of a recording, by which a page keeps its own copy up to date.
#[derive(Debug, Serialize)]
pub struct Update {
    /// The new moments as JSON, one object a line.
    more: String,
    omitted: Vec<Omission>,
}

/// The steps from `first` to `last` are replaced by these lines, which may be none.
#[derive(Debug, Serialize)]
struct Omission {
    first: u64,
    last: u64,
    lines: String,
}

impl Default for Recording {
    fn default() -> Recording {
        Recording::keeping(DEFAULT_STEPS)
    }
}

impl Recording {
    /// Creates a recording that keeps at least this number of steps.
    pub(super) fn keeping(steps: u64) -> Recording {
        // The newest part may have only just begun.
        Recording { parts: VecDeque::new(), newest_parts: (steps / PART_STEPS) as usize + 1 }
    }

    /// Adds moments, and drops the old ones that are not near one of the `key_steps`.
    pub fn add(&mut self, moments: &[Moment], key_steps: &[u64]) -> Update {
        let mut more = String::new();
        for moment in moments {
            let line = line(moment);
            more += &line;
            let is_full = self.parts.back().is_none_or(|part| part.steps >= PART_STEPS);
            if is_full && matches!(moment.what, What::Frame(_)) {
                self.parts.push_back(Part {
                    t: moment.t,
                    last: u64::MAX,
                    steps: 0,
                    lines: String::new(),
                    is_gap: false,
                });
            }
            if let Some(part) = self.parts.back_mut() {
                part.lines += &line;
                part.steps += u64::from(part.last != moment.t);
                part.last = moment.t;
            }
        }
        Update { more, omitted: self.omit_routine(key_steps) }
    }

    /// Drops the old parts without a key event. A gap marks their place after each remaining part.
    fn omit_routine(&mut self, key_steps: &[u64]) -> Vec<Omission> {
        let mut omitted = Vec::new();
        let mut at = 0;
        while at + self.newest_parts < self.parts.len() {
            let needs_gap = at > 0 && !self.parts[at - 1].is_gap;
            let part = &mut self.parts[at];
            let is_kept = if part.is_gap { needs_gap } else { part.shows_any(key_steps) };
            if is_kept {
                at += 1;
                continue;
            }
            let mut omission = Omission { first: part.t, last: part.last, lines: String::new() };
            if needs_gap {
                part.become_gap();
                omission.lines.clone_from(&part.lines);
            } else {
                self.parts.remove(at);
            }
            omitted.push(omission);
        }
        omitted
    }

    /// Returns the number of the oldest retained step, or 0 if there is none.
    #[must_use]
    pub fn first(&self) -> u64 {
        self.parts.front().map_or(0, |part| part.t)
    }

    /// Returns all retained moments as JSON lines.
    #[must_use]
    pub fn lines(&self) -> String {
        self.parts.iter().map(|part| part.lines.as_str()).collect()
    }
}

impl Part {
    /// Whether the part shows one of these key events, or its consequences.
    fn shows_any(&self, key_steps: &[u64]) -> bool {
        key_steps.iter().any(|key| *key <= self.last && self.t <= key + AFTERMATH_STEPS)
    }

    /// Drops all moments but the first, which is the frame.
    fn become_gap(&mut self) {
        self.lines.truncate(self.lines.find('\n').map_or(0, |end| end + 1));
        let sentence = "Steps without a key event are omitted here.".to_owned();
        for what in [What::Brief {}, What::Sentence(sentence)] {
            self.lines += &line(&Moment { t: self.t, n: None, what });
        }
        self.last = self.t;
        self.is_gap = true;
    }
}

fn line(moment: &Moment) -> String {
    serde_json::to_string(moment).unwrap_or_default() + "\n"
}

#[cfg(test)]
mod tests {
    use super::*;

    fn frame(t: u64) -> Moment {
        Moment { t, n: None, what: What::Frame(Vec::new()) }
    }

    fn brief(t: u64) -> Moment {
        Moment { t, n: None, what: What::Brief {} }
    }

    fn add_steps(recording: &mut Recording, steps: std::ops::Range<u64>, key_steps: &[u64]) {
        for t in steps {
            recording.add(&[if t % 100 == 0 { frame(t) } else { brief(t) }], key_steps);
        }
    }

    /// Fails if a long run is never trimmed, if the recording does not begin with a frame, or if
    /// summary steps evict the other steps.
    #[test]
    fn trimming_a_recording_keeps_the_newest_steps() {
        let mut recording = Recording::default();
        add_steps(&mut recording, 0..10_000, &[]);
        assert_eq!(recording.first(), 9_000);
        // Each of these steps summarizes many others.
        for t in (10_000..20_000).step_by(500) {
            recording.add(&[frame(t), brief(t)], &[]);
        }
        assert_eq!(recording.first(), 9_200);
        assert!(recording.lines().starts_with(r#"{"t":9200,"frame":[]}"#));
    }

    /// Fails if routine steps evict a key event or its consequences, if a gap is unmarked or marked
    /// twice, or if the steps of an event stay after it has left the list.
    #[test]
    fn key_events_outlast_routine_steps() {
        let old_parts = |recording: &Recording| -> Vec<(u64, bool)> {
            let old = recording.parts.iter().rev().skip(recording.newest_parts).rev();
            old.map(|part| (part.t, part.is_gap)).collect()
        };
        let mut recording = Recording::default();
        add_steps(&mut recording, 0..5_000, &[390, 2_010]);
        let kept = [(200, false), (400, false), (600, true), (2_000, false), (2_200, true)];
        assert_eq!(old_parts(&recording), kept);
        assert_eq!(recording.lines().matches("are omitted here").count(), 2);
        add_steps(&mut recording, 5_000..5_001, &[2_010]);
        assert_eq!(old_parts(&recording), kept[3..]);
    }
}
