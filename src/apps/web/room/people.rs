//! The list of people in the room. With a poll service, it lists the names joined there through any
//! gateway. Otherwise it lists the users with an open tab at this gateway.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, PoisonError};

use tokio::sync::watch;

use super::board::Board;
use super::frames::People;

/// The maximum number of names that pages show.
const SHOWN_MAX: usize = 30;

/// The names of the open tabs, with the number of tabs of each.
#[derive(Debug)]
pub(super) struct Here {
    tabs: Mutex<BTreeMap<String, usize>>,
    publish: Arc<watch::Sender<Board<People>>>,
}

/// Keeps a tab's name in the list of people until dropped.
#[derive(Debug)]
pub(super) struct Place {
    here: Arc<Here>,
    name: String,
}

impl Here {
    pub(super) fn new(publish: Arc<watch::Sender<Board<People>>>) -> Arc<Here> {
        Arc::new(Here { tabs: Mutex::default(), publish })
    }

    /// Adds a tab.
    pub(super) fn enter(self: &Arc<Here>, name: &str) -> Place {
        self.change(|tabs| *tabs.entry(name.to_owned()).or_default() += 1);
        Place { here: Arc::clone(self), name: name.to_owned() }
    }

    fn change(&self, change: impl FnOnce(&mut BTreeMap<String, usize>)) {
        let mut tabs = self.tabs.lock().unwrap_or_else(PoisonError::into_inner);
        change(&mut tabs);
        publish(&self.publish, tabs.keys().cloned());
    }
}

impl Drop for Place {
    fn drop(&mut self) {
        self.here.change(|tabs| {
            if let Some(count) = tabs.get_mut(&self.name) {
                *count -= 1;
            }
            tabs.retain(|_, count| *count > 0);
        });
    }
}

/// Shows these names to all pages, if they have changed.
pub(super) fn publish(
    to: &watch::Sender<Board<People>>,
    names: impl ExactSizeIterator<Item = String>,
) {
    let count = names.len();
    let people = People { count, names: names.take(SHOWN_MAX).collect() };
    to.send_if_modified(|shown| shown.set(people));
}
