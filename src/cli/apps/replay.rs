//! `indelible replay`: generates a web page that animates the protocol.

use std::fs::{self, File, Permissions};
use std::io::{self, IsTerminal, Read, Write};
use std::os::unix::fs::{OpenOptionsExt, PermissionsExt};
use std::path::{Path, PathBuf};

use serde_json::json;

use crate::apps::replay::{from_script, traces};
use crate::apps::{replay, web};
use crate::cli::common::exit::{Failure, Status};
use crate::cli::common::shell::quote_os;
use crate::cli::common::volume;
use crate::rsm::call::panic_message;
use crate::text;
use crate::tools::local::journal::{Journal, shortened};

/// Maximum size of a `--scene` script, in MiB.
const SCENE_MIB_MAX: u64 = 1;

const TITLE: &str = "Paxos, step by step";

/// The tag that sets our pages apart from a user's own.
const MARK: &str = r#"<meta name="generator" content="Indelible replay">"#;

/// The size of the beginning of a page, which holds the [`MARK`].
const HEAD_BYTES: u64 = 256;

/// The mode of the page of a real run, which holds what users wrote.
const PRIVATE: u32 = 0o600;

/// The number of bytes that the page of a failed case shows of a line of output.
const OUTPUT_BYTES_MAX: usize = 200;

/// Generate a web page that explains the protocol, step by step.
///
/// The page contains a series of short scenes: why a majority is needed, what happens when a leader
/// crashes, and why a vote must wait for the disk. Each scene shows the contents of each disk and
/// the messages in flight, and explains every step. The scenes run the real protocol code.
///
/// With --seed, the page instead replays the simulator run that `indelible sim` performs with the
/// same seed. It shows the first 300 steps. If the run violates an invariant, it shows the last 300
/// steps, followed by the invariant. Heartbeats and idle time are omitted.
///
/// With --trace, the page replays a real cluster from the files written by
/// `indelible node --trace FILE`. Pass one file per member. For a cluster on this machine, the
/// --replay flag of `master`, `grade` and `local` is simpler and shows more. Add --text to
/// get the page's sentences as text, one per line, with the time and the node.
///
/// With --scene, the page plays your own script, written in the same language as the built-in
/// scenes. Add --text to get a transcript instead of a page.
///
/// `replay` writes the page to standard output, or to the file specified by --to. Open the file in
/// a browser; it needs no server or network access.
#[derive(clap::Args)]
#[command(group(clap::ArgGroup::new("text_source").args(["scene", "trace"])))]
#[command(after_long_help = "\
Examples:
  indelible replay > book.html
  indelible replay --to book.html
  indelible replay --seed 12 --nodes 3 > run.html
  indelible replay --trace 0.trace 1.trace 2.trace > run.html
  indelible replay --trace 0.trace 1.trace 2.trace --text | grep 'Node 1'
  indelible replay --scene mine > mine.html
  indelible replay --scene mine --text")]
pub(crate) struct ReplayArgs {
    /// Replay the simulator run with this seed
    #[arg(long, env = "INDELIBLE_REPLAY_SEED")]
    seed: Option<u64>,
    /// Number of nodes to simulate, from 1 to 9. By default, the number is derived from the seed
    #[arg(long, env = "INDELIBLE_REPLAY_NODES", requires = "seed")]
    #[arg(value_parser = clap::value_parser!(u16).range(1..=9))]
    nodes: Option<u16>,
    /// Replay a run of a real cluster from the trace files that its members wrote
    #[arg(long, env = "INDELIBLE_REPLAY_TRACE", value_name = "FILE", num_args = 1..)]
    #[arg(value_delimiter = ',', conflicts_with_all = ["seed", "scene"])]
    trace: Vec<PathBuf>,
    /// Replay the scenario that this script file describes. See docs/replay.md for the script
    /// commands
    #[arg(long, env = "INDELIBLE_REPLAY_SCENE", value_name = "FILE", conflicts_with = "seed")]
    scene: Option<PathBuf>,
    /// With --scene or --trace, print each message and disk write as text instead of a web page
    #[arg(long, env = "INDELIBLE_REPLAY_TEXT", requires = "text_source", conflicts_with = "seed")]
    text: bool,
    /// Write the output to this file instead of standard output. An existing file is overwritten
    /// only if it is a replay page
    #[arg(long, env = "INDELIBLE_REPLAY_TO", value_name = "FILE")]
    to: Option<PathBuf>,
}

/// The file of `--replay`, for the page of a run.
pub(crate) struct RunPage(PathBuf);

