//! `indelible grade`: runs test cases like the assignment's grader, with details on failures.
//!
//! A case is a pair of files: `NAME.test` (or `NAME.TEST`) with the commands, and `NAME.sol` with
//! the expected output. Like the grader, `grade` strips trailing whitespace, sends no final
//! newline, and waits until no process has the output pipe open. A timeout kills only the shell.

use std::fmt::Write as _;
use std::fs::{self, File};
use std::io::{self, Read, Seek, Write};
use std::path::{Path, PathBuf};
use std::process::{Child, ChildStdout, Command, Stdio};
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;
use std::time::{Duration, Instant};

use rustix::event::{PollFd, PollFlags, Timespec, poll};
use rustix::io::Errno;

use super::replay::{self, RunPage};
use crate::apps::master::expected_output::{OutputMatch, compare, diff};
use crate::apps::master::ignored::Checker;
use crate::cli::common::exit::{Failure, Status};
use crate::cli::common::logging;
use crate::text;

/// The variable that gives the master its `--replay`, whatever the file COMMAND says.
const REPLAY_VARIABLE: &str = "INDELIBLE_REPLAY";

/// The time that a master gets to write its page when the time of its case is over.
const PAGE_TIMEOUT: Duration = Duration::from_secs(10);

/// Interval between checks whether that master has ended.
const POLL_INTERVAL: Duration = Duration::from_millis(10);

/// Run test cases for `indelible master`, as a grader does.
///
/// A case is a pair of files: NAME.test has the commands, and NAME.sol the expected output. Both
/// are in one folder, or they are tests/NAME.test and solutions/NAME.sol. `grade` runs the command
/// line in the file COMMAND for each case, or `indelible master` if this folder has no such file.
/// It warns of lines that the master ignores.
///
/// Prints a line for each case: `pass`, `lines` or `FAIL`, and the time it took. `lines` means that
/// the output has the right lines in another order, which the grader accepts. Exit status 1 if a
/// case failed.
#[derive(clap::Args)]
#[command(after_long_help = "\
Examples:
  indelible grade tests/cases
  indelible grade tests/cases --replay failed.html
  indelible grade tests/cases --only bomb --times 10 --busy 1 --keep /tmp/answers")]
pub(crate) struct GradeArgs {
    /// Folder with the cases, or the one that holds tests/ and solutions/
    dir: PathBuf,
    /// Folder that has the file COMMAND. The command line runs there [default: .]
    #[arg(long, env = "INDELIBLE_ROOT", value_name = "DIR")]
    root: Option<PathBuf>,
    /// Run only the cases whose names contain this text
    #[arg(long, env = "INDELIBLE_ONLY", value_name = "TEXT")]
    #[arg(default_value = "", hide_default_value = true)]
    only: String,
    /// Number of times to run each case
    #[arg(long, env = "INDELIBLE_TIMES", default_value_t = 1)]
    times: u32,
    /// Time that a case may take
    #[arg(long, env = "INDELIBLE_LIMIT", default_value = "10s", value_name = "DUR")]
    limit: humantime::Duration,
    /// Number of threads that keep the machine busy meanwhile
    #[arg(long, env = "INDELIBLE_BUSY", default_value_t = 0, value_name = "THREADS")]
    busy: usize,
    /// Keep the outputs in this folder
    #[arg(long, env = "INDELIBLE_ANSWERS", value_name = "DIR")]
    keep: Option<PathBuf>,
    /// Write a web page that explains the first case that fails, as `master --replay` does. If all
    /// cases pass, there is no such file afterwards
    #[arg(long, env = REPLAY_VARIABLE, value_name = "FILE")]
    replay: Option<PathBuf>,
}

struct Case {
    name: String,
    input: Vec<u8>,
    expected: Vec<u8>,
}

struct Outcome {
    answer: Vec<u8>,
    stderr: Vec<u8>,
    took: Duration,
    in_time: bool,
}

