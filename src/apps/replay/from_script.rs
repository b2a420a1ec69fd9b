//! A script of one's own as a scene.

use std::any::Any;
use std::panic::{self, AssertUnwindSafe};

use serde_json::json;

use super::Script;
use crate::text;

/// Runs a script, and returns what happens as JSON, one object a line. The caller must keep the
/// message of a panic from stderr.
///
/// # Errors
///
/// If the file is no text, or if a command is wrong. The error names the line.
pub fn lines(title: &str, file: &[u8]) -> Result<String, String> {
    let text = text::decode(file).map_err(|error| error.to_string())?;
    let commands = commands(&text);
    if commands.lines().all(|line| line.trim().is_empty() || line.starts_with('#')) {
        return Err("there is no command: begin with `cluster 3`".to_owned());
    }
    let mut script = Script::default();
    let played =
        panic::catch_unwind(AssertUnwindSafe(|| script.run_all(&format!("{commands}\n---\n"))));
    let moments = match played {
        Ok(played) => played.map_err(|error| plain(&error.to_string()))?,
        Err(panic) => {
            let is_command = |(_, line): &(usize, &str)| !line.is_empty() && !line.starts_with('#');
            let mut all = (1..).zip(commands.lines()).filter(is_command);
            let line = all.nth(script.commands().saturating_sub(1)).map_or(1, |(line, _)| line);
            return Err(format!("line {line}: {}", message(&*panic)));
        }
    };
    let mut lines = format!("{}\n", json!({ "chapter": "Scenes" }));
    lines += &format!("{}\n", json!({ "scene": "own", "title": title }));
    for moment in moments {
        lines += &format!("{}\n", serde_json::to_string(&moment).unwrap_or_default());
    }
    Ok(lines)
}

/// Returns the script without its output. Each line keeps its number.
fn commands(text: &str) -> String {
    let mut is_output = false;
    let command = |line: &str| {
        is_output = (is_output || line.trim_end() == "---") && !line.trim().is_empty();
        if is_output { "\n".to_owned() } else { format!("{}\n", line.trim_end()) }
    };
    text.lines().map(command).collect()
}

/// Returns an error of the language in one line.
fn plain(error: &str) -> String {
    let mut lines = error.lines();
    let (first, quoted) = (lines.next().unwrap_or_default(), lines.next().unwrap_or_default());
    match first.strip_prefix("parse error at ").and_then(|rest| rest.split_once(" for ")) {
        Some((place, _)) => format!("{place}: this is not a command: {quoted}"),
        None => first.to_owned(),
    }
}

fn message(panic: &(dyn Any + Send)) -> String {
    let text = panic.downcast_ref::<String>().cloned();
    let text = text.or_else(|| panic.downcast_ref::<&str>().map(ToString::to_string));
    text.unwrap_or_else(|| "the nodes cannot do this".to_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Fails if an error does not name the line of the user's file, if a script with its output
    /// plays otherwise than without, or if a file of another editor is refused.
    #[test]
    fn a_script_plays_or_names_the_line() {
        let script = "# Three nodes.\ncluster 3\n---\nok\n\ntick n0 20\n(settle)\nstatus";
        let played = lines("mine", script.as_bytes()).expect("plays");
        assert!(played.contains("Three nodes.") && played.contains("Node 0 leads"), "{played}");
        let bare = script.replace("---\nok\n", "\n\n").replace('\n', "\r\n");
        assert_eq!(lines("mine", bare.as_bytes()).as_ref(), Ok(&played));
        let utf_16: Vec<u8> = "\u{feff}"
            .encode_utf16()
            .chain(script.encode_utf16())
            .flat_map(u16::to_le_bytes)
            .collect();
        assert_eq!(lines("mine", &utf_16), Ok(played));
        let cases = [
            ("", "no command"),
            ("# Only a comment.\n", "no command"),
            ("cluster 3\n\njump n0\n", "line 3: no such command: jump"),
            ("cluster 3\ncrash n7\n", "line 2: there is no node n7: the nodes are n0 to n2"),
            ("crash n0\n", "line 1: there is no cluster: begin with `cluster 3`"),
            ("cluster 100\n", "line 1: a cluster has 1 to 9 nodes"),
            ("cluster 3\n\ntick \u{e4}\n", "line 3 column 6: this is not a command: tick \u{e4}"),
            ("cluster 3\nsettle\0\n", "line 2: there is a zero byte"),
        ];
        for (script, expected) in cases {
            let error = lines("mine", script.as_bytes()).expect_err(script);
            assert!(error.contains(expected), "{script:?}: {error}");
        }
    }
}
