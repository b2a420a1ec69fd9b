//! Plays a user's script as a scene.

use std::panic::{self, AssertUnwindSafe};

use serde_json::json;

use super::Script;
use super::script::COMMANDS;
use crate::rsm::call::panic_message;
use crate::text;

/// Runs a script, and returns its moments as JSON, one object per line. A failing script may panic:
/// silence the panic hook first.
///
/// # Errors
///
/// Fails if the file is not text, or if a command is invalid. The error names the line.
pub fn lines(title: &str, file: &[u8]) -> Result<String, String> {
    let text = text::decode(file).map_err(|error| error.to_string())?;
    let commands = commands(&text, Blocks::Blank)?;
    if commands.lines().all(|line| line.trim().is_empty() || line.starts_with('#')) {
        return Err(
            "the scene script has no commands; start with a command such as `cluster 3`".to_owned()
        );
    }
    let mut script = Script::default();
    let play = || script.lines("own", title, &format!("{commands}\n---\n"));
    let played = panic::catch_unwind(AssertUnwindSafe(play));
    let scene = match played {
        Ok(played) => played.map_err(|error| plain(&error.to_string()))?,
        Err(panic) => {
            let is_command = |(_, line): &(usize, &str)| !line.is_empty() && !line.starts_with('#');
            let mut all = (1..).zip(commands.lines()).filter(is_command);
            let line = all.nth(script.commands().saturating_sub(1)).map_or(1, |(line, _)| line);
            return Err(format!("line {line}: {}", panic_message(&*panic)));
        }
    };
    Ok(format!("{}\n{scene}", json!({ "chapter": "Scenes" })))
}

/// Runs a script, and returns it with the output of its commands after each `---`, and at its end.
///
/// # Errors
///
/// Fails like [`lines`].
pub(crate) fn transcript(file: &[u8]) -> Result<String, String> {
    // Only this run knows the line of an error, because the next one lacks the recorded output.
    lines("", file)?;
    let text = text::decode(file).map_err(|error| error.to_string())?;
    let mut commands = commands(&text, Blocks::Empty)?;
    let last = commands.lines().rfind(|line| !line.is_empty() && !line.starts_with('#'));
    if last != Some("---") {
        commands = format!("{}\n---\n", commands.trim_end());
    }
    goldenscript::generate(&mut Script::default(), &commands).map_err(|it| plain(&it.to_string()))
}

/// The replacement for a block of recorded output.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Blocks {
    /// Blank lines, so that each line keeps its number.
    Blank,
    /// The `---` alone, after which the runner writes the new output.
    Empty,
}

/// Returns the script without the output that golden tests record after `---`. Comments begin with
/// `#` in the first column.
fn commands(text: &str, blocks: Blocks) -> Result<String, String> {
    let (mut commands, mut is_output) = (String::new(), false);
    for (number, line) in (1..).zip(text.lines()) {
        let word = line.split([' ', '\t']).next().unwrap_or_default();
        if is_output && (word.starts_with(['#', '(']) || COMMANDS.contains(&word)) {
            return Err(format!(
                "line {number}: this line would be ignored because `---` starts an output block; \
                 remove the `---`, or end the block with an empty line"
            ));
        }
        // A script from a web page may have no-break spaces.
        let line = line.replace(|it: char| it.is_whitespace() || it == '\u{200b}', " ");
        let line = line.trim();
        // The runner of golden tests would drop the error of such a command.
        if line.split(['#', '/']).next().is_some_and(|command| command.contains('!')) && !is_output
        {
            return Err(format!("line {number}: `!` is not supported in a scene script"));
        }
        let begins_output = !is_output && line == "---";
        is_output = (is_output || begins_output) && !line.is_empty();
        match line.strip_prefix("//") {
            _ if begins_output && blocks == Blocks::Empty => commands += line,
            _ if is_output && blocks == Blocks::Empty => continue,
            _ if is_output => (),
            Some(comment) => commands += &format!("#{comment}"),
            None => commands += line,
        }
        commands.push('\n');
    }
    Ok(commands)
}

