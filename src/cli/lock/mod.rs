//! `indelible lock` and the related commands of the lock service.
//!
//! `lock` acquires locks and then runs a command, reads a script (`script`), or prints the tokens.
//! With a command, `lock` runs as three processes: the shell's child (`front`), the owner of the
//! session (`keeper`), and a `sentinel`. The command starts through `tied`, and `arrivals`,
//! `control_group` and `stop` handle its signals. The module `commands` has `unlock`, `ls`, `show`,
//! `check` and `break`. `nested` ties a command to the commands around it, and `output` formats all
//! output.

mod arrivals;
mod commands;
mod control_group;
mod descendants;
mod front;
mod keeper;
mod nested;
mod output;
mod script;
mod sentinel;
mod signals;
mod stop;
mod tied;
mod waiting;
mod work;

use std::ffi::OsString;
use std::io::IsTerminal;
use std::os::unix::ffi::OsStrExt;
use std::path::PathBuf;

use bytes::Bytes;
use clap::Subcommand;
use tokio::time::Instant;

use super::common::exit::{Failure, Status};
use super::common::message_loss::LossArgs;
use super::common::remote::RemoteArgs;
use super::common::unanswered;
use crate::client::Way;
use crate::cluster::{Cluster, Service};
use crate::paxos::{NodeId, Slot};
use crate::services::lock::client::{Error, LockClient, Outcome, Terms, Want};
use crate::services::lock::{Ask, ServiceMessage, names};
use crate::text::invocation::PROGRAM;
use crate::tools::blocking::Blocking;
use crate::wire::service_tag;

use arrivals::Arrivals;
pub(super) use commands::{
    BreakArgs, CheckArgs, LsArgs, ShowArgs, UnlockArgs, run_break, run_check, run_ls, run_show,
    run_unlock,
};
use keeper::Front;
use output::Output;
pub(super) use output::{shown_id, text, time};
pub(super) use tied::{TiedArgs, run_tied};

/// Hold locks while a command runs; list, show, check and break locks.
///
/// `lock` waits until it has acquired all the named locks, runs the command, and releases the locks
/// when the command exits. Everything after `--` is the command, which receives its fencing token
/// in INDELIBLE_LOCK_TOKEN. With a command, --json prints to stderr. Without a command, `lock`
/// requires --ttl, prints each lock with its fencing token and session ID, and exits. The locks are
/// then held until you run `indelible unlock` or the lease expires.
///
/// While another session holds a lock, `lock` retries with random backoff. With --wait it joins a
/// FIFO queue instead, and with --nowait it exits immediately. A request that would cause a
/// deadlock is rejected, and the error shows the cycle. If `lock` runs inside the command of
/// another `lock`, its request counts as a request by the outer holder.
///
/// `lock` renews its session's lease while the command runs, even while the job is suspended
/// (Ctrl-Z). If no quorum responds, `lock` sends the command SIGTERM when 40% of --ttl remains and
/// SIGKILL when 10% remains, before the cluster can grant the lock to another session. The command
/// is also terminated if the lock is broken, or if only the `lock` process is killed or suspended.
/// `lock` cannot terminate other users' processes (sudo), and cannot track processes that another
/// service starts for the command (systemd-run, docker, ssh). If the whole machine is paused
/// (suspend, a frozen container), the fencing token is the only protection: the protected resource
/// must reject any token lower than the highest it has seen.
///
/// A command that exits on its own may leave processes behind, which keep running without the lock.
/// If a signal terminates the job, the lock is held until the processes that were running at that
/// moment have exited, and any that did not receive the signal are sent SIGTERM. Daemons (setsid
/// -f) and processes started after the signal keep running. To kill the processes that `lock` is
/// waiting for, press Ctrl-C again or `kill` the `lock` process. SIGTERM, SIGHUP, SIGINT, SIGQUIT,
/// SIGUSR1 and SIGUSR2 are forwarded after half a second, unless the command received them
/// directly. Signals that are ignored at startup (nohup) stay ignored.
///
/// A lock may also be named `ls`, `show`, `check` or `break`. For example, `lock ls -- COMMAND`
/// holds the lock named `ls`.
///
/// Exit status: the command's exit status; 128 + N if signal N terminated the command; 126 or 127
/// if the command cannot be run; 75 if a lock is busy, --wait times out, or the request would
/// deadlock (use -E to change this status); 76 if the lock was lost while the command was running;
/// 69 if no quorum responds; 64 for invalid arguments.
#[derive(clap::Args)]
#[command(args_conflicts_with_subcommands = true)]
#[command(subcommand_negates_reqs = true, disable_help_subcommand = true)]
#[command(subcommand_value_name = "ls|show|check|break")]
#[command(after_long_help = "\
Examples:
  indelible lock backup -- rsync -a /home /mnt
  indelible lock --nowait -E 0 nightly -- ./report
  indelible lock a,b,c --wait 30s -- ./move
  indelible lock maintenance --ttl 1h
  indelible lock ls
  indelible lock --script -
  printf 'lock x\\nlock y\\nunlock x\\n' | indelible lock --script -")]
