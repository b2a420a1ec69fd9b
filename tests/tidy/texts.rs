//! Finds the texts that users read: messages, `--help`, API descriptions, the web UI and alerts.

use std::ops::RangeInclusive;
use std::path::{Path, PathBuf};

use crate::lexer::{Token, closing, comments_and_literals, tokens};

/// The parts of an attribute that publish an item's doc comments in `--help` or in OpenAPI.
const PUBLISHING: [&str; 7] =
    ["Parser", "Args", "Subcommand", "ValueEnum", "ToSchema", "IntoParams", "utoipa::path"];

/// A text with the line on which it begins.
pub(crate) struct Text {
    pub(crate) line: usize,
    pub(crate) content: String,
}

/// A Rust item that has attributes.
struct Item<'t> {
    /// The attributes without spaces and literals, such as `#[cfg(test)]#[derive(Debug)]`.
    attributes: String,
    /// The tokens after the attributes.
    code: &'t [Token],
    /// The lines of the item, including its doc comment.
    lines: RangeInclusive<usize>,
}

impl Item<'_> {
    fn is_test(&self) -> bool {
        ["cfg(test)", "cfg(all(test,"].iter().any(|it| self.attributes.contains(it))
    }

    fn is_published(&self) -> bool {
        PUBLISHING.iter().any(|it| self.attributes.contains(it))
    }
}

/// Returns the product's files, relative to `root`, each with its texts.
pub(crate) fn by_file(root: &Path) -> Vec<(PathBuf, Vec<Text>)> {
    let read = |path: &Path| std::fs::read_to_string(path).expect("a source file is UTF-8");
    let mut files = crate::sources(&root.join("src"));
    let tests: Vec<PathBuf> = files.iter().flat_map(|it| test_modules(it, &read(it))).collect();
    files.retain(|file| !tests.iter().any(|module| file.with_extension("").starts_with(module)));

    let python = crate::files_below(&root.join("clients/python/indelible"));
    files.extend(python.into_iter().filter(|it| it.extension().is_some_and(|e| e == "py")));
    files.extend(crate::files_below(&root.join("src/apps/web/page")));
    files.push(root.join("packaging/alerts.yml"));

    let name = |file: &Path| file.strip_prefix(root).expect("below the root").to_owned();
    files.iter().map(|file| (name(file), in_file(file, &read(file)))).collect()
}

/// Returns the texts in a file. A single word is not a text, but a key, a JSON value or a name.
pub(crate) fn in_file(file: &Path, source: &str) -> Vec<Text> {
    let found = match file.extension().and_then(|extension| extension.to_str()) {
        Some("rs") => in_rust(source),
        Some("js" | "py") => uncommented(source).flat_map(quoted).collect(),
        Some("html" | "yml") => uncommented(source).map(|(at, it)| (at, it.to_owned())).collect(),
        _ => Vec::new(),
    };
    let text = |(line, written): (usize, String)| {
        let unescaped = written.replace("\\n", " ").replace('\\', " ");
        let words: Vec<&str> = unescaped.split_whitespace().collect();
        (words.len() > 1).then(|| Text { line, content: words.join(" ") })
    };
    found.into_iter().filter_map(text).collect()
}

/// Returns the literals and the published doc comments outside of test code.
fn in_rust(source: &str) -> Vec<(usize, String)> {
    let tokens = tokens(source);
    let items = items(&tokens);
    let mut found = comments_and_literals(source);
    found.retain(|(line, text)| {
        let mut around = items.iter().filter(|item| item.lines.contains(line));
        let is_literal = !text.starts_with('/');
        !around.clone().any(Item::is_test)
            && (is_literal || text.starts_with("///") && around.any(Item::is_published))
    });
    found
}

/// Returns the numbered lines that do not begin with a comment or a Python docstring.
fn uncommented(source: &str) -> impl Iterator<Item = (usize, &str)> {
    let marks = ["//", "/*", "#", "<!--", "\"\"\""];
    let is_comment = move |line: &str| marks.iter().any(|mark| line.trim_start().starts_with(mark));
    (1..).zip(source.lines()).filter(move |(_, line)| !is_comment(line))
}

/// Returns the strings on a line of JavaScript or Python. Misses strings that span lines.
fn quoted((number, line): (usize, &str)) -> impl Iterator<Item = (usize, String)> {
    line.split(['"', '`']).skip(1).step_by(2).map(move |string| (number, string.to_owned()))
}

/// Returns the paths, without an extension, of the modules that `file` declares only for tests.
fn test_modules(file: &Path, source: &str) -> Vec<PathBuf> {
    let is_index = file.ends_with("mod.rs") || file.ends_with("lib.rs");
    let directory = if is_index { file.with_file_name("") } else { file.with_extension("") };
    let module = |item: Item<'_>| match item.code {
        [.., keyword, name, _] if keyword.text == "mod" => Some(directory.join(&name.text)),
        _ => None,
    };
    items(&tokens(source)).into_iter().filter(Item::is_test).filter_map(module).collect()
}

/// Returns the items with attributes. Each extends to its first `;`, or to the end of its block.
fn items(tokens: &[Token]) -> Vec<Item<'_>> {
    let is = |at: usize, text: &str| tokens.get(at).is_some_and(|token| token.text == text);
    let is_attribute = |at: usize| is(at, "#") && is(at + 1, "[");
    let item = |first: usize| {
        let mut code = first;
        while is_attribute(code) {
            code = closing(tokens, code + 1) + 1;
        }
        let end = (code..tokens.len()).find(|&at| is(at, ";") || is(at, "{"))?;
        let end = closing(tokens, end);
        let previous_line = tokens[..first].last().map_or(0, |token| token.line);
        Some(Item {
            attributes: tokens[first..code].iter().map(|token| token.text.as_str()).collect(),
            code: &tokens[code..=end],
            lines: previous_line + 1..=tokens[end].line,
        })
    };
    (0..tokens.len()).filter(|&at| is_attribute(at)).filter_map(item).collect()
}
