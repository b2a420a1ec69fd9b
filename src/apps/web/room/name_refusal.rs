//! Explains why the room has refused a name.
//!
//! The nodes treat names that look alike as one name, and refuse both with the same reply. Only the
//! list of names shows which case it is, and the remedies differ.

use super::person::sentence;
use super::text::shown;
use crate::services::all::client::{Error, RoomClient};
use crate::services::all::fold::look_alike;
use crate::services::all::messages::Holder;
use crate::services::all::{Name, Refusal};
use crate::threads;

const TAKEN: &str = "This name is already taken. Choose a different name. If the name is yours, \
    paste your sign-in key here. To find the key, click your name in your original browser.";

const ASK_MODERATOR: &str = " You can also ask a moderator to free up the name.";

/// The names under which the manual's `chat` commands post, and the HTTP API by default. Neither
/// can prove that it owns its name, so a browser's claim would lock both out.
const RESERVED_NAMES: [&str; 2] = ["terminal", "api"];

/// Returns the reserved name that the nodes would treat as equal to this one, if any.
pub(super) fn reserved_name(name: &Name) -> Option<&'static str> {
    RESERVED_NAMES.into_iter().find(|reserved| {
        name.folded == reserved.as_bytes() || look_alike(reserved.as_bytes(), &name.shown)
    })
}

/// Returns the text for a person who has asked for this name.
pub(super) async fn explain(
    room: &RoomClient,
    name: Name,
    error: Error,
    has_moderator: bool,
) -> String {
    let Error::Refused(
        refusal @ (Refusal::NameTaken | Refusal::NameOfToken | Refusal::NameBlocked),
    ) = error
    else {
        return sentence(error);
    };
    let Ok(held) = room.names().await else { return sentence(refusal) };
    // The skeletons of a full room take a while, during which other tabs must go on.
    let explain = move || text_for(&name, refusal, &held, has_moderator);
    let Ok(text) = threads::spawn_awaited("names", explain) else { return sentence(refusal) };
    text.await.unwrap_or_else(|_| sentence(refusal))
}

fn text_for(name: &Name, refusal: Refusal, held: &[(Name, Holder)], has_moderator: bool) -> String {
    if held.iter().any(|(other, _)| other.folded == name.folded) {
        return match refusal {
            Refusal::NameTaken if has_moderator => format!("{TAKEN}{ASK_MODERATOR}"),
            Refusal::NameTaken => TAKEN.to_owned(),
            _ => sentence(refusal),
        };
    }
    // A block is that of the browser, unless the similar name itself is blocked.
    let is_cause = |holder| (holder == Holder::Blocked) == (refusal == Refusal::NameBlocked);
    let mut causes = held.iter().filter(|(_, holder)| is_cause(*holder));
    match causes.find(|(other, _)| look_alike(&other.shown, &name.shown)) {
        Some((other, _)) => format!(
            "This name looks too similar to “{}”, which is already in use. Add your surname or an \
             initial.",
            shown(&other.shown)
        ),
        None => sentence(refusal),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Fails if a student is told to have a classmate's name freed, or that she is blocked.
    #[test]
    fn name_rejection_reports_the_look_alike_name() {
        let held = [("Marnie", Holder::Browser), ("แดง", Holder::Login), ("Ian", Holder::Blocked)];
        let held = held.map(|(name, holder)| (Name::new(name), holder));
        let text = |name, refusal| text_for(&Name::new(name), refusal, &held, true);
        for (name, refusal, other) in [
            ("Mamie", Refusal::NameTaken, "“Marnie”"),
            ("แตง", Refusal::NameTaken, "“แดง”"),
            ("Lan", Refusal::NameBlocked, "“Ian”"),
        ] {
            let text = text(name, refusal);
            assert!(text.contains(other) && !text.contains("moderator"), "{text}");
        }
        assert_eq!(text("marnie", Refusal::NameTaken), format!("{TAKEN}{ASK_MODERATOR}"));
        for name in ["Mamie", "ian"] {
            assert_eq!(text(name, Refusal::NameBlocked), sentence(Refusal::NameBlocked));
        }
    }
}