pub(super) struct LockArgs {
    #[command(subcommand)]
    about: Option<LockCommand>,
    /// Comma-separated lock names. Each name can be up to 1024 bytes long, and surrounding
    /// whitespace is ignored
    #[arg(required_unless_present = "script", value_name = "NAME[,NAME..]")]
    names: Option<OsString>,
    /// Treat the argument as a single lock name instead of splitting it at commas
    #[arg(long, env = "INDELIBLE_ONE", overrides_with = "one")]
    one: bool,
    /// Do not wait: exit with status 75 if a lock is busy
    #[arg(long, short = 'n', env = "INDELIBLE_NOWAIT", conflicts_with = "wait")]
    nowait: bool,
    /// Maximum time to wait for a lock that is busy
    #[arg(long, short = 'w', env = "INDELIBLE_LOCK_WAIT", value_name = "DUR")]
    wait: Option<humantime::Duration>,
    /// Exit status to use instead of 75 if the locks cannot be acquired
    #[arg(long, short = 'E', env = "INDELIBLE_CONFLICT_EXIT_CODE", value_name = "N")]
    conflict_exit_code: Option<u8>,
    /// Read `lock NAME`, `unlock NAME` and `list [PREFIX]` commands from this file, run them in a
    /// single session, and print each response. Pass `-` to run each line of standard input as it
    /// arrives. A prompt is shown if standard input is a terminal. All locks are released on exit
    #[arg(long, env = "INDELIBLE_SCRIPT", value_name = "FILE")]
    #[arg(conflicts_with_all = ["names", "command", "wait"])]
    script: Option<PathBuf>,
    /// Command to run, with its arguments
    #[arg(last = true, value_name = "COMMAND")]
    command: Vec<OsString>,
    #[command(flatten)]
    session: SessionArgs,
}

/// The commands that list, show, check and break locks.
#[derive(Subcommand)]
enum LockCommand {
    #[command(about = "List the locks that are held")]
    Ls(LsArgs),
    #[command(about = "Show who holds a lock and who is waiting for it")]
    Show(ShowArgs),
    #[command(about = "Check whether a fencing token is still valid for a lock")]
    Check(CheckArgs),
    #[command(about = "Revoke a lock from its holder")]
    Break(BreakArgs),
}

