//! Parses the value of `--log`: log levels, their common aliases, and targets.

use tracing_subscriber::EnvFilter;

/// The default level.
pub(crate) const DEFAULT: &str = "warn";

/// Each log level with its aliases.
const LEVELS: [(&str, &[&str]); 6] = [
    ("off", &["0", "none", "silent", "quiet"]),
    ("error", &["1", "err", "errors", "fatal", "critical"]),
    (DEFAULT, &["2", "warning", "warnings"]),
    ("info", &["3", "information", "notice"]),
    ("debug", &["4", "verbose"]),
    ("trace", &["5", "all"]),
];

/// The root of this program's log targets.
const OWN_TARGET: &str = "indelible";

/// Translates the value of `--log` into a filter that [`EnvFilter`] understands.
///
/// # Errors
///
/// If a word is neither a level nor a target. [`EnvFilter`] would treat the typo `warnign` as a
/// target, and then print no warnings at all.
pub(crate) fn parse(filter: &str) -> Result<String, String> {
    let refused = |why: String| {
        let levels = LEVELS.map(|(level, _)| level).join(", ");
        format!("{why}; expected {levels}, or a filter such as warn,indelible::transport=debug")
    };
    // Span filters (`[...]`) use commas and equals signs differently, so they pass unchanged.
    let parsed = if filter.contains('[') {
        filter.to_owned()
    } else {
        let words = filter.split(',').map(str::trim).filter(|word| !word.is_empty());
        let words = words.map(|word| directive(word).ok_or_else(|| word.to_owned()));
        let words = words.collect::<Result<Vec<_>, _>>();
        words.map_err(|word| refused(format!("\"{word}\" is not a log level")))?.join(",")
    };
    let parsed = if parsed.is_empty() { DEFAULT.to_owned() } else { parsed };
    EnvFilter::try_new(&parsed).map_err(|error| refused(error.to_string()))?;
    Ok(parsed)
}

/// Parses `LEVEL`, `TARGET=LEVEL`, or a bare target, which enables all levels for that target.
fn directive(word: &str) -> Option<String> {
    if let Some((target, word)) = word.split_once('=') {
        let target = Some(target.trim()).filter(|it| !it.contains(char::is_whitespace))?;
        return Some(format!("{target}={}", level(word)?));
    }
    let is_target = word.split("::").next() == Some(OWN_TARGET);
    if is_target { Some(word.to_owned()) } else { level(word).map(str::to_owned) }
}

/// Returns the level with this name.
fn level(word: &str) -> Option<&'static str> {
    let word = word.trim().to_ascii_lowercase();
    let means = |(level, others): &&(&str, &[&str])| *level == word || others.contains(&&*word);
    LEVELS.iter().find(means).map(|(level, _)| *level)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Fails if a level is missing, if spaces matter, or if a target is refused or mistaken for a
    /// level.
    #[test]
    fn common_log_level_spellings_are_accepted() {
        let cases = [
            ("warn", "warn"),
            ("warning", "warn"),
            ("warn ", "warn"),
            ("WARN", "warn"),
            ("Error", "error"),
            ("err", "error"),
            ("verbose", "debug"),
            ("none", "off"),
            ("3", "info"),
            ("", "warn"),
            (" , ", "warn"),
            ("warning, indelible::paxos=debug", "warn,indelible::paxos=debug"),
            ("indelible::paxos = Warning", "indelible::paxos=warn"),
            ("indelible", "indelible"),
            ("info,indelible::wal", "info,indelible::wal"),
            ("sled=info", "sled=info"),
            ("warn,indelible[node{id=1}]=debug", "warn,indelible[node{id=1}]=debug"),
        ];
        for (given, filter) in cases {
            assert_eq!(parse(given).expect(given), filter, "{given:?}");
        }
    }

    /// Fails if an unknown word is taken for a target, which would silence all messages.
    #[test]
    fn unknown_log_level_error_lists_the_valid_levels() {
        let levels = "expected off, error, warn, info, debug, trace";
        for (given, word) in [
            ("warnign", "\"warnign\" is not a log level"),
            ("info,sled", "\"sled\" is not a log level"),
            ("indelible::paxos=loud", "\"indelible::paxos=loud\" is not a log level"),
            ("warn indelible::paxos=debug", "is not a log level"),
        ] {
            let line = parse(given).expect_err(given);
            assert!(line.contains(word) && line.contains(levels), "{given:?}: {line}");
        }
    }
}