pub(crate) fn run(args: &GradeArgs) -> Result<(), Failure> {
    let system = |error: io::Error| Failure::system(&error);
    let cases = cases(&args.dir, &args.only)?;
    let command = command(args)?;
    let page = args.replay.as_deref().map(RunPage::check).transpose()?;
    if let Some(folder) = &args.keep {
        fs::create_dir_all(folder).map_err(system)?;
    }
    let is_over = AtomicBool::new(false);
    let failed = thread::scope(|scope| {
        for _ in 0..args.busy {
            scope.spawn(|| {
                while !is_over.load(Ordering::Relaxed) {
                    std::hint::spin_loop();
                }
            });
        }
        let failed = run_all(args, command.trim(), &cases, page.as_ref());
        is_over.store(true, Ordering::Relaxed);
        failed
    })
    .map_err(system)?;
    let passed = cases.len() * args.times as usize - failed;
    writeln!(io::stdout(), "{passed} passed, {failed} failed").map_err(system)?;
    match failed {
        0 => Ok(()),
        failed => Err(Failure::new(Status::Failed, format!("{failed} cases failed"))),
    }
}

impl GradeArgs {
    fn root(&self) -> &Path {
        self.root.as_deref().unwrap_or(Path::new("."))
    }
}

/// Returns the command line of the master, for a shell.
fn command(args: &GradeArgs) -> Result<String, Failure> {
    let file = args.root().join("COMMAND");
    if args.root.is_some() || file.symlink_metadata().is_ok() {
        return text::decode(&read(&file)?).map_err(|error| unreadable(&file, &error));
    }
    logging::print("indelible: this folder has no file COMMAND: the cases run `indelible master`");
    let program = super::program()?.to_string_lossy().replace('\'', r"'\''");
    Ok(format!("exec '{program}' master"))
}

/// Returns all cases of a folder whose names contain `only`, sorted by name.
fn cases(dir: &Path, only: &str) -> Result<Vec<Case>, Failure> {
    let mut paths = entries(dir)?;
    let mut tests = dir.to_owned();
    if !paths.iter().any(|path| has_extension(path, "test"))
        && let Some(folder) = subfolder(dir, "tests")
    {
        (paths, tests) = (entries(&folder)?, folder);
    }
    // The parent as written and the real parent differ if `tests` is a symbolic link.
    let written = std::path::absolute(&tests).ok().and_then(|it| Some(it.parent()?.to_owned()));
    let parents = [Some(tests.clone()), written, Some(tests.join(".."))].into_iter().flatten();
    let folders = parents.filter_map(|parent| subfolder(&parent, "solutions"));
    let apart: Vec<PathBuf> = folders.flat_map(|it| entries(&it).unwrap_or_default()).collect();
    let mut cases = Vec::new();
    for path in paths.iter().filter(|path| has_extension(path, "test")) {
        let name = path.file_stem().unwrap_or_default().to_string_lossy().into_owned();
        if !name.contains(only) {
            continue;
        }
        let is_solution =
            |it: &&PathBuf| has_extension(it, "sol") && it.file_stem() == path.file_stem();
        let Some(solution) = paths.iter().chain(&apart).find(is_solution) else {
            let (beside, apart) = (path.with_extension("sol"), tests.join("../solutions"));
            let (beside, apart) = (beside.display(), apart.display());
            let line = format!("{beside}: no such file, and no {apart}/{name}.sol either");
            return Err(Failure::new(Status::Missing, line));
        };
        let input = as_sent(&read_text(path)?);
        for warning in warnings(&input) {
            logging::print_warning(&format!("{}: {warning}", path.display()));
        }
        cases.push(Case { name, input, expected: read_text(solution)? });
    }
    cases.sort_by(|a, b| a.name.cmp(&b.name));
    if cases.is_empty() {
        let line = format!("{}: no case NAME.test whose name contains \"{only}\"", dir.display());
        return Err(Failure::new(Status::Missing, line));
    }
    Ok(cases)
}

/// Returns the paths in a folder, sorted.
fn entries(dir: &Path) -> Result<Vec<PathBuf>, Failure> {
    let missing = |error| Failure::new(Status::Missing, format!("{}: {error}", dir.display()));
    let paths = fs::read_dir(dir).and_then(|all| all.map(|it| Ok(it?.path())).collect());
    let mut paths: Vec<PathBuf> = paths.map_err(missing)?;
    paths.sort();
    Ok(paths)
}

