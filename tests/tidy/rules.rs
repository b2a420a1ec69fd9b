//! The rules. Each rule takes a file, and returns its violations with their lines.
//!
//! A rule that can never fail protects nothing, so `planted.rs` has a violation of each rule.

use crate::lexer::{Token, tokens};
use crate::paths::paths;

/// A source file under `src`.
pub(crate) struct File {
    /// The path of the file from `src`, with slashes.
    pub(crate) name: String,
    /// The complete text of the file.
    pub(crate) source: String,
    tokens: Vec<Token>,
}

/// A violation of a rule, with its place.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct Violation {
    pub(crate) line: usize,
    pub(crate) why: String,
}

/// A rule with its name.
pub(crate) type Rule = (&'static str, fn(&File) -> Vec<Violation>);

pub(crate) const RULES: [Rule; 11] = [
    ("layers", layers),
    ("owners", owners),
    ("unsafe", unsafe_code),
    ("syncs", syncs),
    ("clocks", clocks),
    ("pure", pure),
    ("hash", hash_order),
    ("log target", log_target),
    ("unfinished", unfinished),
    ("shape", shape),
    ("hidden", hidden),
];

/// The layer of each top module, and of the modules within those that have layers of their own. A
/// module may import its siblings only if they have a lower number.
const LAYERS: [(&str, u8); 36] = [
    ("paxos", 0),
    ("stand_in", 0),
    ("text", 0),
    ("threads", 0),
    ("cluster", 1),
    ("rsm", 1),
    ("wire", 1),
    ("net", 2),
    ("net/dns", 0),
    ("net/limits", 0),
    ("net/http", 1),
    ("net/tls", 1),
    ("storage", 2),
    ("storage/disk", 0),
    ("storage/archive", 1),
    ("storage/wal", 1),
    ("client", 3),
    ("node", 3),
    ("server", 4),
    ("services", 4),
    ("tools", 5),
    ("tools/audit", 0),
    ("tools/local", 0),
    ("tools/verify", 0),
    ("tools/certs", 0),
    ("tools/cluster_file", 0),
    ("tools/backup", 1),
    ("tools/load", 1),
    ("sim", 6),
    ("apps", 7),
    ("apps/master", 0),
    ("apps/replay", 0),
    ("apps/web", 1),
    ("apps/api", 2),
    ("apps/demo", 2),
    ("cli", 8),
];

/// The parts of services that run outside the replicas, and so may use sockets, files and clocks.
const SERVICE_CLIENTS: [&str; 5] = [
    "services/all/client",
    "services/all/kv",
    "services/lock/client",
    "services/poll/client",
    "services/poll/supervisor",
];

/// The files of `node` and `rsm` that use the system, each with the names that it needs for that.
const SYSTEM_USERS: [(&str, &[&str]); 3] = [
    // Opens a store before its node exists. The simulator brings its own disks.
    ("node/storage.rs", &["storage", "of", "fs", "tempfile", "exists"]),
    // Reads the stored snapshots in `tests/fixtures`.
    ("node/versions/snapshot_tests.rs", &["fs"]),
    // A test for service authors, which sleeps to expose a machine that reads a clock.
    ("rsm/check.rs", &["thread"]),
];

/// The parts of `storage` that never reach a disk, and that a node may therefore import.
const DISKLESS_STORAGE: [&str; 4] =
    ["storage/archive/sim", "storage/disk/space/Space", "storage/wal/MemoryWal", "storage/wal/sim"];

/// The highest layer that the state machine of a service may import.
const MACHINE_LAYER: u8 = 1;

const COLUMNS_MAX: usize = 100;

impl File {
    /// Creates a file from its source, and splits the source into tokens.
    pub(crate) fn new(name: &str, source: &str) -> File {
        File { name: name.to_owned(), source: source.to_owned(), tokens: tokens(source) }
    }

    /// Returns the path of the module from the root: `paxos::leader` for `paxos/leader.rs`.
    fn module(&self) -> Vec<&str> {
        let path = self.name.trim_end_matches(".rs").trim_end_matches("/mod");
        if matches!(path, "lib" | "main") { Vec::new() } else { path.split('/').collect() }
    }

    /// Returns whether the file is one of these modules, or below one.
    fn is_in(&self, modules: &[&str]) -> bool {
        is_below(&self.module().join("/"), modules)
    }

    /// Returns whether the file belongs to the replicated part of a service.
    fn is_state_machine(&self) -> bool {
        self.is_in(&["services"]) && !self.is_in(&SERVICE_CLIENTS)
    }

    /// Returns whether the simulator runs the file, so that a seed must decide all that it does.
    fn is_deterministic(&self) -> bool {
        self.is_in(&["paxos", "rsm", "node", "sim"]) || self.is_state_machine()
    }

    /// Returns whether [`SYSTEM_USERS`] allows the file this name.
    fn may_use(&self, name: &str) -> bool {
        SYSTEM_USERS.iter().any(|(file, names)| *file == self.name && names.contains(&name))
    }

    fn text(&self, at: usize) -> &str {
        self.tokens.get(at).map_or("", |t| t.text.as_str())
    }

    fn before(&self, at: usize, back: usize) -> &str {
        at.checked_sub(back).map_or("", |i| self.text(i))
    }

    /// Returns a violation for each token that is one of `words` and for which `is_wrong` is true.
    fn forbid(
        &self,
        words: &[&str],
        why: &str,
        is_wrong: impl Fn(usize) -> bool,
    ) -> Vec<Violation> {
        let hit = |i: usize| words.contains(&self.text(i)) && is_wrong(i);
        let at = (0..self.tokens.len()).filter(|&i| hit(i));
        at.map(|i| wrong(self.tokens[i].line, format!("`{}`: {why}", self.text(i)))).collect()
    }
}

fn wrong(line: usize, why: impl Into<String>) -> Violation {
    Violation { line, why: why.into() }
}

fn layer(module: &str) -> Option<u8> {
    LAYERS.iter().find(|(name, _)| *name == module).map(|(_, layer)| *layer)
}

fn is_below(module: &str, parents: &[&str]) -> bool {
    let rest = |parent: &&str| module.strip_prefix(*parent);
    parents.iter().filter_map(rest).any(|rest| rest.is_empty() || rest.starts_with('/'))
}

/// Allows only imports from lower layers. `lib.rs`, `main.rs` and `internals.rs` may import anything.
fn layers(file: &File) -> Vec<Violation> {
    let home = file.module();
    if home.is_empty() || home == ["internals"] || home == ["test_counts"] {
        return Vec::new();
    }
    if layer(home[0]).is_none() {
        return vec![wrong(1, format!("`{}` has no layer", home[0]))];
    }
    let tricks = file.forbid(&["path"], "a module stands where its name says", |i| {
        file.before(i, 1) == "[" && file.before(i, 2) == "#"
    });
    let upward = paths(&home, &file.tokens).into_iter().filter_map(|path| {
        let target: Vec<&str> = path.segments.iter().map(String::as_str).collect();
        let why = || format!("`{}` may not import `crate::{}`", home.join("::"), target.join("::"));
        (!may_import(file, &target)).then(|| wrong(path.line, why()))
    });
    upward.chain(tricks).collect()
}

fn may_import(file: &File, target: &[&str]) -> bool {
    let home = file.module();
    let layer_at = |path: &[&str], depth: usize| layer(&path.get(..depth)?.join("/"));
    match target {
        [] => false,
        ["test_counts", ..] => true,
        [top, ..] if *top != home[0] => layer(top).is_some_and(|below| {
            Some(below) < layer(home[0]) && (below <= MACHINE_LAYER || !file.is_state_machine())
        }),
        _ if file.is_state_machine() => !is_below(&target.join("/"), &SERVICE_CLIENTS),
        _ => match (layer_at(&home, 2), layer_at(target, 2)) {
            (Some(own), Some(other)) => home[1] == target[1] || other < own,
            _ => true,
        },
    }
}

/// Keeps public items from being merely hidden. Only methods may be, because `internals` cannot
/// export a method on its own. The macro in `rsm/forward.rs` needs its helpers to be public.
fn hidden(file: &File) -> Vec<Violation> {
    if file.name == "rsm/forward.rs" {
        return Vec::new();
    }
    let lines: Vec<&str> = file.source.lines().collect();
    let is_exempt = |item: &str| ["pub mod internals;", "pub mod forward;"].contains(&item);
    let hides_an_item = |pair: &[&str]| pair[0] == "#[doc(hidden)]" && !is_exempt(pair[1]);
    let why = "make the item private, and export it from `internals` if a test needs it";
    let found = (1..).zip(lines.windows(2)).filter(|(_, pair)| hides_an_item(pair));
    found.map(|(line, _)| wrong(line, why)).collect()
}

/// Restricts some crates to a single module or file.
fn owners(file: &File) -> Vec<Violation> {
    // `a::sled` and `a.sled` are names within this crate. The crate `sled` begins a path.
    let heads = |i: usize| !matches!(file.before(i, 1), "::" | "." | "mod" | "fn");
    let mut found = Vec::new();
    if !file.is_in(&["storage/wal"]) {
        found.extend(file.forbid(&["sled"], "only `wal` names sled", heads));
    }
    if file.name != "wire/codec.rs" {
        found.extend(file.forbid(&["bincode"], "only `wire/codec.rs` names bincode", heads));
    }
    found
}

fn unsafe_code(file: &File) -> Vec<Violation> {
    let mut found = Vec::new();
    if ["cli/allocator.rs", "tools/local/power/seccomp.rs", "tools/signals.rs"]
        .contains(&&*file.name)
    {
        return found;
    }
    if file.name != "storage/disk/hook.rs" && file.name != "storage/disk/lease.rs" {
        found.extend(file.forbid(&["unsafe"], "only in `disk/{hook,lease}.rs`", |_| true));
    }
    if !file.is_in(&["storage/disk"]) {
        found.extend(file.forbid(&["unsafe_code"], "may be allowed in `disk` only", |i| {
            matches!(file.before(i, 2), "allow" | "expect" | "warn")
        }));
    }
    found
}

/// Outside `disk`, syncs must go through functions of `disk`, called with that prefix.
fn syncs(file: &File) -> Vec<Violation> {
    const CALLS: [&str; 7] = [
        "sync_all",
        "sync_data",
        "fdatasync",
        "fsync",
        "syncfs",
        "sync_file_range",
        "posix_fadvise",
    ];
    if file.is_in(&["storage/disk"]) {
        return Vec::new();
    }
    file.forbid(&CALLS, "only `disk` syncs", |i| {
        file.before(i, 1) != "::" || !matches!(file.before(i, 2), "disk" | "sync")
    })
}

fn clocks(file: &File) -> Vec<Violation> {
    if !file.is_deterministic() {
        return Vec::new();
    }
    file.forbid(&["Instant", "SystemTime", "UNIX_EPOCH"], "time comes as an input here", |_| true)
}

/// Deterministic code must not use IO, threads or async code.
fn pure(file: &File) -> Vec<Violation> {
    if !file.is_deterministic() {
        return Vec::new();
    }
    let forbid = |words: &[&str], is_wrong: &dyn Fn(usize) -> bool| {
        file.forbid(words, "no IO, thread or async here", |i| {
            is_wrong(i) && !file.may_use(file.text(i))
        })
    };
    let is_part_of = |parent, i| file.before(i, 1) == "::" && file.before(i, 2) == parent;
    let others = ["tokio", "async", "await", "rustix", "socket2", "tempfile", "uuid"];
    let path_methods = ["exists", "try_exists", "is_dir", "is_file", "metadata", "read_dir"];
    // Snapshots are streams, so `rsm` and `node` need the traits and the errors of `std::io`.
    let has_streams = file.is_in(&["rsm", "node"]);
    let found = [
        forbid(&["fs", "net", "os", "thread", "process"], &|i| is_part_of("std", i)),
        forbid(&["io"], &|i| is_part_of("std", i) && !has_streams),
        forbid(&["stdin", "stdout", "stderr", "pipe"], &|_| has_streams),
        forbid(&others, &|i| file.before(i, 1) != "::"),
        forbid(&path_methods, &|i| file.before(i, 1) == "." && file.text(i + 1) == "("),
        forbid(&["of"], &|i| is_part_of("Space", i)),
        file.forbid(&["{"], "name what is taken from std here", |i| is_part_of("std", i)),
        io_imports(file),
    ];
    found.into_iter().flatten().collect()
}

/// The layers allow a node to import `storage` and `net`, which would do the IO for it.
fn io_imports(file: &File) -> Vec<Violation> {
    if !file.is_in(&["node"]) {
        return Vec::new();
    }
    let violations = paths(&file.module(), &file.tokens).into_iter().filter_map(|path| {
        let target = path.segments.join("/");
        let does_io =
            is_below(&target, &["storage", "net"]) && !is_below(&target, &DISKLESS_STORAGE);
        let why = format!("`crate::{}`: the driver does a node's IO", path.segments.join("::"));
        (does_io && !file.may_use(&path.segments[0])).then(|| wrong(path.line, why))
    });
    violations.collect()
}

fn hash_order(file: &File) -> Vec<Violation> {
    if !file.is_deterministic() {
        return Vec::new();
    }
    let words = ["HashMap", "HashSet", "RandomState", "DefaultHasher"];
    file.forbid(&words, "its order differs from run to run", |_| true)
}

/// A file with a `LOG_TARGET` logs under the path that it had in a release, because operators have
/// that path in their filters. A line without the target would escape those filters.
fn log_target(file: &File) -> Vec<Violation> {
    if !file.source.contains("const LOG_TARGET") {
        return Vec::new();
    }
    let levels = ["trace", "debug", "info", "warn", "error"];
    file.forbid(&levels, "begin with `target: LOG_TARGET`", |i| {
        file.text(i + 1) == "!" && file.text(i + 3) != "target"
    })
}

fn unfinished(file: &File) -> Vec<Violation> {
    let macros = ["todo", "unimplemented", "dbg"];
    file.forbid(&macros, "left behind", |i| file.text(i + 1) == "!")
}

/// Checks the first line of a file and the width of its lines. Reviewers judge the length.
fn shape(file: &File) -> Vec<Violation> {
    let mut found = Vec::new();
    if !file.source.starts_with("//!") {
        found.push(wrong(1, "a file begins with `//!` and what it is"));
    }
    let wide = file.source.lines().enumerate().filter(|(_, l)| l.chars().count() > COLUMNS_MAX);
    found.extend(wide.map(|(at, _)| wrong(at + 1, format!("over {COLUMNS_MAX} columns"))));
    found
}

/// The web page must show texts as texts: a name or a message could hold markup. It runs no code
/// that it builds from texts.
pub(crate) fn markup(source: &str) -> Vec<Violation> {
    let forbidden = ["innerHTML", "outerHTML", "insertAdjacentHTML", "document.write", "eval("];
    let check = |(at, line): (usize, &str)| {
        let word = forbidden.iter().find(|word| line.contains(**word))?;
        Some(wrong(at + 1, format!("`{word}`: use `textContent`")))
    };
    source.lines().enumerate().filter_map(check).collect()
}
