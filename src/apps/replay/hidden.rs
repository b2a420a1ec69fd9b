//! Finds the messages and polls that were hidden during a run, so that the page can omit them.
//!
//! A trace holds commands, but not their results. It does not show which poll has an ID, or which
//! names belong to one person. In doubt, the page therefore omits more than the room has hidden.

use std::collections::BTreeSet;

use super::trace_file::{Event, TraceFile};
use super::traces::Error;
use crate::node::trace::annotation::{Details, Moderation, Value};
use crate::paxos::Slot;

/// The text that replaces a hidden one.
const BLANK: &str = "(hidden)";

/// The hidden texts. A retry puts a text into several slots, so a slot does not identify it.
#[derive(Default)]
pub(super) struct HiddenTexts(BTreeSet<String>);

/// The commands of a run that can be hidden, and those that hide them.
#[derive(Default)]
struct Commands {
    messages: BTreeSet<(Slot, String)>,
    polls: BTreeSet<(Slot, String)>,
    hidden_slots: BTreeSet<Slot>,
    messages_hidden_below: Slot,
    polls_hidden_below: Slot,
}

impl HiddenTexts {
    /// Reads the traces that have texts. Returns all traces, positioned at their first event.
    pub(super) fn find(traces: Vec<TraceFile>) -> Result<(HiddenTexts, Vec<TraceFile>), Error> {
        let mut commands = Commands::default();
        let mut rewound = Vec::new();
        for mut trace in traces {
            // A trace without texts may be a pipe, which can be read only once.
            if values(trace.next.as_ref()).is_none() {
                rewound.push(trace);
                continue;
            }
            while let Some(event) = trace.next.take() {
                values(Some(&event)).into_iter().flatten().for_each(|value| commands.add(value));
                trace.advance()?;
            }
            rewound.extend(trace.rewind()?);
        }
        Ok((commands.hidden_texts(), rewound))
    }

    pub(super) fn blank(&self, details: &mut Details) {
        for value in details.values.iter_mut().flatten() {
            if self.0.contains(&value.text) {
                BLANK.clone_into(&mut value.text);
            }
        }
    }
}

fn values(event: Option<&Event>) -> Option<&[Value]> {
    match event? {
        Event::Line(_, details) => details.as_ref()?.values.as_deref(),
        Event::Annotation(_) => None,
    }
}

impl Commands {
    fn add(&mut self, value: &Value) {
        let slot = value.slot;
        match value.moderation {
            None => {}
            Some(Moderation::Message) => {
                self.messages.insert((slot, value.text.clone()));
            }
            Some(Moderation::Poll) => {
                self.polls.insert((slot, value.text.clone()));
            }
            Some(Moderation::HidesMessage(hidden)) => {
                self.hidden_slots.insert(hidden);
            }
            Some(Moderation::HidesPoll) => {
                self.polls_hidden_below = self.polls_hidden_below.max(slot);
            }
            Some(Moderation::HidesPerson) => {
                self.messages_hidden_below = self.messages_hidden_below.max(slot);
                self.polls_hidden_below = self.polls_hidden_below.max(slot);
            }
        }
    }

    fn hidden_texts(self) -> HiddenTexts {
        let messages = self.messages.into_iter().filter(|(slot, _)| {
            *slot < self.messages_hidden_below || self.hidden_slots.contains(slot)
        });
        let polls = self.polls.into_iter().filter(|(slot, _)| *slot < self.polls_hidden_below);
        HiddenTexts(messages.chain(polls).map(|(_, text)| text).collect())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Fails if a hidden text stays, also in the slot of a retry, or if a later text is blanked.
    #[test]
    fn each_kind_of_hiding_blanks_its_texts() {
        let cases = [
            (Moderation::HidesMessage(Slot(0)), [BLANK, BLANK, "b", "poll", "hide", "c"]),
            (Moderation::HidesPoll, ["a", "a", "b", BLANK, "hide", "c"]),
            (Moderation::HidesPerson, [BLANK, BLANK, BLANK, BLANK, "hide", "c"]),
        ];
        for (hiding, expected) in cases {
            let log = [
                ("a", Moderation::Message),
                ("a", Moderation::Message),
                ("b", Moderation::Message),
                ("poll", Moderation::Poll),
                ("hide", hiding),
                ("c", Moderation::Message),
            ];
            let mut commands = Commands::default();
            let mut values = Vec::new();
            for (slot, (text, moderation)) in (0..).map(Slot).zip(log) {
                let text = text.to_owned();
                let moderation = Some(moderation);
                let value = Value { slot, ballot: None, text, moderation, request: None };
                commands.add(&value);
                values.push(value);
            }
            let mut details = Details { values: Some(values), ..Details::default() };
            commands.hidden_texts().blank(&mut details);
            let texts: Vec<_> = details.values.iter().flatten().map(|it| &it.text).collect();
            assert_eq!(texts, expected, "{hiding:?}");
        }
    }
}