/// Returns the subfolder of `dir` with this name, ignoring case.
fn subfolder(dir: &Path, name: &str) -> Option<PathBuf> {
    let has_name =
        |path: &PathBuf| path.file_name().is_some_and(|it| it.eq_ignore_ascii_case(name));
    entries(dir).ok()?.into_iter().rfind(|path| has_name(path) && path.is_dir())
}

/// Returns a warning for each line of a script that the master ignores.
fn warnings(script: &[u8]) -> Vec<String> {
    let mut checker = Checker::default();
    let lines = (1..).zip(script.split(|byte| *byte == b'\n'));
    lines.filter_map(|(at, line)| Some(format!("line {at}: {}", checker.check(line)?))).collect()
}

/// Whether a file has this extension, ignoring case.
fn has_extension(path: &Path, kind: &str) -> bool {
    path.extension().is_some_and(|it| it.eq_ignore_ascii_case(kind))
}

/// Reads a text file, and normalizes its encoding and line endings.
fn read_text(path: &Path) -> Result<Vec<u8>, Failure> {
    text::normalize(&read(path)?).map_err(|error| unreadable(path, &error))
}

fn read(path: &Path) -> Result<Vec<u8>, Failure> {
    let missing = |error| Failure::new(Status::Missing, format!("{}: {error}", path.display()));
    text::read_file(path, 128).map_err(missing)
}

fn unreadable(path: &Path, error: &text::Unreadable) -> Failure {
    Failure::new(Status::Usage, format!("{}: {error}", path.display()))
}

/// Returns the lines without trailing whitespace and without a last newline.
fn as_sent(file: &[u8]) -> Vec<u8> {
    let body = file.strip_suffix(b"\n").unwrap_or(file);
    let lines: Vec<&[u8]> = body.split(|byte| *byte == b'\n').map(<[u8]>::trim_ascii_end).collect();
    lines.join(&b'\n')
}

/// Runs and reports all cases. Returns the number of failures.
fn run_all(
    args: &GradeArgs,
    command: &str,
    cases: &[Case],
    page: Option<&RunPage>,
) -> io::Result<usize> {
    // The master runs in another folder.
    let mut page = page.map(|page| std::path::absolute(page.path())).transpose()?;
    let mut failed = 0;
    for time in 0..args.times {
        for case in cases {
            // The page of another run must not pass for the page of this case.
            remove_page(page.as_deref())?;
            let outcome = run_case(args.root(), command, case, *args.limit, page.as_deref())?;
            if let Some(folder) = &args.keep {
                fs::write(folder.join(format!("{}.{time}.out", case.name)), &outcome.answer)?;
            }
            let (passed, report) = report(case, &outcome);
            failed += usize::from(!passed);
            writeln!(io::stdout(), "{report}")?;
            if !passed && let Some(page) = page.take() {
                if page.exists() {
                    replay::add_failure(&page, &case.name, &case.expected, &outcome.answer)?;
                }
                let line = match page.exists() {
                    true => format!("the page of this run is {}", page.display()),
                    false => "there is no page: no `indelible master` has written one".to_owned(),
                };
                writeln!(io::stdout(), "      {line}")?;
            }
        }
    }
    remove_page(page.as_deref())?;
    Ok(failed)
}

fn remove_page(page: Option<&Path>) -> io::Result<()> {
    match page {
        Some(page) if page.exists() => fs::remove_file(page),
        _ => Ok(()),
    }
}

/// Returns whether a case has passed, and its report.
fn report(case: &Case, outcome: &Outcome) -> (bool, String) {
    let matched = compare(&outcome.answer, &case.expected);
    let is_quiet = outcome.stderr.is_empty();
    let passed = outcome.in_time && is_quiet && matched != OutputMatch::Wrong;
    let word = match (passed, matched) {
        (true, OutputMatch::Equal) => "pass",
        (true, _) => "lines",
        (false, _) => "FAIL",
    };
    let mut report = format!("{word:5} {:7.3} s  {}", outcome.took.as_secs_f64(), case.name);
    if !outcome.in_time {
        report
            .push_str("\n      the time is over, and a process still has its standard output open");
    }
    if !is_quiet {
        let stderr = String::from_utf8_lossy(&outcome.stderr);
        // Writing to a string cannot fail.
        let _ = write!(report, "\n      standard error: {}", stderr.trim_end());
    }
    if matched == OutputMatch::Wrong {
        report.push_str(&diff(&case.expected, &outcome.answer));
    }
    (passed, report)
}