/// Shortens an error of the script parser or runner to the line number and the cause.
fn plain(error: &str) -> String {
    let mut lines = error.lines();
    let (first, quoted) = (lines.next().unwrap_or_default(), lines.next().unwrap_or_default());
    if let Some((_, line_and_cause)) = first.split_once("' failed at ") {
        return line_and_cause.to_owned();
    }
    match first.strip_prefix("parse error at ").and_then(|rest| rest.split_once(" for ")) {
        Some((place, _)) if quoted.matches('"').count() == 1 => {
            format!("{place}: unmatched quotation mark in command: {quoted}")
        }
        Some((place, _)) => format!("{place}: invalid command: {quoted}"),
        None => first.to_owned(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Fails if the runner's prefix makes a syntax error look like a runtime error.
    #[test]
    fn an_error_begins_with_its_line_number() {
        let error = lines("mine", b"cluster 3\ncrash n7\n").expect_err("there is no node 7");
        assert_eq!(error, "line 2: unknown node n7; the nodes are n0 to n2");
    }

    /// Fails if a syntax error does not point out an open quotation mark.
    #[test]
    fn an_unmatched_quotation_mark_is_reported() {
        let error = plain("parse error at line 4 column 12 for Tag:\npropose n0 \"a1\n^");
        assert_eq!(error, "line 4 column 12: unmatched quotation mark in command: propose n0 \"a1");
    }

    /// Fails if an error does not name its line, if recorded output changes how a script plays, or
    /// if a file with CRLF, with no-break spaces or in UTF-16 is refused.
    #[test]
    fn a_script_plays_or_names_the_line() {
        let script = "# Three nodes.\ncluster 3\n---\nok\n\ntick n0 20\n(settle)\nstatus";
        let played = lines("mine", script.as_bytes()).expect("plays");
        assert!(
            played.contains("Three nodes.") && played.contains("Node 0 is the leader"),
            "{played}"
        );
        let bare = script.replace("---\nok\n", "\n\n").replace('\n', "\r\n");
        assert_eq!(lines("mine", bare.as_bytes()).as_ref(), Ok(&played));
        let utf_16: Vec<u8> = "\u{feff}"
            .encode_utf16()
            .chain(script.encode_utf16())
            .flat_map(u16::to_le_bytes)
            .collect();
        assert_eq!(lines("mine", script.replace(' ', "\u{a0}").as_bytes()).as_ref(), Ok(&played));
        assert_eq!(lines("mine", &utf_16), Ok(played));
        let cases = [
            ("", "no command"),
            ("# Only a comment.\n", "no command"),
            ("cluster 3\n\njump n0\n", "line 3: unknown command `jump`"),
            ("cluster 3\ncrash n7\n", "line 2: unknown node n7; the nodes are n0 to n2"),
            ("crash n0\n", "line 1: no cluster has been created; start with a command such as"),
            ("cluster 100\n", "line 1: the number of nodes must be between 1 and 9"),
            ("cluster 3\n\ntick \u{e4}\n", "line 3 column 6: invalid command: tick \u{e4}"),
            ("cluster 3 4\n", "line 1: `cluster` expects the number of nodes"),
            ("cluster 3 window=1 window=2\n", "line 1: `window=` is specified more than once"),
            (
                "cluster 3 joiners=7\n",
                "line 1: too many joining nodes: a scene can have at most 9 nodes",
            ),
            ("settle\n", "line 1: no cluster has been created"),
            (
                "cluster 3\nsettle n1\n",
                "line 2: unexpected argument `n1`; `settle` takes no arguments",
            ),
            ("cluster 3\ntick n0 20 to=n1\n", "line 2: `tick` has no setting `to=`"),
            ("cluster 3\ntick 20\n", "line 2: expected a node"),
            ("cluster 3\nrun\n", "line 2: expected `run TICKS`"),
            ("cluster 3\nrun 10001\n", "line 2: expected a number from 0 to 10000"),
            ("cluster 3\npropose n0\n", "line 2: expected a request"),
            (
                "cluster 3\ndrop n1\n",
                "line 2: unknown message type `n1`; did you mean `from=n1` or `to=n1`?",
            ),
            ("cluster 3\ndrop x\n", "line 2: unknown message type `x`; valid types: Prepare, "),
            ("cluster 3\ntrim n0\n", "line 2: expected `trim NODE SLOT`"),
            ("cluster 3\npropose n0 a1 X\n", "line 2: invalid request `X`; expected a lowercase"),
            ("cluster 3\ndrop to=n3\n", "line 2: unknown node n3"),
            ("cluster 3\npartition n0 n1-n5\n", "line 2: unknown node n5"),
            ("cluster 3\nhandover n0 n4\n", "line 2: unknown node n4"),
            ("cluster 3\ncrash n0 n1\npropose n1 a1\n", "line 3: n1 is down"),
            ("cluster 3\nforget n1 vote\n", "line 2: n1 is still running; crash it"),
            ("cluster 3\ncrash n1\nforget n1 vote\n", "line 3: this node's disk has no vote"),
            (
                "cluster 3\ntick n0 20\nsettle\npropose n0 a1\nsettle\ncrash n1\nforget n1 promise",
                "line 7: cannot forget a promise while a vote in the same ballot is on disk",
            ),
            (
                "cluster 3\nn1: settle\n",
                "line 2: command prefixes (`NAME:`) and tags (`[TAG]`) are not supported",
            ),
            ("cluster 3\n!crash n9\n", "line 2: `!` is not supported"),
            ("cluster 3\n---\ncrash n1\n", "line 3: this line would be ignored"),
            ("cluster 3\nskip n0 99999999999\n", "line 2: expected a number from 0 to 10000"),
            (&format!("cluster 3\ntick n0 20\n{}", "hold\nreplay\n".repeat(40)), "limit is 100000"),
            ("cluster 3\nsettle\0\n", "line 2: found a NUL byte"),
        ];
        for (script, expected) in cases {
            let error = lines("mine", script.as_bytes()).expect_err(script);
            assert!(error.contains(expected), "{script:?}: {error}");
        }
    }

    /// Fails if a comment is dropped because of its place.
    #[test]
    fn every_comment_is_shown() {
        let script = "  # first\n  cluster 3 # second\n// third\ntick n0 20\n# fourth\n";
        let played = lines("mine", script.as_bytes()).expect("plays");
        for word in ["first", "second", "third", "fourth"] {
            assert!(played.contains(word), "{word}: {played}");
        }
    }

    /// Fails if `run` lets a live leader time out, or elects no successor for a dead one.
    #[test]
    fn run_elects_and_keeps_a_leader() {
        let script = "(cluster 3)\n(run 300)\nstatus\ncrash n0\n(run 300)\nstatus\nrun 5";
        let text = transcript(script.as_bytes()).expect("plays");
        let leaders = text.lines().filter(|line| line.contains(" leads "));
        let leaders = Vec::from_iter(leaders.filter_map(|line| line.split(" decided").next()));
        assert_eq!(leaders, ["n0  leads     promised 0.0", "n1  leads     promised 0.1"]);
        assert!(text.contains("n2  tick            5\n"), "{text}");
    }

    /// Fails if the step of the first comment has no nodes, and so a quorum of one.
    #[test]
    fn a_leading_comment_shows_the_cluster() {
        let played = lines("mine", b"# Three nodes.\ncluster 3\n").expect("plays");
        let moments = played.lines().map(|line| serde_json::from_str(line).expect("JSON"));
        let moments: Vec<serde_json::Value> = moments.collect();
        let step_of = |key| moments.iter().find(|it| it.get(key).is_some()).map(|it| &it["t"]);
        assert_eq!(step_of("cluster"), step_of("note"), "{played}");
    }

    /// Fails if only the first verb agrees with its subject.
    #[test]
    fn restarts_have_the_right_verbs() {
        let script = b"cluster 3\ncrash n0 n1 n2\nrestart n0\nrestart n1 n2\n";
        let played = lines("mine", script).expect("plays");
        for words in ["Node 0 restarts and recovers from", "Nodes 1 and 2 restart and recover from"]
        {
            assert!(played.contains(words), "{played}");
        }
    }

    /// Fails if the transcript of a golden script differs, or if the manual lacks a command.
    #[test]
    fn the_golden_scripts_play_and_the_manual_has_all_commands() {
        let folder = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/golden/scripts");
        for entry in std::fs::read_dir(folder).expect("a folder") {
            let path = entry.expect("an entry").path();
            let script = std::fs::read_to_string(&path).expect("a script");
            assert_eq!(transcript(script.as_bytes()), Ok(script), "{}", path.display());
        }
        let manual = include_str!("../../../docs/replay.md");
        assert_eq!(COMMANDS.iter().find(|name| !manual.contains(&format!("`{name}"))), None);
    }
}
