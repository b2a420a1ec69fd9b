//! `indelible retention`: shows or limits the history that a cluster keeps.

use std::time::{Duration, Instant};

use tokio::time::sleep;

use crate::cli::common::confirm::ConfirmArgs;
use crate::cli::common::exit::{Failure, Status};
use crate::cli::common::remote::RemoteArgs;
use crate::cli::common::unanswered;
use crate::cli::write_line;
use crate::client::{ClusterIdentity, LinkError, Probe, admin};
use crate::cluster::Cluster;
use crate::paxos::{Retain, RetentionPolicy, Slot};
use crate::text::terminal::harmless;
use crate::wire::client::NoChange;
use crate::wire::clocks::span;
use crate::wire::reason::Reason;
use crate::wire::retention::{History, RetentionHold, RetentionReport};

/// Show or limit how much history the cluster keeps.
///
/// By default a cluster keeps everything. Without flags, the command prints the policy, the first
/// slot and the size of the history. With the `all` service, the history includes chat messages,
/// poll results and the events of every topic.
///
/// --max-age and --max-bytes set a policy, replacing the previous one. The members then truncate
/// the oldest history automatically. --before truncates the history once. The command prints what
/// will be deleted, and asks for confirmation. In a script, pass --yes. Truncated history can only
/// be read from an earlier backup. The disk space is freed within seconds.
///
/// Truncation is paused after a restore, and after a jump in log time that the members' monotonic
/// clocks did not confirm. The command reports such a pause, and --resume ends it.
///
/// Exits with status 69 if no leader responds, 77 if the client is not an admin, and 78 if the
/// service keeps all its history.
#[derive(clap::Args)]
#[command(after_long_help = "\
Examples:
  indelible retention -f room.toml
  indelible retention -f room.toml --max-age 90d --max-bytes 10GB
  indelible retention -f room.toml --before 120000 --yes
  indelible retention -f room.toml --off
  indelible retention -f room.toml --resume")]
pub(crate) struct RetentionArgs {
    #[command(flatten)]
    cluster: RemoteArgs,
    /// Truncate history older than this age, such as 90d or 12h
    #[arg(long, env = "INDELIBLE_MAX_AGE", value_name = "DUR", value_parser = parse_age)]
    max_age: Option<u64>,
    /// Truncate the oldest history when the history grows beyond this size, such as 500MB or 10GiB
    #[arg(long, env = "INDELIBLE_MAX_BYTES", value_name = "SIZE", value_parser = parse_size)]
    max_bytes: Option<u64>,
    /// Truncate the history before this slot now, without changing the retention policy
    #[arg(long, env = "INDELIBLE_BEFORE", value_name = "SLOT")]
    #[arg(conflicts_with_all = ["max_age", "max_bytes", "off"])]
    before: Option<u64>,
    /// Disable the retention policy, and keep all history from now on
    #[arg(long, env = "INDELIBLE_OFF", conflicts_with_all = ["max_age", "max_bytes"])]
    off: bool,
    /// Resume automatic truncation, which is paused after a restore from a backup or after the
    /// cluster's clock jumps forward
    #[arg(long, env = "INDELIBLE_RESUME")]
    #[arg(conflicts_with_all = ["max_age", "max_bytes", "off", "before"])]
    resume: bool,
    #[command(flatten)]
    confirm: ConfirmArgs,
}

/// The time within which a leader must answer, and an order must be decided.
const TIMEOUT: Duration = Duration::from_secs(10);

/// The time after which an order that has no effect yet is sent again.
const REPEAT_INTERVAL: Duration = Duration::from_secs(1);

const POLL_INTERVAL: Duration = Duration::from_millis(20);

/// The units of sizes, in ascending order.
const UNITS: [(&str, u64); 9] = [
    ("B", 1),
    ("kB", 1_000),
    ("KiB", 1 << 10),
    ("MB", 1_000_000),
    ("MiB", 1 << 20),
    ("GB", 1_000_000_000),
    ("GiB", 1 << 30),
    ("TB", 1_000_000_000_000),
    ("TiB", 1 << 40),
];

/// The smallest limits. A smaller number is more likely one whose unit was forgotten.
const BYTES_MIN: u64 = 1000;
const AGE_MIN: Duration = Duration::from_secs(1);

const DAY_MS: u64 = 24 * 60 * 60 * 1000;

/// Warns an operator who means to truncate only the chat room of an `all` cluster.
const SHARED_HISTORY: &str = "Truncation deletes the events of every topic, as well as chat \
    messages and poll results. The current values of keys are preserved, as is a topic's latest \
    event if it was appended with keep=true.";

impl RetentionArgs {
    fn order(&self) -> Option<Retain> {
        if self.resume {
            return Some(Retain::Resume);
        }
        let policy = RetentionPolicy::new(self.max_age, self.max_bytes);
        let policy = (self.off || !policy.is_off()).then(|| Retain::Policy(policy, Vec::new()));
        self.before.map(|slot| Retain::Before(Slot(slot))).or(policy)
    }
}