fn run_case(
    root: &Path,
    command: &str,
    case: &Case,
    limit: Duration,
    page: Option<&Path>,
) -> io::Result<Outcome> {
    let mut stderr = tempfile::tempfile()?;
    let began = Instant::now();
    let mut shell = Command::new("sh")
        .env_remove(REPLAY_VARIABLE)
        .envs(page.map(|page| (REPLAY_VARIABLE, page)))
        .args(["-c", command])
        .current_dir(root)
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .stderr(stderr.try_clone()?)
        .spawn()?;
    let stdin = shell.stdin.take();
    let stdout = shell.stdout.take().ok_or(io::ErrorKind::BrokenPipe)?;
    let input = case.input.clone();
    let writer = thread::spawn(move || {
        // A write error is ignored: the program may exit before it has read all input.
        stdin.map(|mut stdin| stdin.write_all(&input))
    });
    let (answer, in_time) = read_until(stdout, began + limit)?;
    let took = began.elapsed();
    if !in_time {
        if page.is_some() {
            wait_for_page(&mut shell)?;
        }
        // The shell may have ended just now.
        let _ = shell.kill();
    }
    shell.wait()?;
    // The writer thread ends once the pipe's reader has exited.
    drop(writer.join());
    let stderr = read_back(&mut stderr)?;
    Ok(Outcome { answer, stderr, took, in_time })
}

/// Waits until a master has noticed that its output is closed, and has written its page.
fn wait_for_page(shell: &mut Child) -> io::Result<()> {
    let until = Instant::now() + PAGE_TIMEOUT;
    while shell.try_wait()?.is_none() && Instant::now() < until {
        thread::sleep(POLL_INTERVAL);
    }
    Ok(())
}

/// Reads a pipe until its last writer closes it, or the deadline passes, and closes it. Returns the
/// bytes, and whether the writers were in time.
fn read_until(mut pipe: ChildStdout, until: Instant) -> io::Result<(Vec<u8>, bool)> {
    let mut answer = Vec::new();
    let mut piece = vec![0; 64 << 10];
    while let Some(left) = until.checked_duration_since(Instant::now()) {
        let left = Timespec::try_from(left).map_err(io::Error::other)?;
        match poll(&mut [PollFd::new(&pipe, PollFlags::IN)], Some(&left)) {
            Ok(0) | Err(Errno::INTR) => continue,
            polled => polled?,
        };
        match pipe.read(&mut piece)? {
            0 => return Ok((answer, true)),
            count => answer.extend_from_slice(&piece[..count]),
        }
    }
    Ok((answer, false))
}