/// Flags of every command that uses the lock service.
#[derive(clap::Args)]
pub(crate) struct SessionArgs {
    /// Print JSON, one object per line
    #[arg(long, env = "INDELIBLE_JSON")]
    json: bool,
    #[command(flatten)]
    cluster: RemoteArgs,
    /// Duration of the session's lease. If the cluster does not hear from this client for this
    /// long, the session expires and its locks are released. Defaults to 10s, but is required to
    /// acquire a lock without a command
    #[arg(long, env = "INDELIBLE_TTL", value_name = "DUR", help_heading = SESSION)]
    ttl: Option<humantime::Duration>,
    /// Exit with status 69 after this long without a response from a quorum
    #[arg(long, env = "INDELIBLE_CONNECT_TIMEOUT", default_value = "5s", value_name = "DUR")]
    #[arg(help_heading = SESSION)]
    connect_timeout: humantime::Duration,
    /// Replica to send each request to first: `leader`, `random`, `hash`, or a node ID. With
    /// `hash`, requests for the same locks always go to the same replica
    #[arg(long, env = "INDELIBLE_ROUTE", default_value = "leader", value_parser = way)]
    #[arg(help_heading = SESSION)]
    route: Way,
    /// Report on stderr which replica each request is sent to first. Retries and reads go to the
    /// leader
    #[arg(long, short = 'v', env = "INDELIBLE_VERBOSE", help_heading = SESSION)]
    verbose: bool,
    /// Label that identifies this lock holder to other clients. Defaults to `user@host pid N`
    #[arg(long, env = "INDELIBLE_LABEL", help_heading = SESSION)]
    label: Option<String>,
    #[command(flatten)]
    lossy: LossArgs,
}

/// The heading of the flags about a session in `--help`.
pub(super) const SESSION: &str = "Session";

/// If the word after `lock` names a subcommand, rewrites the line to treat it as a lock name.
pub(super) fn with_name(line: &[OsString]) -> Option<Vec<OsString>> {
    let mut at = 1;
    while let Some(word) = line.get(at).filter(|word| word.as_bytes().starts_with(b"--log")) {
        at += if word == "--log" { 2 } else { 1 };
    }
    let [lock, word] = line.get(at..at + 2)? else { return None };
    let is_command = lock == "lock" && word.to_str().is_some_and(LockCommand::has_subcommand);
    is_command.then(|| {
        let mut line = line.to_vec();
        // clap sees no subcommand after a flag. `--one` is harmless, as these words have no comma.
        line.insert(at + 1, "--one".into());
        line
    })
}

impl LockArgs {
    /// Whether `--json` applies to stderr. It does if stdout belongs to a command.
    pub(super) fn prints_json_to_stderr(&self) -> bool {
        let session = match &self.about {
            Some(LockCommand::Ls(args)) => &args.common,
            Some(LockCommand::Show(args)) => &args.common,
            Some(LockCommand::Check(args)) => &args.common,
            Some(LockCommand::Break(args)) => &args.common,
            None if !self.command.is_empty() => return self.session.json,
            None => &self.session,
        };
        session.prints_json_to_stderr()
    }

    fn output(&self) -> Output {
        Output { has_command: !self.command.is_empty(), ..self.session.output() }
    }
}

impl SessionArgs {
    /// Whether `--json` applies to stderr. It does if `--verbose` reports the requests there.
    pub(super) fn prints_json_to_stderr(&self) -> bool {
        self.json && self.verbose
    }

    fn cluster(&self) -> Result<Cluster, Failure> {
        let cluster = self.cluster.cluster_of(Service::Lock)?;
        if let Way::Node(node) = self.route
            && cluster.member(node).is_none()
        {
            let line = format!("--route {}: the cluster has no such member", node.0);
            return Err(Failure::new(Status::Usage, line));
        }
        Ok(cluster)
    }