pub(crate) fn run(args: &RetentionArgs) -> Result<(), Failure> {
    let cluster = args.cluster.cluster()?;
    write_line(&describe(&unanswered::run(&cluster, retain(&cluster, args))?))
}

/// Asks the leader for the history of a cluster. With TLS, only admins get an answer.
pub(crate) async fn history(cluster: &Cluster) -> Result<History, Failure> {
    Ok(Leader::of(cluster).await?.ask(None, true).await?.current)
}

/// The history of a cluster, and the reason why its cuts wait.
struct Kept {
    history: History,
    hold: Option<RetentionHold>,
}

/// Carries out the order, if there is one, and returns the history after it.
async fn retain(cluster: &Cluster, args: &RetentionArgs) -> Result<Kept, Failure> {
    let identity = ClusterIdentity::of(cluster);
    let mut leader = Leader::of(cluster).await?;
    let before = leader.kept().await?;
    let Some(order) = args.order() else { return Ok(before) };
    identity.confirm().await.map_err(unanswered::by_link)?;
    if order == Retain::Resume && before.hold.is_none() {
        write_line("Truncation is not paused.")?;
        return Ok(before);
    }
    let RetentionReport { current, planned, .. } = leader.ask(Some(&order), true).await?;
    let ends_hold = match order {
        Retain::Policy(..) => before.hold == Some(RetentionHold::Suspended),
        _ => order == Retain::Resume,
    };
    if planned == current && !ends_hold {
        return Ok(before);
    }
    let cuts = planned.entries < current.entries || planned.policy != current.policy || ends_hold;
    let is_off = matches!(order, Retain::Policy(policy, _) if policy.is_off());
    let is_destructive = cuts && !is_off;
    let mut announcement = announce(&current, &planned);
    if is_destructive && leader.cluster.runs_all() {
        announcement = format!("{announcement} {SHARED_HISTORY}");
    }
    if is_destructive {
        let name = harmless(leader.cluster.short_name().as_bytes());
        let warning = format!("Truncating the history of cluster \"{name}\" cannot be undone.");
        args.confirm.ask_with_plan(&announcement, &warning)?;
    } else {
        write_line(&announcement)?;
    }
    let is_decided = |kept: &Kept| match order {
        Retain::Before(slot) => kept.history.first >= slot,
        _ => kept.history.policy == planned.policy && !(ends_hold && kept.hold.is_some()),
    };
    let start = Instant::now();
    loop {
        leader.ask(Some(&order), false).await?;
        let sent = Instant::now();
        let mut kept = leader.kept().await?;
        while !is_decided(&kept) && sent.elapsed() < REPEAT_INTERVAL {
            sleep(POLL_INTERVAL).await;
            kept = leader.kept().await?;
        }
        if is_decided(&kept) {
            return Ok(kept);
        }
        if start.elapsed() > TIMEOUT {
            return Err(unanswered::no_quorum(
                "timed out waiting for the command to be decided; it may still take effect",
            ));
        }
    }
}

/// The connection to whichever member leads.
struct Leader {
    cluster: Cluster,
    probe: Option<Probe>,
}

impl Leader {
    async fn of(cluster: &Cluster) -> Result<Leader, Failure> {
        let cluster = admin::discover(cluster).await.map_err(unanswered::by_link)?.cluster;
        Ok(Leader { cluster, probe: None })
    }

    async fn kept(&mut self) -> Result<Kept, Failure> {
        // The hold comes first, so that the history has the cut with which a hold has ended.
        let hold = self.call(async |probe| probe.retention_hold().await.map(Ok)).await?;
        Ok(Kept { history: self.ask(None, true).await?.current, hold })
    }

    async fn ask(
        &mut self,
        order: Option<&Retain>,
        is_preview: bool,
    ) -> Result<RetentionReport, Failure> {
        self.call(async |probe| probe.retention(order.cloned(), is_preview).await).await
    }

    /// Repeats a request until a leader answers it, or refuses it for good.
    async fn call<T>(
        &mut self,
        request: impl AsyncFn(&mut Probe) -> Result<Result<T, NoChange>, LinkError>,
    ) -> Result<T, Failure> {
        let start = Instant::now();
        while start.elapsed() < TIMEOUT {
            if self.probe.is_none() {
                self.probe = admin::wait_for_leader(&self.cluster, None).await.map(|it| it.0);
            }
            let Some(probe) = &mut self.probe else { break };
            match request(probe).await {
                Ok(Ok(answer)) => return Ok(answer),
                Ok(Err(NoChange { why, passes: false })) => return Err(refused(&why)),
                Ok(Err(_)) | Err(_) => self.probe = None,
            }
            sleep(POLL_INTERVAL).await;
        }
        Err(unanswered::no_leader())
    }
}