impl RunPage {
    /// Checks before the run that the page can be written, and that it replaces at most a page.
    pub(crate) fn check(path: &Path) -> Result<RunPage, Failure> {
        let failed = |error| Failure::file(path, &error);
        if path.exists() {
            // The name of the flag suggests an input, so the file may be the user's script.
            check_replaceable("--replay", path)?;
            File::options().append(true).open(path).map_err(failed)?;
        } else {
            File::create(path).and_then(|_| fs::remove_file(path)).map_err(failed)?;
        }
        Ok(RunPage(path.to_owned()))
    }

    pub(crate) fn path(&self) -> &Path {
        &self.0
    }

    pub(crate) fn write(&self, title: &str, journal: Journal) -> Result<(), Failure> {
        let lines = traces::lines_of_run(title, journal).map_err(of_traces)?;
        write_private(&self.0, &web::page(TITLE, &lines))
            .map_err(|error| Failure::file(&self.0, &error))
    }
}

/// Writes a page that only its owner can read, also if it replaces a page that others could read.
fn write_private(path: &Path, page: &str) -> io::Result<()> {
    let mut file =
        File::options().write(true).create(true).truncate(true).mode(PRIVATE).open(path)?;
    // Some file systems have no permissions, and the run cannot be repeated for its page.
    if file.metadata()?.is_file()
        && let Err(error) = file.set_permissions(Permissions::from_mode(PRIVATE))
    {
        tracing::warn!("cannot restrict {} to its owner: {error}", path.display());
    }
    file.write_all(page.as_bytes())
}

/// Adds to the page of a failed case its name, and the first line in which its output differs.
/// If no line differs, the page reports `other_fault` instead.
pub(crate) fn add_failure(
    page: &Path,
    case: &str,
    expected: &[u8],
    got: &[u8],
    other_fault: &str,
) -> io::Result<()> {
    let why = first_difference(expected, got)
        .unwrap_or_else(|| format!("The output is correct, but {other_fault}."));
    let case = shortened(case.as_bytes(), OUTPUT_BYTES_MAX);
    let line = json!({ "failure": format!("The case \u{201c}{case}\u{201d} failed. {why}") });
    // The file COMMAND may name a master that writes some other page.
    match web::with_line(&String::from_utf8_lossy(&fs::read(page)?), &line.to_string()) {
        Some(text) => fs::write(page, text),
        None => Ok(()),
    }
}

fn first_difference(expected: &[u8], got: &[u8]) -> Option<String> {
    let lines = |text: &[u8]| -> Vec<Vec<u8>> {
        let lines = text.split_inclusive(|byte| *byte == b'\n');
        lines.map(|line| line.trim_ascii_end().to_vec()).collect()
    };
    let expected = lines(expected);
    let got = lines(got);
    let at = (0..expected.len().max(got.len())).find(|at| expected.get(*at) != got.get(*at))?;
    let quoted = |line: Option<&Vec<u8>>| match line {
        Some(line) => format!("\u{201c}{}\u{201d}", shortened(line, OUTPUT_BYTES_MAX)),
        None => "no such line".to_owned(),
    };
    let mut text = format!(
        "The first difference is in line {}: the expected output has {}, but the actual output has \
         {}.",
        at + 1,
        quoted(expected.get(at)),
        quoted(got.get(at))
    );
    // The difference may be invisible, or lie behind the quoted part.
    if let (Some(expected), Some(got)) = (expected.get(at), got.get(at)) {
        let equal = expected.iter().zip(got).take_while(|(one, other)| one == other).count();
        text += &format!(" They differ at byte {}.", equal + 1);
    }
    Some(text)
}

/// Fails unless the existing file that this flag names may be overwritten.
fn check_replaceable(flag: &str, path: &Path) -> Result<(), Failure> {
    if is_replaceable(path).map_err(|error| Failure::file(path, &error))? {
        return Ok(());
    }
    let line = format!(
        "{flag} {}: cannot overwrite a file that is not a replay page. Pass the name of a new \
         file, such as run.html",
        path.display()
    );
    Err(Failure::new(Status::Usage, line))
}

/// Whether a path is a regular file that is empty or holds one of our pages.
fn is_replaceable(path: &Path) -> io::Result<bool> {
    if !path.is_file() {
        return Ok(false);
    }
    let mut start = Vec::new();
    File::open(path)?.take(HEAD_BYTES).read_to_end(&mut start)?;
    Ok(start.is_empty() || String::from_utf8_lossy(&start).contains(MARK))
}