    /// Opens a session with these options. Must run inside a tokio runtime.
    fn open(&self, cluster: &Cluster) -> Result<LockClient, Failure> {
        let (ttl, timeout) = (self.ttl.map_or(TTL_DEFAULT, Into::into), *self.connect_timeout);
        if !(TTL_MIN..=TTL_MAX).contains(&ttl) {
            let line =
                format!("--ttl {}: must be between 200ms and 30d", humantime::format_duration(ttl));
            return Err(Failure::new(Status::Usage, line));
        }
        let label = Bytes::from(self.label.clone().unwrap_or_else(own_label));
        let terms =
            Terms { ttl, patience: timeout, way: self.route, loss: self.lossy.loss(), label };
        let client = LockClient::open(cluster, terms);
        if self.verbose {
            let (mut routes, output, is_tagged) =
                (client.routes(), self.output(), cluster.runs_all());
            tokio::spawn(async move {
                while let Some((node, request)) = routes.recv().await {
                    let body = if is_tagged {
                        service_tag::untagged(service_tag::LOCK, &request.body)
                    } else {
                        Some(request.body)
                    };
                    if let Some(ask) = body.and_then(|body| Ask::decode(&body)) {
                        output.routed(request.number.0, &ask, node);
                    }
                }
            });
        }
        Ok(client)
    }

    /// Returns the flags with which another command reaches the same cluster.
    fn cluster_flags(&self) -> Result<Vec<OsString>, Failure> {
        let mut flags = self.cluster.offline().to_flags()?;
        let mut line = std::env::args_os();
        while let Some(word) = line.next() {
            let name = word.as_bytes().split(|byte| *byte == b'=').next().unwrap_or_default();
            if name == b"--certs" || name == b"--tls" {
                let value = if name == word.as_bytes() { line.next() } else { None };
                flags.extend([word].into_iter().chain(value));
            }
        }
        Ok(flags)
    }

    fn output(&self) -> Output {
        Output { json: self.json, has_command: false }
    }
}

/// The time to live of a session that this process renews.
const TTL_DEFAULT: std::time::Duration = std::time::Duration::from_secs(10);

/// Minimum time to live of a session, which must span four keep-alives.
const TTL_MIN: std::time::Duration = std::time::Duration::from_millis(200);

/// Maximum time to live of a session.
const TTL_MAX: std::time::Duration = std::time::Duration::from_hours(30 * 24);

pub(super) fn run(args: LockArgs) -> Result<(), Failure> {
    match &args.about {
        Some(LockCommand::Ls(args)) => run_ls(args),
        Some(LockCommand::Show(args)) => run_show(args),
        Some(LockCommand::Check(args)) => run_check(args),
        Some(LockCommand::Break(args)) => run_break(args),
        None => run_lock(&args).map_err(|failure| args.output().reported(failure)),
    }
}

fn run_lock(args: &LockArgs) -> Result<(), Failure> {
    let output = args.output();
    let front = keeper::front()?;
    if !args.command.is_empty() && front.is_none() {
        return front::run(output);
    }
    let cluster = args.session.cluster()?;
    if let Some(hint) = hint(args) {
        super::common::logging::print(&hint);
    }
    if args.command.is_empty() && args.script.is_none() && args.session.ttl.is_none() {
        let line = "`lock` without a command does not renew its lease; pass --ttl DUR to set how \
                    long the lock is held, or pass a command after --";
        return Err(Failure::new(Status::Usage, line));
    }
    let runtime = super::runtime()?;
    let done = runtime.wait_for(async {
        if let Some(script) = &args.script {
            return script::run(&args.session, &cluster, script).await;
        }
        hold(args, &cluster, front).await
    });
    let done = done.map_err(|failure| runtime.wait_for(output.diagnosed(&cluster, failure)));
    runtime.shutdown_background();
    done
}

/// Returns a hint if the lock name looks like a mistyped subcommand.
fn hint(args: &LockArgs) -> Option<String> {
    let name = args.names.as_ref()?.to_str().filter(|_| args.command.is_empty())?;
    let meant = match name.trim().to_lowercase().as_str() {
        "ls" | "list" | "status" => "ls",
        "show" | "info" => "show",
        "check" => "check",
        "break" => "break",
        _ => return None,
    };
    Some(format!(
        "indelible: note: {name:?} is the name of a lock here. Did you mean `{PROGRAM} lock \
         {meant}`? If so, put any flags after the subcommand"
    ))
}

