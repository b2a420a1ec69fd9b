//! The list of people in the room. With a poll service, it lists the names joined there through any
//! gateway. Otherwise it lists the users with an open tab at this gateway.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, PoisonError};

use tokio::sync::watch;

use super::cached::Cached;
use super::frames::People;

const SHOWN_MAX: usize = 30;

/// The names of the open tabs, with the number of tabs of each.
#[derive(Debug)]
pub(super) struct Presence {
    tabs: Mutex<BTreeMap<String, usize>>,
    publish: Arc<watch::Sender<Cached<People>>>,
}

/// Keeps a tab's name in the list of people until dropped.
#[derive(Debug)]
pub(super) struct PresenceGuard {
    presence: Arc<Presence>,
    name: String,
}

impl Presence {
    pub(super) fn new(publish: Arc<watch::Sender<Cached<People>>>) -> Arc<Presence> {
        Arc::new(Presence { tabs: Mutex::default(), publish })
    }

    pub(super) fn enter(self: &Arc<Presence>, name: &str) -> PresenceGuard {
        self.change(|tabs| *tabs.entry(name.to_owned()).or_default() += 1);
        PresenceGuard { presence: Arc::clone(self), name: name.to_owned() }
    }

    fn change(&self, change: impl FnOnce(&mut BTreeMap<String, usize>)) {
        let mut tabs = self.tabs.lock().unwrap_or_else(PoisonError::into_inner);
        change(&mut tabs);
        publish(&self.publish, tabs.keys().cloned());
    }
}

impl Drop for PresenceGuard {
    fn drop(&mut self) {
        self.presence.change(|tabs| {
            if let Some(count) = tabs.get_mut(&self.name) {
                *count -= 1;
            }
            tabs.retain(|_, count| *count > 0);
        });
    }
}

/// Shows these names to all pages, if they have changed.
pub(super) fn publish(
    to: &watch::Sender<Cached<People>>,
    names: impl ExactSizeIterator<Item = String>,
) {
    let count = names.len();
    let people = People { count, names: names.take(SHOWN_MAX).collect() };
    to.send_if_modified(|shown| shown.set(people));
}