fn read_back(file: &mut File) -> io::Result<Vec<u8>> {
    let mut bytes = Vec::new();
    file.rewind()?;
    file.read_to_end(&mut bytes)?;
    Ok(bytes)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn outcome(command: &str, input: &[u8], limit: Duration) -> Outcome {
        let case = Case { name: "case".to_owned(), input: input.to_vec(), expected: Vec::new() };
        run_case(Path::new("."), command, &case, limit, None).expect("a shell")
    }

    const AMPLE: Duration = Duration::from_secs(10);

    #[test]
    fn input_goes_in_as_the_grader_sends_it() {
        assert_eq!(as_sent(b"start 3 2 \r\n\n x  \n"), b"start 3 2\n\n x");
        assert_eq!(as_sent(b"one"), b"one");
        assert_eq!(outcome("cat", b"a\nb", AMPLE).answer, b"a\nb");
    }

    /// Fails if an extension in capitals is skipped, or if a solution is compared without decoding
    /// its text.
    #[test]
    fn cases_are_found_and_read_as_people_save_them() {
        let folder = tempfile::tempdir().expect("a folder");
        let save = |name: &str, bytes: &[u8]| fs::write(folder.path().join(name), bytes);
        save("a.test", b"\xef\xbb\xbfstart 1 1\r\nallClear\r\n").expect("writes");
        save("a.sol", b"0 0: caf\xe9\r\n").expect("writes");
        save("B.TEST", b"\xff\xfes\0 \x001\0").expect("writes");
        save("B.SOL", b"x\rz\r").expect("writes");
        save("notes.txt", b"").expect("writes");
        let found = cases(folder.path(), "").expect("cases");
        let found: Vec<_> = found.iter().map(|it| (&*it.name, &*it.input, &*it.expected)).collect();
        let b = ("B", &b"s 1"[..], &b"x\nz\n"[..]);
        assert_eq!(found, [b, ("a", b"start 1 1\nallClear", b"0 0: caf\xe9\n")]);
        save("c.test", b"\xff\xfea\0\n\0b").expect("writes");
        save("c.sol", b"").expect("writes");
        let failure = cases(folder.path(), "c").map(|_| ()).expect_err("half a character");
        assert!(failure.to_string().contains("c.test: line 2: half a character"), "{failure}");
    }

    /// Fails if the folder `solutions` is not found from `tests` or from the parent folder. Also
    /// fails if that folder overrides a solution that lies beside its case.
    #[test]
    fn solutions_may_have_a_folder_of_their_own() {
        let root = tempfile::tempdir().expect("a folder");
        let save = |name: &str, text: &str| {
            let path = root.path().join(name);
            fs::create_dir_all(path.parent().expect("a parent")).expect("a folder");
            fs::write(path, text).expect("writes");
        };
        save("tests/a.test", "");
        save("tests/b.test", "");
        save("tests/b.sol", "beside");
        save("Solutions/a.sol", "apart");
        save("Solutions/b.sol", "apart");
        for dir in ["", "tests", "tests/."] {
            let found = cases(&root.path().join(dir), "").expect(dir);
            let expected: Vec<_> = found.iter().map(|it| &*it.expected).collect();
            assert_eq!(expected, [&b"apart"[..], b"beside"], "{dir}");
        }
        save("tests/c.test", "");
        let failure = cases(root.path(), "").map(|_| ()).expect_err("no solution").to_string();
        assert!(failure.contains("solutions/c.sol"), "{failure}");
    }

    #[test]
    fn a_program_that_reads_nothing_is_graded_by_its_output() {
        let outcome = outcome("echo hello", &vec![b'x'; 1 << 20], AMPLE);
        assert_eq!((outcome.answer.as_slice(), outcome.in_time), (&b"hello\n"[..], true));
    }

    #[test]
    fn whoever_holds_the_output_is_waited_for() {
        let outcome = outcome("(sleep 1; echo late) &", b"", AMPLE);
        assert_eq!((outcome.answer.as_slice(), outcome.in_time), (&b"late\n"[..], true));
        assert!(outcome.took >= Duration::from_secs(1));
    }

    /// Fails if the output stays open after a timeout, or if the shell is killed before a program
    /// that ends with its output has written the page.
    #[test]
    fn a_case_that_hangs_has_its_page() {
        let folder = tempfile::tempdir().expect("a folder");
        let page = folder.path().join("run.html");
        let case = Case { name: "case".to_owned(), input: Vec::new(), expected: Vec::new() };
        let command = r#"(while echo; do sleep 0.1; done); echo page > "$INDELIBLE_REPLAY""#;
        let outcome = run_case(Path::new("."), command, &case, Duration::ZERO, Some(&page));
        assert!(!outcome.expect("a shell").in_time && page.exists());
    }

    #[test]
    fn complaints_and_delays_fail_a_case() {
        let case = |expected: &[u8]| Case {
            name: "case".to_owned(),
            input: Vec::new(),
            expected: expected.to_vec(),
        };
        let loud = outcome("echo a; echo oh >&2", b"", AMPLE);
        let (passed, text) = report(&case(b"a\n"), &loud);
        assert!(!passed && text.contains("standard error: oh"), "{text}");
        let slow = outcome("echo a; exec sleep 60", b"", Duration::from_secs(1));
        let (passed, text) = report(&case(b"a\n"), &slow);
        assert!(!passed && text.contains("the time is over"), "{text}");
        assert!(slow.took < Duration::from_secs(30), "the shell was killed");
        let fine = outcome("echo a", b"", AMPLE);
        assert!(report(&case(b"a\n"), &fine).0);
    }
}