async fn hold(args: &LockArgs, cluster: &Cluster, front: Option<Front>) -> Result<(), Failure> {
    let names = names(args.names.as_deref().unwrap_or_default(), args.one);
    let output = args.output();
    let mut arrivals = Arrivals::open(front)?;
    let want = match (args.nowait, args.wait) {
        (true, _) => Want::Now,
        (false, Some(wait)) => Want::Queue(Instant::now().checked_add(*wait)),
        (false, None) => Want::Again(None),
    };
    let (client, tokens) = loop {
        let mut client = args.session.open(cluster)?;
        let outcome = tokio::select! {
            outcome = get(args, &mut client, &names, want, output) => outcome?,
            (_, signal) = arrivals.next() => {
                // The locks may be granted by now: release them at once.
                let _ = client.end().await;
                return Err(signals::end_of(signal.as_raw()));
            }
        };
        match outcome {
            Some(tokens) => break (client, tokens),
            None if want == Want::Now => return Err(output.failed(&Error::Over)),
            // The session expired while this job or the machine was suspended, so retry.
            None => (),
        }
    };
    output.granted(&tokens, client.id())?;
    let Some(front) = front else {
        if !output.json && std::io::stdout().is_terminal() {
            let flags = args.session.cluster_flags()?;
            output::explain_lease(&tokens, client.id(), client.terms().ttl, &flags);
        }
        return Ok(());
    };
    match keeper::start(&client, &tokens, &args.command, front, &arrivals, output) {
        Ok(supervisor) => supervisor.run(arrivals).await,
        Err(error) => {
            let _ = client.end().await;
            Err(Failure::system(&error))
        }
    }
}

/// Returns the tokens of the locks; `None` if the session ended before they were granted.
async fn get(
    args: &LockArgs,
    client: &mut LockClient,
    names: &[Bytes],
    want: Want,
    output: Output,
) -> Result<Option<Vec<(Bytes, Slot)>>, Failure> {
    let failed = |error| output.failed(&error);
    let above = match want {
        Want::Now => None,
        Want::Again(_) | Want::Queue(_) => {
            nested::held_above(client, names).await.map_err(failed)?
        }
    };
    let failure = if let Some((name, hold)) = above {
        output.own_wait(&name, &hold, client.id())
    } else {
        let questions = client.questions();
        let outcome = tokio::select! {
            outcome = nested::lock(client, names, want) => outcome,
            never = waiting::explain(questions, names) => match never {},
        };
        match outcome {
            Ok(Some(Outcome::Granted(tokens))) => {
                let limit = *args.session.connect_timeout;
                return match tokio::time::timeout(limit, keeper::has_time_to_spare(client)).await {
                    Ok(is_alive) => Ok(is_alive.then_some(tokens)),
                    Err(_) => Err(failed(Error::Silent(limit))),
                };
            }
            Err(Error::Over) => return Ok(None),
            Ok(Some(outcome)) => output.refused(client, outcome).await,
            Ok(None) => output.ended(
                Status::Config,
                "a nested `lock` cannot wait until the cluster activates a newer service version; \
                 make sure that all members are running and upgraded",
            ),
            Err(error) => return Err(failed(error)),
        }
    };
    let _ = client.end().await;
    Err(match args.conflict_exit_code {
        Some(code) if failure.is(Status::Busy) => failure.with_code(code),
        Some(_) | None => failure,
    })
}
impl From<&Error> for Status {
    fn from(error: &Error) -> Status {
        match error {
            Error::Refused(refused) => unanswered::status(refused),
            Error::Over => Status::LockLost,
            error => unanswered::status_of_kind(error.kind()).unwrap_or(Status::Internal),
        }
    }
}

/// Returns the names of locks in an argument.
fn names(argument: &std::ffi::OsStr, one: bool) -> Vec<Bytes> {
    let argument = argument.as_bytes();
    if one { vec![Bytes::copy_from_slice(names::cut(argument))] } else { names::list(argument) }
}

