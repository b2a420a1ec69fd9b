//! Builds the error message and exit status for a request that was refused or timed out.

use std::time::Duration;

use super::exit::{Cause, Failure, Status};
use crate::client::{
    Client, Diagnosis, Error, ErrorKind, LinkError, NO_LEADER, Refused, leased, local_status_hint,
    obstacle,
};
use crate::cluster::Cluster;
use crate::text::terminal::harmless;
use crate::tools::blocking::Blocking;
use crate::wire::reason::{Kind, Reason};

/// Runs the calls of a command to their end. A failure is [`explained`].
pub(crate) fn run<T>(
    cluster: &Cluster,
    calls: impl Future<Output = Result<T, Failure>>,
) -> Result<T, Failure> {
    let runtime = crate::cli::runtime()?;
    runtime.wait_for(calls).map_err(|failure| runtime.wait_for(explained(cluster, failure)))
}

/// Returns the failure for unanswered requests: the refusal, if any, or else a diagnosis.
pub(crate) async fn by_client(cluster: &Cluster, refusal: Option<&Refused>, what: &str) -> Failure {
    match refusal {
        Some(refusal) => refused(refusal, what),
        None => by_diagnosis(&Diagnosis::of(cluster).await, what),
    }
}

/// Like [`by_client`], for a client that no member refuses.
pub(crate) fn by_diagnosis(diagnosis: &Diagnosis, what: &str) -> Failure {
    let symptom = if diagnosis.has_majority() {
        format!("timed out: {what}. Unacknowledged writes may still be applied")
    } else {
        format!("no quorum is available: {what}{}", local_status_hint())
    };
    let line = format!("{symptom}. {}", diagnosis.advice());
    Failure::new(status_of_diagnosis(diagnosis), harmless(line.as_bytes()))
}

fn status_of_diagnosis(diagnosis: &Diagnosis) -> Status {
    status_of(diagnosis.obstacle().and_then(LinkError::reason), false)
}

/// If `failure` blames a lost majority, asks the members for the real cause and adds the
/// advice. Returns other failures unchanged.
pub(crate) async fn diagnosed(cluster: &Cluster, failure: Failure) -> Failure {
    let Some(symptom) = failure.quorum_symptom() else { return failure };
    let diagnosis = Diagnosis::of(cluster).await;
    if diagnosis.has_majority() {
        return with_advice("the request timed out, and its outcome is unknown", &diagnosis);
    }
    with_advice(symptom, &diagnosis).with_cause(Cause::NoQuorum)
}

/// Like [`diagnosed`], for a symptom that holds even if a majority answers.
pub(crate) async fn explained(cluster: &Cluster, failure: Failure) -> Failure {
    let Some(symptom) = failure.quorum_symptom() else { return failure };
    with_advice(symptom, &Diagnosis::of(cluster).await)
}

/// Returns the failure with this symptom, and the cause and the remedy that the diagnosis finds.
/// It has no pointer to `status`, because a diagnosis reports what that command would show.
pub(crate) fn with_advice(symptom: &str, diagnosis: &Diagnosis) -> Failure {
    let advice = harmless(diagnosis.advice().as_bytes());
    Failure::new(status_of_diagnosis(diagnosis), symptom).and(advice)
}

/// Returns the failure of a command that found no majority. Only a diagnosis adds a remedy.
pub(crate) fn no_quorum(symptom: &str) -> Failure {
    Failure::new(Status::Unavailable, symptom).with_cause(Cause::Unanswered)
}

/// Returns the failure of a command that found no leader.
pub(crate) fn no_leader() -> Failure {
    no_quorum(NO_LEADER).and_see_status()
}

/// Returns the failure of a lock or poll request that got no response within `timeout`.
pub(crate) fn timed_out(timeout: Duration) -> Failure {
    no_quorum(&leased::describe_silence(timeout)).and_see_status()
}