/// Returns the command that shows a run of the simulator.
pub(crate) fn command(seed: u64, nodes: Option<u16>) -> String {
    let nodes = nodes.map(|nodes| format!(" --nodes {nodes}")).unwrap_or_default();
    format!("indelible replay --seed {seed}{nodes} > run.html")
}

pub(crate) fn run(args: &ReplayArgs) -> Result<(), Failure> {
    let mut out = io::stdout().lock();
    if args.to.is_none() && !args.text && out.is_terminal() {
        let way = match (args.seed, &args.scene) {
            (Some(seed), _) => command(seed, args.nodes),
            (None, Some(scene)) => {
                format!("indelible replay --scene {} > mine.html", quote_os(scene))
            }
            (None, None) if !args.trace.is_empty() => {
                "indelible replay --trace FILE.. > run.html".to_owned()
            }
            (None, None) => "indelible replay > book.html".to_owned(),
        };
        let line = format!("cannot write a web page to a terminal; pass --to FILE, or run `{way}`");
        return Err(Failure::new(Status::Usage, line));
    }
    // A device or a pipe, such as /dev/stdout, has no contents to lose.
    if let Some(file) = args.to.as_deref().filter(|file| file.is_file()) {
        check_replaceable("--to", file)?;
    }
    // Silence the panic hook. The page reports a failing run; an error reports a failing script.
    std::panic::set_hook(Box::new(|_| ()));
    let output = std::panic::catch_unwind(|| output(args));
    drop(std::panic::take_hook());
    let output = output.map_err(|panic| {
        Failure::new(
            Status::Internal,
            format!("internal error while generating the replay: {}", panic_message(&*panic)),
        )
    })??;
    if let Some(file) = &args.to {
        volume::warn_if_outside(file);
        let written = if args.trace.is_empty() {
            fs::write(file, output)
        } else {
            write_private(file, &output)
        };
        return written.map_err(|error| Failure::file(file, &error));
    }
    let written = out.write_all(output.as_bytes()).and_then(|()| out.flush());
    written.map_err(|error| Failure::system(&error))
}

/// Returns the web page, or the transcript of `--text`.
fn output(args: &ReplayArgs) -> Result<String, Failure> {
    if let Some(scene) = &args.scene {
        return play_script(scene, args.text);
    }
    if args.text {
        return traces::transcript(&args.trace).map_err(of_traces);
    }
    let internal = |error| Failure::new(Status::Internal, error);
    let lines = match args.seed {
        Some(seed) => replay::run::lines(seed, args.nodes).map_err(internal)?,
        None if args.trace.is_empty() => replay::book::lines().map_err(internal)?,
        None => traces::lines(&args.trace).map_err(of_traces)?,
    };
    Ok(web::page(TITLE, &lines))
}

fn play_script(path: &Path, as_text: bool) -> Result<String, Failure> {
    let file = text::read_file(path, SCENE_MIB_MAX).map_err(|error| Failure::file(path, &error))?;
    let title = path.file_stem().unwrap_or_default().to_string_lossy();
    let output = if as_text {
        from_script::transcript(&file)
    } else {
        from_script::lines(&title, &file).map(|lines| web::page(TITLE, &lines))
    };
    output.map_err(|why| Failure::new(Status::Usage, format!("{}: {why}", path.display())))
}

fn of_traces(error: traces::Error) -> Failure {
    match error {
        traces::Error::Io { path, error } => Failure::file(&path, &error),
        traces::Error::Wrong { .. } => Failure::new(Status::Disk, error),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Fails if any web page passes for ours, or if our pages lack the mark.
    #[test]
    fn only_a_page_of_a_replay_is_replaced() {
        let folder = tempfile::tempdir().expect("a folder");
        let path = folder.path().join("index.html");
        let is_accepted = |page: &str| {
            fs::write(&path, page).expect("written");
            RunPage::check(&path).is_ok()
        };
        assert!(!is_accepted("<!doctype html>\n<title>My thesis</title>\n"));
        assert!(is_accepted(&web::page(TITLE, "")));
    }

    /// Fails if other users can read a new page, or one that replaces a readable page.
    #[test]
    fn the_page_of_a_run_is_private() {
        let folder = tempfile::tempdir().expect("a folder");
        let path = folder.path().join("run.html");
        for page in ["the first page", "second"] {
            write_private(&path, page).expect("written");
            assert_eq!(fs::read_to_string(&path).expect("read"), page);
            assert_eq!(path.metadata().expect("a file").permissions().mode() & 0o777, 0o600);
            fs::set_permissions(&path, Permissions::from_mode(0o644)).expect("changed");
        }
    }
}
