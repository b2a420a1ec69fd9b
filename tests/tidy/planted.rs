//! A planted violation for every rule, and next to it similar code that is allowed.

use crate::rules::{File, RULES, Violation, markup};

fn complaints(rule: &str, name: &str, source: &str) -> Vec<Violation> {
    let (_, check) = RULES.iter().find(|(known, _)| *known == rule).expect("a known rule");
    check(&File::new(name, source))
}

#[track_caller]
fn breaks(rule: &str, name: &str, source: &str) {
    assert!(!complaints(rule, name, source).is_empty(), "{rule} lets this pass: {source}");
}

#[track_caller]
fn keeps(rule: &str, name: &str, source: &str) {
    assert_eq!(complaints(rule, name, source), [], "{rule} trips over this: {source}");
}

#[test]
fn imports_go_downwards() {
    breaks("layers", "paxos/leader.rs", "use crate::storage::wal::Store;");
    breaks("layers", "paxos/leader.rs", "use super::super::storage;");
    breaks("layers", "wire/codec.rs", "use crate::{paxos::Slot, rsm};");
    breaks("layers", "wire/codec.rs", "fn f() -> crate::rsm::Archive { x }");
    breaks("layers", "node/mod.rs", "#[cfg(test)] mod tests { use super::super::server; }");
    breaks("layers", "rsm/mod.rs", "use crate as root;");
    breaks("layers", "rsm/mod.rs", "use crate::*;");
    breaks("layers", "rsm/mod.rs", "#[path = \"../wal/log.rs\"] mod log;");
    breaks("layers", "novel/mod.rs", "");
    breaks("layers", "server/mod.rs", "use crate::services::chat;");
    breaks("layers", "storage/disk/sync.rs", "use crate::storage::wal::Store;");
    breaks("layers", "storage/wal/store.rs", "use super::super::archive;");
    breaks("layers", "services/lock/machine/mod.rs", "use crate::node::Node;");
    breaks("layers", "services/lock/machine/mod.rs", "use super::client::LockClient;");
    breaks("layers", "node/mod.rs", "use crate::wal::Store;");
    breaks("layers", "node/mod.rs", "use crate::internals::Replica;");
    keeps("layers", "storage/wal/store.rs", "use crate::storage::disk;");
    keeps("layers", "services/lock/client/mod.rs", "use crate::{client, services::lock::Ask};");
    breaks("layers", "client/session.rs", "use crate::sim::Weather;");
    keeps("layers", "node/mod.rs", "use crate::{paxos::{Slot, Wal}, storage::wal, rsm};");
    keeps("layers", "paxos/leader.rs", "use super::ballot; // not crate::wal\n");
    keeps("layers", "paxos/mod.rs", "//! ```\n//! use crate::wal;\n//! ```\npub(crate) mod x;");
    keeps("layers", "main.rs", "use crate::x; fn main() { indelible::cli::main() }");
}

#[test]
fn crates_have_one_home() {
    breaks("owners", "node/mod.rs", "use sled::Db;");
    breaks("owners", "node/mod.rs", "fn f(db: ::std::x, y: sled::Db) {}");
    breaks("owners", "wire/frame.rs", "bincode::serialize(&x)");
    keeps("owners", "storage/wal/log.rs", "use sled::Db;");
    keeps("owners", "wire/codec.rs", "use bincode::Options;");
    keeps("owners", "node/mod.rs", "/// As sled::Db does.\nuse crate::wal::sled::Log; x(\"sled\")");
}

#[test]
fn unsafe_has_one_home() {
    breaks("unsafe", "storage/wal/log.rs", "unsafe { x() }");
    breaks("unsafe", "storage/disk/sync.rs", "unsafe { x() }");
    breaks("unsafe", "storage/wal/mod.rs", "#![allow(unsafe_code)]");
    keeps("unsafe", "storage/disk/hook.rs", "unsafe { x() }");
    keeps("unsafe", "storage/disk/mod.rs", "#[allow(unsafe_code)] mod hook;");
    keeps("unsafe", "lib.rs", "#![deny(unsafe_code)] // unsafe\n");
}

#[test]
fn only_methods_are_hidden() {
    breaks("hidden", "rsm/mod.rs", "#[doc(hidden)]\npub mod executor;");
    keeps("hidden", "lib.rs", "#[doc(hidden)]\npub mod internals;");
    keeps(
        "hidden",
        "cluster.rs",
        "impl Cluster {\n    #[doc(hidden)]\n    pub fn identity() {}\n}",
    );
}

#[test]
fn only_disk_syncs() {
    breaks("syncs", "storage/wal/log.rs", "file.sync_data()?;");
    breaks("syncs", "rsm/archive.rs", "File::sync_all(&file)");
    breaks("syncs", "storage/wal/log.rs", "use rustix::fs::fdatasync;");
    keeps("syncs", "storage/wal/log.rs", "disk::sync_data(&file)?; // not file.sync_data()\n");
    keeps("syncs", "storage/disk/sync.rs", "file.sync_data()?;");
}