/// Returns the failure of a command that asked each member and got these errors.
pub(crate) fn by_members<'e>(
    errors: impl IntoIterator<Item = &'e LinkError>,
    what: &str,
) -> Failure {
    match obstacle(errors) {
        Some(error) => {
            let cause = harmless(error.to_string().as_bytes());
            Failure::new(status_of(error.reason(), false), format!("{cause} ({what})"))
        }
        None => no_quorum(&format!("no quorum: {what}")),
    }
}

/// Returns the failure of a command whose connection to a member was refused or broke.
pub(crate) fn by_link(error: LinkError) -> Failure {
    with_reason(error.reason(), &error.to_string())
}

/// Returns the failure for a member's refusal, given the text of the refusal.
pub(crate) fn by_reason(sentence: &str) -> Failure {
    with_reason(Reason::parse(sentence), sentence)
}

/// Returns a failure with the message `line`, and the exit status that fits `reason`.
pub(crate) fn with_reason(reason: Option<Reason>, line: &str) -> Failure {
    let status = status_of(reason, reason.is_some_and(Reason::is_permanent));
    Failure::new(status, harmless(line.as_bytes()))
}

/// Returns the failure for a permanent client error. If a member's refusal closed the client, the
/// message is that refusal.
pub(crate) fn by_error(client: &Client, error: &Error) -> Failure {
    if error.kind() == ErrorKind::Closed
        && let Some(refused) = client.refusal()
    {
        return Failure::new(status(&refused), harmless(refused.cause.as_bytes()));
    }
    let status = status_of_kind(error.kind()).unwrap_or(Status::Unavailable);
    Failure::new(status, harmless(error.to_string().as_bytes()))
}

/// Returns the exit status for a client error of this kind, or `None` if the status depends on the
/// command or on a member's refusal.
pub(crate) fn status_of_kind(kind: ErrorKind) -> Option<Status> {
    match kind {
        ErrorKind::DiskFull
        | ErrorKind::HistoryIndexFull
        | ErrorKind::LocksFull
        | ErrorKind::SessionsFull => Some(Status::Disk),
        ErrorKind::RequestTooLong | ErrorKind::ReplyTooLong | ErrorKind::HistoryGone => {
            Some(Status::Usage)
        }
        ErrorKind::HistoryLost => Some(Status::Disk),
        ErrorKind::TimedOut => Some(Status::Unavailable),
        ErrorKind::UnreadableReply => Some(Status::Config),
        ErrorKind::SessionEnded | ErrorKind::Closed | ErrorKind::Refused => None,
    }
}

/// Returns the failure of a message that the chat room has refused for this reason.
pub(crate) fn by_room(why: &str) -> Failure {
    let why = harmless(why.as_bytes());
    Failure::new(Status::NotOwner, format!("the chat room rejected the message: {why}"))
}

/// Returns the exit status for a client that a member refuses.
pub(crate) fn status(refused: &Refused) -> Status {
    status_of(Reason::parse(&refused.cause), refused.is_final)
}

/// Maps a refusal to an exit status. `is_final` says whether all members refuse permanently.
fn status_of(reason: Option<Reason>, is_final: bool) -> Status {
    match reason.map(Reason::kind) {
        Some(Kind::Permission) => Status::NotOwner,
        // The cluster may be moving to TLS, and the node may have a certificate soon.
        Some(Kind::Plaintext) => Status::Unavailable,
        Some(Kind::Certificate) => Status::Config,
        _ if is_final => Status::Config,
        _ => Status::Unavailable,
    }
}

