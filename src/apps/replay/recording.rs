//! The newest part of a long run, as lines for the page.

use std::collections::VecDeque;

use super::moment::{Moment, What};

/// A part begins with a frame and has at least this number of steps.
const PART_STEPS: u64 = 200;

/// The number of steps that a recording keeps at least, by default.
const DEFAULT_STEPS: u64 = 800;

/// Keeps the newest moments of a run.
#[derive(Debug)]
pub struct Recording {
    parts: VecDeque<Part>,
    /// The maximum number of parts. A new part evicts the oldest.
    parts_max: usize,
}

#[derive(Debug)]
struct Part {
    /// The first and the last step, and the number of steps. Some numbers may be missing.
    t: u64,
    last: u64,
    steps: u64,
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
        Recording { parts: VecDeque::new(), parts_max: (steps / PART_STEPS) as usize + 1 }
    }

    /// Adds moments, and returns them as JSON, one object a line.
    pub fn add(&mut self, moments: &[Moment]) -> String {
        let mut added = String::new();
        for moment in moments {
            let line = serde_json::to_string(moment).unwrap_or_default() + "\n";
            added += &line;
            let is_full = self.parts.back().is_none_or(|part| part.steps >= PART_STEPS);
            if is_full && matches!(moment.what, What::Frame(_)) {
                self.parts.push_back(Part {
                    t: moment.t,
                    last: u64::MAX,
                    steps: 0,
                    lines: String::new(),
                });
            }
            if self.parts.len() > self.parts_max {
                self.parts.pop_front();
            }
            if let Some(part) = self.parts.back_mut() {
                part.lines += &line;
                part.steps += u64::from(part.last != moment.t);
                part.last = moment.t;
            }
        }
        added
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

#[cfg(test)]
mod tests {
    use super::*;

    /// Fails if a long run is never trimmed, if the recording does not begin with a frame, or if
    /// summary steps evict the other steps.
    #[test]
    fn trimming_a_recording_keeps_the_newest_steps() {
        let frame = |t| Moment { t, n: None, what: What::Frame(Vec::new()) };
        let brief = |t| Moment { t, n: None, what: What::Brief {} };
        let mut recording = Recording::default();
        for t in 0..10_000 {
            recording.add(&[if t % 100 == 0 { frame(t) } else { brief(t) }]);
        }
        assert_eq!(recording.first(), 9_000);
        // Each of these steps summarizes many others.
        for t in (10_000..20_000).step_by(500) {
            recording.add(&[frame(t), brief(t)]);
        }
        assert_eq!(recording.first(), 9_200);
        assert!(recording.lines().starts_with(r#"{"t":9200,"frame":[]}"#));
    }
}
