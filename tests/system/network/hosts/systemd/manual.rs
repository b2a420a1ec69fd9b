//! Extracts commands from the pages of the manual.

pub(super) const BACKUP: &str = include_str!("../../../../../docs/backup.md");
pub(super) const DEPLOY: &str = include_str!("../../../../../docs/deploy.md");
pub(super) const LOCKS: &str = include_str!("../../../../../docs/locks.md");
pub(super) const RECOVERY: &str = include_str!("../../../../../docs/recovery.md");
pub(crate) const RUNNING: &str = include_str!("../../../../../docs/running.md");

/// Returns the text between a heading and the next one.
pub(super) fn section<'p>(page: &'p str, heading: &str) -> &'p str {
    let has_heading = |text: &&str| text.lines().next().is_some_and(|it| it.ends_with(heading));
    page.split("\n##").find(has_heading).unwrap_or_else(|| panic!("no heading {heading:?}"))
}

/// Returns the fenced blocks of a text. Each begins with its language.
pub(super) fn blocks(text: &str) -> impl Iterator<Item = &str> {
    text.split("```").skip(1).step_by(2)
}

/// Returns the first block of a page that has this text, without the language after its fence.
pub(super) fn block<'p>(page: &'p str, text: &str) -> &'p str {
    let found = blocks(page).find(|block| block.contains(text));
    let found = found.unwrap_or_else(|| panic!("no block of the page has {text:?}"));
    found.trim_start_matches(char::is_alphabetic)
}

/// Returns the commands of the first block that has this text, as a script.
pub(super) fn commands(page: &str, text: &str) -> String {
    script(block(page, text))
}

/// Returns all blocks of a section as scripts. Panics unless there are `N`, so that a test cannot
/// miss a new step.
pub(crate) fn steps<const N: usize>(page: &str, heading: &str) -> [String; N] {
    let blocks = blocks(section(page, heading));
    let steps: Vec<_> =
        blocks.map(|it| script(it.trim_start_matches(char::is_alphabetic))).collect();
    steps.try_into().unwrap_or_else(|steps| panic!("{heading:?} has the steps {steps:#?}"))
}

/// Removes prompts and JSON responses. A command that is followed by `.. TEXT ..` is interrupted
/// when it has printed that text.
fn script(block: &str) -> String {
    let mut lines: Vec<String> = Vec::new();
    let is_needed = |line: &&str| *line != "^C" && !line.starts_with("{\"");
    for line in block.lines().map(str::trim_start).filter(is_needed) {
        match (line.strip_prefix(".. "), lines.last_mut()) {
            (Some(said), Some(last)) => {
                *last = format!("interrupt '{}' {last}", said.trim_end_matches(" .."))
            }
            _ => lines.push(line.trim_start_matches("# ").trim_start_matches("$ ").to_owned()),
        }
    }
    lines.join("\n")
}