fn refused(why: &str) -> Failure {
    match Reason::parse(why) {
        None => Failure::new(
            Status::Config,
            format!("nothing was changed: {}", harmless(why.as_bytes())),
        ),
        reason => unanswered::with_reason(reason, why),
    }
}

/// Says what an order changes.
fn announce(current: &History, planned: &History) -> String {
    let goes = match current.entries.saturating_sub(planned.entries) {
        0 => "No entries will be deleted immediately".to_owned(),
        entries => format!(
            "The history before slot {} will be deleted now: {entries} of {} entries, {}",
            planned.first,
            current.entries,
            size(current.bytes.saturating_sub(planned.bytes))
        ),
    };
    if planned.policy == current.policy {
        return format!("{goes}.");
    }
    let (from, to) = (policy(current.policy), policy(planned.policy));
    // The unit `m` means minutes, and is easily taken for months.
    let age = planned.policy.max_age_ms.map(|ms| format!(", which keeps {} of history", span(ms)));
    format!(
        "The policy will change from \"{from}\" to \"{to}\"{}. {goes}.",
        age.unwrap_or_default()
    )
}

fn describe(Kept { history, hold }: &Kept) -> String {
    let History { first, entries, bytes, .. } = *history;
    let (policy, size) = (policy(history.policy), size(bytes));
    let hold = hold.map(|hold| format!("\n{}", hold.warning())).unwrap_or_default();
    format!(
        "policy      {policy}\nfirst slot  {first}\nsize        {size} in {entries} entries{hold}"
    )
}

/// Formats a policy as the flags that set it.
pub(super) fn policy(policy: RetentionPolicy) -> String {
    let age = policy.max_age_ms.map(|ms| match ms % DAY_MS {
        0 => format!("--max-age {}d", ms / DAY_MS),
        _ => format!("--max-age {}", humantime::format_duration(Duration::from_millis(ms))),
    });
    let bytes = policy.max_bytes.map(|bytes| {
        let (name, unit) = UNITS.iter().rfind(|(_, unit)| bytes % unit == 0).unwrap_or(&UNITS[0]);
        format!("--max-bytes {}{name}", bytes / unit)
    });
    let limits: Vec<String> = age.into_iter().chain(bytes).collect();
    if limits.is_empty() { "off: keep everything".to_owned() } else { limits.join(" ") }
}

fn size(bytes: u64) -> String {
    match UNITS.iter().skip(1).step_by(2).rfind(|(_, unit)| bytes >= *unit) {
        Some((name, unit)) => format!("{:.1} {name}", bytes as f64 / *unit as f64),
        None => format!("{bytes} B"),
    }
}

/// Parses an age, and returns it in milliseconds.
fn parse_age(text: &str) -> Result<u64, String> {
    match humantime::parse_duration(text.trim()) {
        Ok(age) if age < AGE_MIN => {
            Err("the minimum age is 1s. To keep all history, pass --off".to_owned())
        }
        Ok(age) => Ok(u64::try_from(age.as_millis()).unwrap_or(u64::MAX)),
        Err(_) => Err("expected an age such as 90d or 12h".to_owned()),
    }
}

/// Parses a size with a unit in any case. `M` means `MB`, and no unit means bytes.
fn parse_size(text: &str) -> Result<u64, &'static str> {
    const FORM: &str = "expected a size such as 500MB or 10GiB";
    let number = text.trim().trim_end_matches(|char: char| char.is_ascii_alphabetic());
    let short = |name: &str| {
        let name = name.to_ascii_lowercase();
        name.strip_suffix('b').unwrap_or(&name).to_owned()
    };
    let given = short(&text.trim()[number.len()..]);
    let (_, unit) = UNITS.iter().find(|(name, _)| short(name) == given).ok_or(FORM)?;
    let number: f64 = number.trim().parse().map_err(|_| FORM)?;
    let bytes = Some((number * *unit as f64).round() as u64).filter(|bytes| *bytes >= BYTES_MIN);
    bytes.ok_or("the minimum size is 1kB. Add a unit, as in 10GB, or pass --off to keep everything")
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Fails if a unit is misread, or if a number without its unit cuts nearly everything.
    #[test]
    fn limits_are_read_as_typed_and_shown_as_flags() {
        let sizes = [("10GB", "10GB"), (" 10 gb", "10GB"), ("1.5M", "1500kB"), ("64Ki", "64KiB")];
        for (typed, shown) in sizes.into_iter().chain([("4096", "4KiB"), ("1001B", "1001B")]) {
            let limits = RetentionPolicy::new(parse_age("90d").ok(), parse_size(typed).ok());
            assert_eq!(policy(limits), format!("--max-age 90d --max-bytes {shown}"));
        }
        for typed in ["10", "0", "", "GB", "-5GB", "1,5GB", "10 GiBs", "nan"] {
            assert!(parse_size(typed).is_err(), "{typed}");
        }
        assert!(parse_age("90").is_err() && parse_age("0s").is_err());
    }
}