#[test]
fn no_clock_below_the_server() {
    breaks("clocks", "node/mod.rs", "use std::time::Instant;");
    breaks("clocks", "services/chat.rs", "std::time::SystemTime::now()");
    keeps("clocks", "node/mod.rs", "use std::time::Duration; // no Instant\n");
    keeps("clocks", "server/mod.rs", "use std::time::Instant;");
}

#[test]
fn the_core_touches_nothing() {
    breaks("pure", "paxos/leader.rs", "use std::fs;");
    breaks("pure", "paxos/leader.rs", "use std::{fs, net};");
    breaks("pure", "services/chat.rs", "async fn f() {}");
    breaks("pure", "sim/world.rs", "tokio::spawn(x)");
    breaks("pure", "services/poll/machine/mod.rs", "async fn f() {}");
    keeps("pure", "services/poll/client/mod.rs", "async fn f() {}");
    keeps("pure", "paxos/leader.rs", "use std::collections::BTreeMap; // std::fs\n");
    keeps("pure", "server/mod.rs", "use std::fs;");
}

#[test]
fn a_node_and_its_executor_touch_nothing() {
    for name in ["node/mod.rs", "rsm/executor.rs"] {
        breaks("pure", name, "std::fs::write(path, bytes)");
        breaks("pure", name, "std::thread::spawn(job)");
        breaks("pure", name, "tokio::spawn(job)");
        breaks("pure", name, "use std::io; io::stderr().write_all(bytes)");
        breaks("pure", name, "if folder.join(name).exists() {}");
        keeps("pure", name, "use std::io::{self, Write}; fn f() -> io::Result<()> {}");
    }
    breaks("pure", "services/chat.rs", "use std::io::Read;");
    breaks("pure", "node/mod.rs", "use crate::storage::wal::{MemoryWal, Store};");
    breaks("pure", "node/mod.rs", "use crate::storage;");
    breaks("pure", "node/mod.rs", "crate::net::dns::lookup(name)");
    breaks("pure", "node/free_space.rs", "Space::of(folder)");
    keeps("pure", "node/mod.rs", "use crate::storage::{disk::space::Space, wal::MemoryWal};");
}

#[test]
fn an_exception_covers_only_its_file_and_its_names() {
    keeps("pure", "rsm/check.rs", "std::thread::sleep(PAUSE);");
    breaks("pure", "rsm/check.rs", "use std::fs;");
    breaks("pure", "rsm/check/upgrade.rs", "std::thread::sleep(PAUSE);");
    keeps("pure", "node/storage.rs", "use crate::storage::wal::Store;");
    breaks("pure", "node/storage.rs", "use crate::net::dns;");
}

#[test]
fn no_order_by_chance() {
    breaks("hash", "node/clients.rs", "use std::collections::HashMap;");
    breaks("hash", "rsm/sessions.rs", "use std::collections::HashMap;");
    breaks("hash", "paxos/learner.rs", "let x: HashSet<Slot>;");
    keeps("hash", "paxos/learner.rs", "//! No HashMap.\nlet x: BTreeSet<Slot>;");
    keeps("hash", "server/mod.rs", "use std::collections::HashMap;");
}

#[test]
fn a_moved_file_logs_under_its_released_target() {
    let file = |call: &str| format!("const LOG_TARGET: &str = \"indelible::wal\"; {call}");
    breaks("log target", "storage/wal/mod.rs", &file("tracing::warn!(slot, \"torn\");"));
    keeps("log target", "storage/wal/mod.rs", &file("tracing::warn!(target: LOG_TARGET, slot);"));
    keeps("log target", "client/mod.rs", "tracing::warn!(slot);");
}

#[test]
fn nothing_is_left_unfinished() {
    breaks("unfinished", "node/mod.rs", "todo!()");
    breaks("unfinished", "node/mod.rs", "unimplemented!(\"later\")");
    breaks("unfinished", "node/mod.rs", "dbg!(x)");
    keeps("unfinished", "node/mod.rs", "let todo = 1; // todo!()\n");
}

#[test]
fn files_begin_with_what_they_are() {
    breaks("shape", "node/mod.rs", "use x;\n");
    keeps("shape", "node/mod.rs", "//! A node.\n");
}

#[test]
fn lines_are_not_wide() {
    breaks("shape", "node/mod.rs", &format!("//! {}\n", "x".repeat(97)));
    keeps("shape", "node/mod.rs", &format!("//! {}\n", "x".repeat(96)));
}

#[test]
fn the_web_page_builds_no_markup() {
    assert_eq!(markup("cell.textContent = name;"), []);
    for line in ["cell.innerHTML = name;", "cell.insertAdjacentHTML(place, name);", "eval(name);"] {
        assert_ne!(markup(line), [], "{line}");
    }
}
