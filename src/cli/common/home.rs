//! Expands a leading `~` in paths where the shell has not.
//!
//! A shell expands `~` only at the start of an unquoted word, so not in `--store=~/s`. Nor does
//! systemd expand it. Without this module, the program would create a folder named `~`.

use std::path::{Component, Path, PathBuf};

/// Replaces `~` at the beginning of a path by the home folder.
///
/// # Errors
///
/// If the path begins with the home of another user (`~ann/s`), or this user has no home.
pub(crate) fn expand(path: PathBuf) -> Result<PathBuf, String> {
    let mut parts = path.components();
    let Some(Component::Normal(first)) = parts.next() else { return Ok(path) };
    let rest = parts.as_path();
    let is_home = first == "~";
    let is_of_another = first.as_encoded_bytes().starts_with(b"~") && rest != Path::new("");
    // If a folder with that literal name exists, the user means that folder.
    if !is_home && !is_of_another || Path::new(first).symlink_metadata().is_ok() {
        return Ok(path);
    }
    let write_out = "use the full path";
    if !is_home {
        return Err(format!(
            "cannot expand {}/ (only ~/ is supported): {write_out}",
            first.display()
        ));
    }
    let home = std::env::home_dir().filter(|home| home.is_absolute());
    home.map(|home| home.join(rest))
        .ok_or(format!("cannot find a home directory to expand ~: {write_out}"))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Fails if a leading `~` stays, a `~` inside a path is expanded, or `~ann/` is accepted.
    #[test]
    fn a_home_is_expanded_or_refused() {
        let home = std::env::home_dir().expect("a home");
        let cases = [
            ("~/s", Ok(home.join("s"))),
            ("~", Ok(home.join(""))),
            ("/a/~/s", Ok("/a/~/s".into())),
            ("a~", Ok("a~".into())),
            ("~a.log", Ok("~a.log".into())),
            ("./~/s", Ok("./~/s".into())),
            ("", Ok("".into())),
            (
                "~ann/s",
                Err("cannot expand ~ann/ (only ~/ is supported): use the full path".to_owned()),
            ),
        ];
        for (given, meant) in cases {
            assert_eq!(expand(given.into()), meant, "{given}");
        }
    }
}