fn way(text: &str) -> Result<Way, String> {
    match text {
        "leader" => Ok(Way::Leader),
        "random" => Ok(Way::Random),
        "hash" => Ok(Way::Hash),
        id => id
            .parse()
            .map(|id| Way::Node(NodeId(id)))
            .map_err(|_| "expected leader, random, hash or a node ID".to_owned()),
    }
}

/// Returns the default label: user, host and process.
fn own_label() -> String {
    let user = std::env::var("USER").or_else(|_| std::env::var("LOGNAME"));
    let user = user.unwrap_or_else(|_| format!("uid {}", rustix::process::getuid().as_raw()));
    let host = rustix::system::uname().nodename().to_string_lossy().into_owned();
    // Use the front's process id, which is the `indelible lock` that users see in `ps`.
    let pid = std::env::var(front::FRONT_VARIABLE);
    format!("{user}@{host} pid {}", pid.unwrap_or_else(|_| std::process::id().to_string()))
}

#[cfg(test)]
mod tests {
    use std::ffi::OsStr;

    use clap::FromArgMatches;

    use super::super::{Cli, Command, parse};
    use super::*;

    /// Fails if a comma always separates names, or never does, or if bytes that are not text get
    /// lost.
    #[test]
    fn names_are_any_bytes_with_commas_between() {
        let given = OsStr::from_bytes(b" a, b\xff,");
        assert_eq!(names(given, false), [&b"a"[..], &b"b\xff"[..], &b""[..]]);
        assert_eq!(names(given, true), [&b"a, b\xff,"[..]]);
        let ways = ["leader", "random", "hash", "4"].map(|text| way(text).ok());
        let expected = [Way::Leader, Way::Random, Way::Hash, Way::Node(NodeId(4))].map(Some);
        assert_eq!(ways, expected);
        way("-1").expect_err("no id");
    }

    /// Returns how `line` is parsed: as a subcommand, or as holding a lock of that name.
    fn meant(line: &str) -> String {
        let line: Vec<OsString> = line.split(' ').map(OsString::from).collect();
        let parsed = match parse(&line) {
            Ok(parsed) => parsed,
            Err((error, _)) => return error.to_string(),
        };
        let Command::Lock(args) = Cli::from_arg_matches(&parsed).expect("it is parsed").command
        else {
            return "another command".to_owned();
        };
        match args.about {
            Some(LockCommand::Ls(_)) => "ls".to_owned(),
            Some(LockCommand::Show(_)) => "show".to_owned(),
            Some(LockCommand::Check(_)) => "check".to_owned(),
            Some(LockCommand::Break(_)) => "break".to_owned(),
            None => format!("hold {}", args.names.unwrap_or_default().display()),
        }
    }

    /// Fails if a lock cannot be named like a subcommand, or if a word of the user's command is
    /// mistaken for a subcommand of `lock`.
    #[test]
    fn a_lock_may_have_the_name_of_a_command() {
        let cases = [
            ("lock ls", "ls"),
            ("--log debug lock ls", "ls"),
            ("lock ls -f vault.toml --breaks", "ls"),
            ("lock show backup", "show"),
            ("lock check backup 7", "check"),
            ("lock break backup --token 7 --reason why", "break"),
            ("lock ls -- true", "hold ls"),
            ("lock ls --one -- indelible lock ls", "hold ls"),
            ("lock ls --", "hold ls"),
            ("lock ls --nowait", "hold ls"),
            ("lock --ttl 5s ls", "hold ls"),
            ("lock show", "hold show"),
            ("lock check -- true", "hold check"),
            ("lock break --wait 5s -- true", "hold break"),
            ("lock a -- indelible lock ls", "hold a"),
            ("lock help", "hold help"),
            ("ls", "another command"),
            ("show backup", "another command"),
        ];
        for (line, expected) in cases {
            assert_eq!(meant(&format!("indelible {line}")), expected, "{line}");
        }
    }
}
