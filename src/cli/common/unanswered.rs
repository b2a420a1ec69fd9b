//! The failure of a command that got no answer: the reason of a member that refuses the client, or
//! else the lack of a quorum.

use super::exit::{Failure, Status};
use crate::client::{Client, Error, LinkError, Refused};
use crate::cluster::LOST_MAJORITY;
use crate::text::terminal::harmless;
use crate::wire::hello;

/// Returns the failure of a client with unanswered requests, which `what` describes.
pub(crate) fn by_client(refusal: Option<&Refused>, what: &str) -> Failure {
    match refusal {
        Some(refusal) => refused(refusal, what),
        None => no_quorum(&format!("no quorum answers: {what} (see `indelible status -f FILE`)")),
    }
}

/// Returns the failure of a command that found no majority, with the page that helps.
pub(crate) fn no_quorum(line: &str) -> Failure {
    Failure::new(Status::Unavailable, format!("{line}. {LOST_MAJORITY}"))
}

/// Returns the failure of a command that asked each member and got these errors.
pub(crate) fn by_members<'e>(
    errors: impl IntoIterator<Item = &'e LinkError>,
    what: &str,
) -> Failure {
    let refusal = errors.into_iter().find(|error| matches!(error, LinkError::Refused(..)));
    match refusal {
        Some(error) => refused(&Refused { cause: error.to_string(), is_final: false }, what),
        None => no_quorum(&format!("no quorum: {what}")),
    }
}

/// Returns the failure of a command that a member did not obey, for this reason.
pub(crate) fn by_reason(reason: &str) -> Failure {
    let refused = Refused { cause: reason.to_owned(), is_final: hello::is_lasting(reason) };
    Failure::new(status(&refused), harmless(reason.as_bytes()))
}

/// Returns the failure of a command that found no leader. The reason may be a member's refusal.
pub(crate) fn by_silence(reason: &str) -> Failure {
    let failure = by_reason(reason);
    if failure.is(Status::Unavailable) { no_quorum(&failure.to_string()) } else { failure }
}

/// Returns the failure of a request that can never succeed. A client is closed if a member denies a
/// request.
pub(crate) fn by_error(client: &Client, error: &Error) -> Failure {
    if let (Error::Closed, Some(refused)) = (error, client.refusal()) {
        return Failure::new(status(&refused), harmless(refused.cause.as_bytes()));
    }
    let status = match error {
        Error::TooLong(_) => Status::Usage,
        Error::UnknownSession | Error::Closed => Status::Unavailable,
    };
    Failure::new(status, harmless(error.to_string().as_bytes()))
}

/// Returns the exit status for a client that a member refuses.
pub(crate) fn status(refused: &Refused) -> Status {
    if hello::names_missing_right(&refused.cause) {
        Status::NotOwner
    } else if hello::names_plain_node(&refused.cause) {
        // The node may also have ended during the handshake.
        Status::Unavailable
    } else if refused.is_final || hello::names_wrong_setting(&refused.cause) {
        Status::Config
    } else {
        Status::Unavailable
    }
}

fn refused(refused: &Refused, what: &str) -> Failure {
    Failure::new(status(refused), format!("{}: {what}", harmless(refused.cause.as_bytes())))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Fails if a known cause is reported as a missing quorum, or if the exit status suggests to
    /// wait where that does not help.
    #[test]
    fn the_cause_that_a_member_gave_comes_first() {
        let cause = "a:1 refuses: this is cluster \"hall\", not \"room\"".to_owned();
        let refused =
            |is_final| by_client(Some(&Refused { cause: cause.clone(), is_final }), "1 of 2");
        assert_eq!(refused(true).to_string(), format!("{cause}: 1 of 2"));
        assert!(refused(true).is(Status::Config) && refused(false).is(Status::Unavailable));
        let silent = by_client(None, "1 of 2").to_string();
        assert!(silent.starts_with("no quorum answers: 1 of 2 "), "{silent}");
        let dead = LinkError::Unreachable("b:1".to_owned(), "no".to_owned());
        let full = LinkError::Refused("a:1".to_owned(), "it is full\u{1b}".to_owned());
        assert!(silent.ends_with(LOST_MAJORITY), "{silent}");
        let nobody = by_members([&dead], "0 of 2").to_string();
        assert_eq!(nobody, format!("no quorum: 0 of 2. {LOST_MAJORITY}"));
        let both = by_members([&dead, &full], "0 of 2");
        assert_eq!(both.to_string(), "a:1 refuses: it is full\\u{1b}: 0 of 2");
    }

    /// Fails if a command ends with the status of a missing quorum, although the user must change a
    /// setting or lacks a right, or if a reason that may pass has another status.
    #[test]
    fn the_status_follows_from_the_reason() {
        let cases = [
            ("only admins may hand over; \"ann\" is none (admins: none)", Status::NotOwner),
            ("a:1 refuses: ann is denied", Status::NotOwner),
            ("a:1 refuses: this node requires TLS: give --certs", Status::Config),
            ("a:1 refuses: it requires a certificate", Status::Config),
            ("a:1 refuses: this is cluster \"hall\", not \"room\"", Status::Config),
            ("a:1 refuses: it does not speak TLS", Status::Unavailable),
            ("node 1 cannot lead", Status::Unavailable),
        ];
        for (reason, status) in cases {
            let failure = by_reason(reason);
            assert!(failure.is(status) && failure.to_string() == reason, "{failure:?}");
        }
        let plain = LinkError::Refused("a:1".to_owned(), "this node requires TLS".to_owned());
        assert!(by_members([&plain], "0 of 2").is(Status::Config));
    }
}
