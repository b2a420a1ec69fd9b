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

pub(crate) const RULES: [Rule; 9] = [
    ("layers", layers),
    ("owners", owners),
    ("unsafe", unsafe_code),
    ("syncs", syncs),
    ("clocks", clocks),
    ("pure", pure),
    ("hash", hash_order),
    ("unfinished", unfinished),
    ("shape", shape),
];

/// The layer of each module. A module may import only from modules with a lower number.
const LAYERS: [(&str, u8); 30] = [
    ("paxos", 0),
    ("text", 0),
    ("rsm", 1),
    ("wire", 1),
    ("disk", 1),
    ("cluster", 1),
    ("net", 1),
    ("services", 2),
    ("wal", 2),
    ("shelf", 2),
    ("tls", 2),
    ("node", 3),
    ("transport", 4),
    ("client", 4),
    ("audit", 3),
    ("sim", 5),
    ("server", 5),
    ("local", 5),
    ("backup", 5),
    ("lock_client", 5),
    ("poll_client", 5),
    ("poll_supervisor", 6),
    ("monitoring", 6),
    ("scenes", 6),
    ("web", 7),
    ("master", 8),
    ("cli", 8),
    ("demo", 8),
    ("main", 9),
    ("lib", 10),
];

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

    /// Returns the top-level module, which determines the layer.
    fn top(&self) -> &str {
        self.name.split('/').next().unwrap_or_default().trim_end_matches(".rs")
    }

    fn is_in(&self, modules: &[&str]) -> bool {
        modules.contains(&self.top())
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

/// Allows only imports from lower layers. `lib.rs` and `main.rs` may import everything.
fn layers(file: &File) -> Vec<Violation> {
    let top = file.top();
    let Some(own) = layer(top) else {
        return vec![wrong(1, format!("`{top}` has no layer"))];
    };
    if matches!(top, "lib" | "main") {
        return Vec::new();
    }
    let tricks = file.forbid(&["path"], "a module stands where its name says", |i| {
        file.before(i, 1) == "[" && file.before(i, 2) == "#"
    });
    let upward = paths(&file.module(), &file.tokens).into_iter().filter_map(|path| {
        let Some(target) = path.segments.first() else {
            return Some(wrong(path.line, "the crate's root under another name"));
        };
        let fine = target == top || layer(target).is_some_and(|below| below < own);
        let why = || format!("`{top}` may not import `{target}`");
        (!fine).then(|| wrong(path.line, why()))
    });
    upward.chain(tricks).collect()
}

/// Restricts some crates to a single module or file.
fn owners(file: &File) -> Vec<Violation> {
    // `a::sled` and `a.sled` are names within this crate. The crate `sled` begins a path.
    let heads = |i: usize| !matches!(file.before(i, 1), "::" | "." | "mod" | "fn");
    let mut found = Vec::new();
    if !file.is_in(&["wal"]) {
        found.extend(file.forbid(&["sled"], "only `wal` names sled", heads));
    }
    if file.name != "wire/codec.rs" {
        found.extend(file.forbid(&["bincode"], "only `wire/codec.rs` names bincode", heads));
    }
    found
}

fn unsafe_code(file: &File) -> Vec<Violation> {
    let mut found = Vec::new();
    if file.name != "disk/hook.rs" {
        found.extend(file.forbid(&["unsafe"], "only in `disk/hook.rs`", |_| true));
    }
    if !file.is_in(&["disk"]) {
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
    if file.is_in(&["disk"]) {
        return Vec::new();
    }
    file.forbid(&CALLS, "only `disk` syncs", |i| {
        file.before(i, 1) != "::" || !matches!(file.before(i, 2), "disk" | "sync")
    })
}

fn clocks(file: &File) -> Vec<Violation> {
    if !file.is_in(&["paxos", "rsm", "services", "node", "sim"]) {
        return Vec::new();
    }
    file.forbid(&["Instant", "SystemTime", "UNIX_EPOCH"], "time comes as an input here", |_| true)
}

/// The core, the services and the simulator must not use IO, threads or async code.
fn pure(file: &File) -> Vec<Violation> {
    if !file.is_in(&["paxos", "services", "sim"]) {
        return Vec::new();
    }
    let why = "no IO, thread or async here";
    let from_std = file.forbid(&["fs", "net", "thread", "process", "io"], why, |i| {
        file.before(i, 1) == "::" && file.before(i, 2) == "std"
    });
    let grouped = file.forbid(&["{"], "name what is taken from std here", |i| {
        file.before(i, 1) == "::" && file.before(i, 2) == "std"
    });
    let others = ["tokio", "async", "await", "rustix", "socket2", "tempfile", "uuid"];
    let found = file.forbid(&others, why, |i| file.before(i, 1) != "::");
    from_std.into_iter().chain(grouped).chain(found).collect()
}

fn hash_order(file: &File) -> Vec<Violation> {
    if !file.is_in(&["paxos", "rsm", "services", "sim"]) {
        return Vec::new();
    }
    let words = ["HashMap", "HashSet", "RandomState", "DefaultHasher"];
    file.forbid(&words, "its order differs from run to run", |_| true)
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
