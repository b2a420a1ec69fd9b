//! The files of the room's page.

use crate::apps::web::site::File;

const HTML: &str = "text/html; charset=utf-8";
const STYLE: &str = "text/css; charset=utf-8";
const SCRIPT: &str = "text/javascript; charset=utf-8";

macro_rules! with_scripts {
    ($($name:literal),*) => {
        &[
            File { path: "/", kind: HTML, text: include_str!("../page/room.html") },
            File {
                path: "/room.css",
                kind: STYLE,
                text: concat!(
                    include_str!("../page/shared.css"),
                    include_str!("../page/room.css"),
                    include_str!("../page/moderation.css"),
                    include_str!("../page/projector.css"),
                ),
            },
            $(File {
                path: concat!("/", $name, ".js"),
                kind: SCRIPT,
                text: include_str!(concat!("../page/", $name, ".js")),
            },)*
        ]
    };
}

pub(super) const FILES: &[File] = with_scripts! {
    "room", "session", "link", "log", "panels", "texts", "dom", "storage", "entry", "polls",
    "search", "composer", "words", "moderation", "names", "status", "reading", "attention",
    "fragment", "invitation", "export", "users", "projector", "secret", "mistaps"
};