/// Returns the failure of a client that a member refuses.
pub(crate) fn refused(refused: &Refused, what: &str) -> Failure {
    Failure::new(status(refused), format!("{} ({what})", harmless(refused.cause.as_bytes())))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::client::STATUS_HINT;
    use crate::rsm::Caller;

    /// Fails if a known cause is reported as a missing quorum, or if the exit status suggests a
    /// retry although the error is permanent.
    #[test]
    fn the_cause_that_a_member_gave_comes_first() {
        let cause = "a:1 rejected the request: this is cluster \"hall\", not \"room\"".to_owned();
        let refused = |is_final| refused(&Refused { cause: cause.clone(), is_final }, "1 of 2");
        assert_eq!(refused(true).to_string(), format!("{cause} (1 of 2)"));
        assert!(refused(true).is(Status::Config) && refused(false).is(Status::Unavailable));
        let dead = LinkError::Unreachable("b:1".to_owned(), "no".to_owned());
        let full = LinkError::Refused("a:1".to_owned(), "it is full\u{1b}".to_owned());
        let nobody = by_members([&dead], "0 of 2").to_string();
        assert_eq!(nobody, "no quorum: 0 of 2");
        let both = by_members([&dead, &full], "0 of 2");
        assert_eq!(both.to_string(), "a:1 rejected the request: it is full\\u{1b} (0 of 2)");
    }

    /// Fails if a timeout gets no diagnosis, or if a diagnosis is decided by the text of a failure.
    #[test]
    fn only_a_missing_quorum_is_diagnosed() {
        let silent = leased::Error::Silent(Duration::from_secs(2));
        let plain = Failure::new(Status::Unavailable, &silent);
        assert_eq!(plain.quorum_symptom(), None);
        let line = "no quorum responded within 2s (see `indelible status -f FILE`)";
        let timed_out = Failure::from(silent);
        assert_eq!(timed_out.quorum_symptom(), Some("no quorum responded within 2s"));
        assert_eq!([timed_out.to_string(), plain.to_string()], [line; 2]);
        assert_eq!(Failure::from(leased::Error::Over).quorum_symptom(), None);
        assert_eq!(no_quorum("no member leads").quorum_symptom(), Some("no member leads"));
    }

    /// Fails unless transient errors exit as "no quorum", and configuration and permission errors
    /// do not.
    #[test]
    fn the_status_follows_from_the_reason() {
        let ann = Caller { name: "ann", is_member: false, admins: &Default::default() };
        let not_admin = ann.must_be_admin_to("hand over").expect_err("no admin");
        assert_eq!(not_admin, "only admins may hand over; \"ann\" is not an admin (admins: none)");
        let cases = [
            (&*not_admin, Status::NotOwner),
            ("a:1 rejected the request: access denied for \"ann\"", Status::NotOwner),
            ("a:1 rejected the request: this node requires TLS; pass --certs", Status::Config),
            ("a:1 rejected the request: a client certificate is required", Status::Config),
            ("a:1 rejected the request: this is cluster \"hall\", not \"room\"", Status::Config),
            (
                "a:1 rejected the request: this is cluster \"hall\", not \"only admins may \"",
                Status::Config,
            ),
            (
                "a:1 rejected the request: the node does not use TLS (pass --tls prefer while the \
                 cluster is migrating to TLS)",
                Status::Unavailable,
            ),
            ("certificates.example:1 does not answer: no greeting in time", Status::Unavailable),
            ("node 1 cannot lead", Status::Unavailable),
        ];
        for (reason, status) in cases {
            let failure = by_reason(reason);
            assert!(failure.is(status) && failure.to_string() == reason, "{failure:?}");
        }
    }

    /// Fails if the pointer is part of the symptom, which a diagnosis keeps.
    #[test]
    fn a_diagnosis_replaces_the_pointer_to_status() {
        assert_eq!(no_leader().to_string(), format!("{NO_LEADER}{STATUS_HINT}"));
        assert_eq!(no_leader().quorum_symptom(), Some(NO_LEADER));
    }

    /// Fails if a period in a path ends the symptom, or if a new symptom drops the advice.
    #[test]
    fn a_failure_keeps_its_symptom_and_advice_separate() {
        let failure = Failure::new(Status::Disk, "vol. 1 is corrupted").and("Replace it");
        assert_eq!(failure.symptom(), "vol. 1 is corrupted");
        assert_eq!(failure.with_symptom("it is lost").to_string(), "it is lost. Replace it");
    }
}
