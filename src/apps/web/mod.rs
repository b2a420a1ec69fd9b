//! Web pages. [`page()`] builds a self-contained HTML file that replays runs of the protocol.
//!
//! The parts of the page lie in `src/apps/web/page`. The scripts share one scope, and `page` joins
//! them. The security policy of the page allows these scripts and this style only, by their hashes.
//!
//! [`room`] is the chat room, and [`live`] shows running nodes. [`site`] serves pages that talk to
//! a cluster, and [`guard`] keeps foreign pages away from them. `monitor` and `watched_file`
//! serve the room and the HTTP API alike.

pub(crate) mod button_key;
pub mod guard;
pub mod live;
pub(crate) mod monitor;
pub mod room;
pub mod site;
pub(crate) mod watched_file;

use base64::Engine;
use base64::prelude::BASE64_STANDARD;
use sha2::{Digest, Sha256};

const PAGE: &str = include_str!("page/live.html");
const STYLE: &str = concat!(include_str!("page/shared.css"), include_str!("page/ink.css"));
const SCRIPT: &str = concat!(
    include_str!("page/model.js"),
    include_str!("page/draw.js"),
    include_str!("page/player.js")
);

/// The start of the element of `PAGE` that holds the run.
const RUN_TAG: &str = r#"<script type="application/json" id="run">"#;

/// Returns the replay page for a run, which is given as JSON Lines.
#[must_use]
pub fn page(title: &str, run: &str) -> String {
    // A browser hashes the text with LF, even if the sources were checked out with CRLF.
    let [script, style] = [SCRIPT, STYLE].map(|text| text.replace("\r\n", "\n"));
    let policy = format!(
        "default-src 'none'; script-src '{}'; style-src '{}'; base-uri 'none'; form-action 'none'",
        hash(&script),
        hash(&style)
    );
    PAGE.replace("{policy}", &policy)
        .replace("{title}", title)
        .replace("{style}", &style)
        .replace("{script}", &script)
        .replace("{run}", &escaped(run))
}

/// Returns a page with one more line at the end of its run, or `None` if it is no page of a run.
pub(crate) fn with_line(page: &str, line: &str) -> Option<String> {
    let run = page.find(RUN_TAG)?;
    let (before, after) = page.split_at(run + page[run..].find("</script>")?);
    Some(format!("{before}{}\n{after}", escaped(line)))
}

/// Escapes `<`, so that no string in the JSON can close the enclosing script element.
fn escaped(json: &str) -> String {
    json.replace('<', "\\u003c")
}

fn hash(text: &str) -> String {
    format!("sha256-{}", BASE64_STANDARD.encode(Sha256::digest(text)))
}
