//! The people in the room.
//!
//! A poll service lists the names that have joined through any gateway, up to its limit. Beyond
//! that limit, and without a poll service, the names of this gateway's tabs count too. Browsers
//! without a name count only at their own gateway.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use tokio::sync::{Notify, watch};
use tokio::time::sleep;

use super::cached::Cached;
use super::frames::People;
use super::person::Person;
use super::text::shown;
use crate::services::poll::messages::NAMES_MAX;

const SHOWN_MAX: usize = 30;

/// The minimum time between two lists, so that an arriving class does not cause one per tab.
const PUBLISH_INTERVAL: Duration = Duration::from_millis(200);

/// The user of a tab.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum User {
    Named(String),
    /// The hash of a browser that has no name.
    Reader([u8; 32]),
}

#[derive(Debug, Default)]
struct Users {
    /// The number of open tabs of each user at this gateway.
    tabs: BTreeMap<User, usize>,
    /// The names in the poll service; `None` until it has answered, or if there is none.
    joined: Option<BTreeSet<String>>,
}

impl Users {
    fn people(&self) -> People {
        let mut names = BTreeSet::from_iter(self.tabs.keys().filter_map(|user| match user {
            User::Named(name) => Some(name),
            User::Reader(_) => None,
        }));
        let (readers, mut partial) = (self.tabs.len() - names.len(), false);
        if let Some(joined) = &self.joined {
            if joined.len() < NAMES_MAX {
                names.clear();
            } else {
                partial = joined.iter().any(|name| !names.contains(name));
            }
            names.extend(joined);
        }
        let count = names.len();
        let names = names.into_iter().take(SHOWN_MAX).cloned().collect();
        People { count, names, readers, partial }
    }
}

#[derive(Debug, Default)]
pub(super) struct Presence {
    users: Mutex<Users>,
    changed: Notify,
}

/// Counts a tab until dropped.
struct TabGuard<'a>(&'a Presence, User);

impl Presence {
    fn users(&self) -> MutexGuard<'_, Users> {
        self.users.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub(super) fn set_joined(&self, names: impl Iterator<Item = String>) {
        self.users().joined = Some(names.collect());
        self.changed.notify_one();
    }

    /// Counts a tab under the current name of its person, until the future is dropped.
    pub(super) async fn count_tab(&self, mut person: watch::Receiver<Person>) {
        // During an outage, a returning user's name stays unchecked, and is still listed as joined.
        if person.wait_for(|person| !person.awaits_name).await.is_err() {
            return;
        }
        loop {
            let user = match &*person.borrow_and_update() {
                Person { name: Some(name), .. } => User::Named(shown(name.as_bytes())),
                Person { browser, .. } => User::Reader(*browser),
            };
            *self.users().tabs.entry(user.clone()).or_default() += 1;
            self.changed.notify_one();
            let _guard = TabGuard(self, user);
            if person.changed().await.is_err() {
                return;
            }
        }
    }

    /// Shows each change of the people to all pages.
    pub(super) async fn publish(self: Arc<Presence>, to: watch::Sender<Cached<People>>) {
        loop {
            self.changed.notified().await;
            let people = self.users().people();
            to.send_if_modified(|shown| shown.set(people));
            sleep(PUBLISH_INTERVAL).await;
        }
    }
}

impl Drop for TabGuard<'_> {
    fn drop(&mut self) {
        let TabGuard(presence, user) = self;
        let tabs = &mut presence.users().tabs;
        match tabs.get_mut(user) {
            Some(count) if *count > 1 => *count -= 1,
            _ => _ = tabs.remove(user),
        }
        presence.changed.notify_one();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Fails if the count stops at the limit of the poll service, counts a name twice, omits
    /// readers, or claims to be complete while another gateway may have more people.
    #[test]
    fn online_count_includes_each_user_once() {
        let names = |range: std::ops::Range<usize>| range.map(|number| format!("s{number}"));
        let tabs = names(0..300).map(User::Named).chain([User::Reader([1; 32])]);
        let mut users = Users { tabs: tabs.map(|user| (user, 2)).collect(), joined: None };
        for (joined, expected) in [
            (None, (300, 1, false)),
            (Some(0..NAMES_MAX), (300, 1, false)),
            (Some(100..100 + NAMES_MAX), (100 + NAMES_MAX, 1, true)),
        ] {
            users.joined = joined.map(|range| names(range).collect());
            let People { count, readers, partial, .. } = users.people();
            assert_eq!((count, readers, partial), expected);
        }
    }
}
