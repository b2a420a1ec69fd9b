//! `indelible grade`: runs test cases like the assignment's grader, with details on failures.
//!
//! A case is a pair of files: `NAME.test` (or `NAME.TEST`) with the commands, and `NAME.sol` with
//! the expected output. Like the grader, `grade` strips trailing whitespace, sends no final
//! newline, and waits until no process has the output pipe open.

mod capture;
mod orphans;
mod process_group;

use std::fmt::Write as _;
use std::fs;
use std::io::{self, Write};
use std::mem::DropGuard;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;
use std::time::{Duration, Instant};

use self::capture::{Capture, End};
use self::process_group::ProcessGroup;
use super::replay::{self, RunPage};
use crate::apps::master::counted;
use crate::apps::master::expected_output::{OutputMatch, compare, count_differences, diff};
use crate::apps::master::ignored::Checker;
use crate::cli::allocator::with_inherited_settings;
use crate::cli::common::exit::{Failure, Status};
use crate::cli::common::logging;
use crate::storage::disk::sync;
use crate::text::invocation::PROGRAM;
use crate::text::{self, terminal::harmless};
use crate::threads;
use crate::tools::local::process;

/// The variable that gives the master its `--replay`, whatever the file COMMAND says.
const REPLAY_VARIABLE: &str = "INDELIBLE_REPLAY";

/// The time that a master gets to write its page when the time of its case is over.
const PAGE_TIMEOUT: Duration = Duration::from_secs(10);

/// The number of bytes by which an output may exceed twice the expected one.
const OUTPUT_MARGIN_BYTES: usize = 1 << 20;

/// Run test cases against `indelible master`, as a grader would.
///
/// A test case is a pair of files: NAME.test contains the commands, and NAME.sol the expected
/// output. Put both in one directory, or in tests/NAME.test and solutions/NAME.sol. For each case,
/// `grade` runs the command line in the file COMMAND, or `indelible master` if the current
/// directory has no such file. It warns about lines that the master would ignore, unless you pass
/// `--log error`. After each case, it kills every process that the case started.
///
/// Prints one line per case with the verdict (`pass`, `lines`, `skip` or `FAIL`) and the elapsed
/// time. A case passes only if its output is exactly as expected, unless you pass --lenient. A case
/// with trackDisks is skipped if this system cannot run that command. A case fails immediately if
/// its output exceeds twice the expected size plus 1 MiB. Exits with status 1 if any case failed.
#[derive(clap::Args)]
#[command(after_long_help = "\
Examples:
  indelible grade tests/cases
  indelible grade one.test
  indelible grade tests/cases --replay failed.html
  indelible grade tests/cases --only bomb --times 10 --busy 1 --keep /tmp/answers")]
pub(crate) struct GradeArgs {
    /// Test cases to run: NAME.test files, directories that contain them, or a directory with
    /// tests/ and solutions/ subdirectories
    #[arg(value_name = "PATH", required = true)]
    paths: Vec<PathBuf>,
    /// Working directory for the program under test. A file named COMMAND in this directory
    /// contains the command line that starts the program [default: .]
    #[arg(long, env = "INDELIBLE_ROOT", value_name = "DIR")]
    root: Option<PathBuf>,
    /// Run only the cases whose names contain this text
    #[arg(long, env = "INDELIBLE_ONLY", value_name = "TEXT")]
    #[arg(default_value = "", hide_default_value = true)]
    only: String,
    /// Also accept output that has the expected set of lines, in any order and with any repeats, as
    /// the course's grader does. Such cases get the verdict `lines`, and are counted separately
    #[arg(long, env = "INDELIBLE_LENIENT")]
    lenient: bool,
    /// Number of times to run each case
    #[arg(long, env = "INDELIBLE_TIMES", default_value_t = 1)]
    times: u32,
    /// Time limit for each case
    #[arg(long, env = "INDELIBLE_LIMIT", default_value = "10s", value_name = "DUR")]
    limit: humantime::Duration,
    /// Number of busy-looping threads to run during the tests, to simulate CPU load
    #[arg(long, env = "INDELIBLE_BUSY", default_value_t = 0, value_name = "THREADS")]
    busy: usize,
    /// Save each case's output in this directory
    #[arg(long, env = "INDELIBLE_ANSWERS", value_name = "DIR")]
    keep: Option<PathBuf>,
    /// Write an HTML page that replays the first failed test case, as `indelible master --replay`
    /// does. If all cases pass, any earlier page at this path is removed
    #[arg(long, env = REPLAY_VARIABLE, value_name = "FILE")]
    replay: Option<PathBuf>,
}

struct Case {
    name: String,
    input: Vec<u8>,
    expected: Vec<u8>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Verdict {
    Pass,
    /// The output has the expected set of lines, and `--lenient` accepts that.
    Lines,
    Skip,
    Fail,
}

struct Outcome {
    answer: Vec<u8>,
    stderr: Vec<u8>,
    took: Duration,
    end: End,
}

pub(crate) fn run(args: &GradeArgs) -> Result<(), Failure> {
    let system = |error: io::Error| Failure::system(&error);
    if !orphans::adopt().map_err(system)? {
        // A new process has no children, so it cannot kill a stranger.
        let mut again = Command::new(super::program()?);
        let again = with_inherited_settings(|| again.args(std::env::args_os().skip(1)).status());
        let code = again.map_err(system)?.code();
        return Err(Failure::silent(code.map_or(Status::Failed as u8, |code| code as u8)));
    }
    let cases = cases(&args.paths, &args.only)?;
    let command = command(args)?;
    let page = args.replay.as_deref().map(RunPage::check).transpose()?;
    if let Some(folder) = &args.keep {
        fs::create_dir_all(folder).map_err(|error| Failure::file(folder, &error))?;
    }
    let cannot_track = probe_disks(&cases)?;
    let is_over = AtomicBool::new(false);
    let verdicts = thread::scope(|scope| {
        // The scope waits for the threads, also after an error.
        let _stop = DropGuard::new((), |()| is_over.store(true, Ordering::Relaxed));
        for _ in 0..args.busy {
            threads::spawn_scoped(scope, "busy", || {
                while !is_over.load(Ordering::Relaxed) {
                    std::hint::spin_loop();
                }
            })?;
        }
        run_all(args, command.trim(), &cases, page.as_ref(), cannot_track.as_deref())
    })
    .map_err(system)?;
    writeln!(io::stdout(), "{}", summary(&verdicts)).map_err(system)?;
    match count(&verdicts, Verdict::Fail) {
        0 => Ok(()),
        failed => Err(Failure::new(Status::Failed, counted(failed as u64, "case") + " failed")),
    }
}

fn count(verdicts: &[Verdict], wanted: Verdict) -> usize {
    verdicts.iter().filter(|verdict| **verdict == wanted).count()
}

fn summary(verdicts: &[Verdict]) -> String {
    let (passed, failed) = (count(verdicts, Verdict::Pass), count(verdicts, Verdict::Fail));
    let mut text = format!("{passed} passed, {failed} failed");
    for (verdict, words) in [(Verdict::Lines, "accepted by --lenient"), (Verdict::Skip, "skipped")]
    {
        if let cases @ 1.. = count(verdicts, verdict) {
            // Writing to a string cannot fail.
            let _ = write!(text, ", {cases} {words}");
        }
    }
    text
}

/// Returns why this system cannot run `trackDisks`, if a case needs that command. The exit status
/// of the program under test is no evidence, because it is the same after the death of a server.
fn probe_disks(cases: &[Case]) -> Result<Option<String>, Failure> {
    if !cases.iter().any(Case::tracks_disks) {
        return Ok(None);
    }
    // The probe needs its own process: a seccomp filter is permanent, and children inherit it.
    let mut master = process::command(&super::program()?);
    master.arg("master").stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped());
    let output = master.spawn().and_then(|mut master| {
        master.stdin.take().expect("a pipe").write_all(b"trackDisks")?;
        master.wait_with_output()
    });
    let output = output.map_err(|error| Failure::system(&error))?;
    let is_unsupported = output.status.code() == Some(Status::Unavailable as i32);
    Ok(is_unsupported.then(|| harmless(output.stderr.trim_ascii())))
}

impl Case {
    fn tracks_disks(&self) -> bool {
        let mut checker = Checker::default();
        let lines = (1..).zip(self.input.split(|byte| *byte == b'\n'));
        lines.for_each(|(number, line)| drop(checker.check(number, line)));
        checker.tracks_disks()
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
    match file.symlink_metadata() {
        Ok(_) => return text::decode(&read(&file)?).map_err(|error| unreadable(&file, &error)),
        Err(error) if error.kind() == io::ErrorKind::NotFound => (),
        // The file may exist, and no case could run in this directory anyway.
        Err(error) => {
            let root = std::path::absolute(args.root()).map_err(|error| Failure::system(&error))?;
            return Err(Failure::file(&root, &error));
        }
    }
    if args.root.is_some() {
        let advice = "This file must contain the command line that starts the program under test";
        let line = format!("{}: no such file. {advice}", file.display());
        return Err(Failure::new(Status::Missing, line));
    }
    logging::print(&format!(
        "indelible: the current directory has no file named `COMMAND`; grading the default \
         program, `{PROGRAM} master`"
    ));
    let program = super::program()?.to_string_lossy().replace('\'', r"'\''");
    Ok(format!("exec '{program}' master"))
}

/// Returns the cases at these paths whose names contain `only`, sorted by name.
fn cases(paths: &[PathBuf], only: &str) -> Result<Vec<Case>, Failure> {
    let mut scripts = Vec::new();
    for path in paths {
        scripts.extend(scripts_at(path)?);
    }
    // `one.*` names a case twice.
    scripts.sort();
    scripts.dedup();
    scripts.retain(|script| name_of(script).contains(only));
    if scripts.is_empty() {
        let line = format!("--only {only}: no test case name contains this text");
        return Err(Failure::new(Status::Missing, line));
    }
    let mut cases = scripts.iter().map(|it| read_case(it)).collect::<Result<Vec<_>, _>>()?;
    cases.sort_by(|a, b| a.name.cmp(&b.name));
    Ok(cases)
}

/// Returns the scripts that a path stands for: those of a folder, or the one of a case. A case is
/// named by its script, by the solution beside it, or without an extension.
fn scripts_at(path: &Path) -> Result<Vec<PathBuf>, Failure> {
    let scripts_in = |folder: &Path| -> Result<Vec<PathBuf>, Failure> {
        Ok(entries(folder)?.into_iter().filter(|it| has_extension(it, "test")).collect())
    };
    let mut scripts;
    if path.is_dir() {
        scripts = scripts_in(path)?;
        if scripts.is_empty()
            && let Some(folder) = subfolder(path, "tests")
        {
            scripts = scripts_in(&folder)?;
        }
    } else {
        let is_file_of_case = has_extension(path, "test") || has_extension(path, "sol");
        let name = if is_file_of_case { path.file_stem() } else { path.file_name() };
        scripts = scripts_in(sync::parent(path))?;
        scripts.retain(|script| script.file_stem() == name);
    }
    if scripts.is_empty() {
        let advice = "Pass a NAME.test file, or a directory that contains such files";
        let line = format!("{}: no test cases found. {advice}", path.display());
        return Err(Failure::new(Status::Missing, line));
    }
    Ok(scripts)
}

fn read_case(script: &Path) -> Result<Case, Failure> {
    let solution = solution_of(script)?;
    let input = as_sent(&read_text(script)?);
    if tracing::enabled!(tracing::Level::WARN) {
        for warning in warnings(&input) {
            logging::print_warning(&format!("{}: {warning}", script.display()));
        }
    }
    Ok(Case { name: name_of(script), input, expected: read_text(&solution)? })
}

/// Finds the solution beside a script, or else in a folder `solutions`.
fn solution_of(script: &Path) -> Result<PathBuf, Failure> {
    let tests = sync::parent(script);
    // The parent as written and the real parent differ if `tests` is a symbolic link.
    let written = std::path::absolute(tests).ok().and_then(|it| Some(it.parent()?.to_owned()));
    let parents = [Some(tests.to_owned()), written, Some(tests.join(".."))].into_iter().flatten();
    let apart = parents.filter_map(|parent| subfolder(&parent, "solutions"));
    let folders = std::iter::once(tests.to_owned()).chain(apart);
    let mut files = folders.flat_map(|folder| entries(&folder).unwrap_or_default());
    let found = files.find(|it| has_extension(it, "sol") && it.file_stem() == script.file_stem());
    found.ok_or_else(|| {
        let beside = script.with_extension("sol");
        let apart = tests.join("../solutions").join(format!("{}.sol", name_of(script)));
        let line = format!("{}: no such file (also tried {})", beside.display(), apart.display());
        Failure::new(Status::Missing, line)
    })
}

fn name_of(script: &Path) -> String {
    script.file_stem().unwrap_or_default().to_string_lossy().into_owned()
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

/// Returns a warning for each line of a script that the master ignores or rejects.
fn warnings(script: &[u8]) -> Vec<String> {
    let mut checker = Checker::default();
    let lines = (1..).zip(script.split(|byte| *byte == b'\n'));
    let problems = lines.filter_map(|(number, line)| checker.check(number, line));
    problems.map(|problem| format!("line {}: {}", problem.line, problem.report)).collect()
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

/// Runs and reports all cases. `cannot_track` is the reason to skip those with `trackDisks`.
fn run_all(
    args: &GradeArgs,
    command: &str,
    cases: &[Case],
    page: Option<&RunPage>,
    cannot_track: Option<&str>,
) -> io::Result<Vec<Verdict>> {
    // The master runs in another folder.
    let mut page = page.map(|page| std::path::absolute(page.path())).transpose()?;
    let mut verdicts = Vec::new();
    for time in 0..args.times {
        for case in cases {
            if let Some(why) = cannot_track
                && case.tracks_disks()
            {
                verdicts.push(Verdict::Skip);
                writeln!(
                    io::stdout(),
                    "{}\n      {why}",
                    headline(Verdict::Skip, Duration::ZERO, case)
                )?;
                continue;
            }
            // The page of another run must not pass for the page of this case.
            remove_page(page.as_deref())?;
            let outcome = run_case(args.root(), command, case, *args.limit, page.as_deref())?;
            if let Some(folder) = &args.keep {
                fs::write(folder.join(format!("{}.{time}.out", case.name)), &outcome.answer)?;
            }
            let (verdict, report) = report(case, &outcome, args.lenient);
            verdicts.push(verdict);
            writeln!(io::stdout(), "{report}")?;
            if verdict == Verdict::Fail
                && let Some(page) = page.take()
            {
                if page.exists() {
                    let fault = other_fault(&outcome);
                    replay::add_failure(&page, &case.name, &case.expected, &outcome.answer, fault)?;
                }
                let line = match page.exists() {
                    true => format!("replay written to {}", page.display()),
                    false => "no replay was written; --replay works only if the program being \
                              graded is `indelible master`"
                        .to_owned(),
                };
                writeln!(io::stdout(), "      {line}")?;
            }
        }
    }
    remove_page(page.as_deref())?;
    Ok(verdicts)
}

/// Returns why a case failed, assuming that its output is correct apart from trailing whitespace.
fn other_fault(outcome: &Outcome) -> &'static str {
    match outcome.end {
        End::Closed if outcome.stderr.is_empty() => "the whitespace at the end of a line differs",
        End::Closed => "the program wrote to standard error",
        End::TimedOut => "the program timed out",
        End::TooLong => "the program exceeded the output size limit",
    }
}

fn remove_page(page: Option<&Path>) -> io::Result<()> {
    match page {
        Some(page) if page.exists() => fs::remove_file(page),
        _ => Ok(()),
    }
}

fn headline(verdict: Verdict, took: Duration, case: &Case) -> String {
    let word = match verdict {
        Verdict::Pass => "pass",
        Verdict::Lines => "lines",
        Verdict::Skip => "skip",
        Verdict::Fail => "FAIL",
    };
    format!("{word:5} {:7.3} s  {}", took.as_secs_f64(), case.name)
}

/// Returns the verdict on a case, and its report.
fn report(case: &Case, outcome: &Outcome, is_lenient: bool) -> (Verdict, String) {
    let matched = match compare(&outcome.answer, &case.expected) {
        OutputMatch::SameLines if !is_lenient => OutputMatch::Wrong,
        matched => matched,
    };
    let is_quiet = outcome.stderr.is_empty();
    let verdict = match matched {
        _ if outcome.end != End::Closed || !is_quiet => Verdict::Fail,
        OutputMatch::Equal => Verdict::Pass,
        OutputMatch::SameLines => Verdict::Lines,
        OutputMatch::Wrong => Verdict::Fail,
    };
    let mut report = headline(verdict, outcome.took, case);
    match outcome.end {
        End::Closed => (),
        End::TimedOut => {
            report += "\n      timed out: the program (or one of its child processes) did not \
                       close standard output";
        }
        End::TooLong => {
            // Writing to a string cannot fail.
            let _ = write!(report, "\n      output truncated at {} bytes", outcome.answer.len());
        }
    }
    if !is_quiet {
        let lines = outcome.stderr.trim_ascii_end().split(|byte| *byte == b'\n');
        let lines: Vec<String> = lines.map(harmless).collect();
        let _ = write!(report, "\n      standard error: {}", lines.join("\n        "));
    }
    report.push_str(&count_differences(&case.expected, &outcome.answer));
    if matched == OutputMatch::Wrong {
        report.push_str(&diff(&case.expected, &outcome.answer));
    }
    (verdict, report)
}

fn run_case(
    root: &Path,
    command: &str,
    case: &Case,
    limit: Duration,
    page: Option<&Path>,
) -> io::Result<Outcome> {
    let group = ProcessGroup::create()?;
    let began = Instant::now();
    let mut shell = group.shell(command);
    shell
        .env_remove(REPLAY_VARIABLE)
        .envs(page.map(|page| (REPLAY_VARIABLE, page)))
        .current_dir(root)
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .stderr(Stdio::piped());
    let mut shell = with_inherited_settings(|| shell.spawn())?;
    let stdin = shell.stdin.take();
    let input = case.input.clone();
    // The thread is not joined, because a process that outlives the shell may keep the pipe full.
    threads::spawn("input", move || {
        // A write error is ignored: the program may exit before it has read all input.
        stdin.map(|mut stdin| stdin.write_all(&input))
    })?;
    let mut output = Capture::new(&mut shell, 2 * case.expected.len() + OUTPUT_MARGIN_BYTES);
    let end = output.read_stdout(began + limit)?;
    let took = began.elapsed();
    let until = match (end, page) {
        // A master notices that its output is closed, and then writes its page.
        (_, Some(_)) => (began + limit).max(Instant::now() + PAGE_TIMEOUT),
        (End::Closed, None) => began + limit,
        (End::TimedOut | End::TooLong, None) => Instant::now(),
    };
    output.wait(&mut shell, until)?;
    let mut stderr = output.stderr.bytes;
    if output.stderr.is_cut {
        stderr.extend_from_slice(b"...");
    }
    Ok(Outcome { answer: output.stdout.bytes, stderr, took, end })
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
        save("B.SOL", b"x\r\nz\r\n").expect("writes");
        save("notes.txt", b"").expect("writes");
        let found = cases(&[folder.path().into()], "").expect("cases");
        let found: Vec<_> = found.iter().map(|it| (&*it.name, &*it.input, &*it.expected)).collect();
        let b = ("B", &b"s 1"[..], &b"x\nz\n"[..]);
        assert_eq!(found, [b, ("a", b"start 1 1\nallClear", b"0 0: caf\xe9\n")]);
        save("c.test", b"\xff\xfea\0\n\0b").expect("writes");
        save("c.sol", b"").expect("writes");
        let failure =
            cases(&[folder.path().into()], "c").map(|_| ()).expect_err("half a character");
        assert!(
            failure.to_string().contains("c.test: line 2: incomplete UTF-16 character"),
            "{failure}"
        );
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
            let found = cases(&[root.path().join(dir)], "").expect(dir);
            let expected: Vec<_> = found.iter().map(|it| &*it.expected).collect();
            assert_eq!(expected, [&b"apart"[..], b"beside"], "{dir}");
        }
        for files in [&["a.test"][..], &["a"], &["a.test", "a.sol"]] {
            let paths: Vec<_> = files.iter().map(|it| root.path().join("tests").join(it)).collect();
            let found = cases(&paths, "").expect("one case");
            assert!(matches!(&found[..], [case] if case.expected == b"apart"), "{files:?}");
        }
        save("tests/c.test", "");
        let failure =
            cases(&[root.path().into()], "").map(|_| ()).expect_err("no solution").to_string();
        assert!(failure.contains("solutions/c.sol"), "{failure}");
    }

    #[test]
    fn a_program_that_reads_nothing_is_graded_by_its_output() {
        let outcome = outcome("echo hello", &vec![b'x'; 1 << 20], AMPLE);
        assert_eq!((outcome.answer.as_slice(), outcome.end), (&b"hello\n"[..], End::Closed));
    }

    #[test]
    fn whoever_holds_the_output_is_waited_for() {
        let outcome = outcome("(sleep 1; echo late) &", b"", AMPLE);
        assert_eq!((outcome.answer.as_slice(), outcome.end), (&b"late\n"[..], End::Closed));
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
        assert!(outcome.expect("a shell").end == End::TimedOut && page.exists());
    }

    /// Fails if either output is read without a limit, or if the report passes escapes on.
    #[test]
    fn endless_output_is_cut() {
        let endless = outcome("yes", b"", Duration::from_secs(600));
        assert_eq!((endless.end, endless.answer.len()), (End::TooLong, OUTPUT_MARGIN_BYTES));
        let loud = outcome(r"(printf '\033'; yes | head -c 1000000) >&2; echo a", b"", AMPLE);
        assert_eq!((loud.end, loud.answer.as_slice()), (End::Closed, &b"a\n"[..]));
        let case = Case { name: "case".to_owned(), input: Vec::new(), expected: Vec::new() };
        let (verdict, text) = report(&case, &loud, false);
        assert!(
            verdict == Verdict::Fail && text.len() < 20_000 && !text.contains('\x1b'),
            "{text}"
        );
    }

    /// Fails if `grade` waits without a limit for a program that has closed its output.
    #[test]
    fn a_program_that_stays_is_killed() {
        let began = Instant::now();
        outcome("exec sleep 600 >&-", b"", Duration::from_secs(1));
        assert!(began.elapsed() < Duration::from_secs(600));
    }

    #[test]
    fn a_failure_with_correct_output_has_one_cause() {
        let fault = |end, stderr: &[u8]| {
            other_fault(&Outcome { answer: Vec::new(), stderr: stderr.to_vec(), took: AMPLE, end })
        };
        assert_eq!(fault(End::Closed, b"oh"), "the program wrote to standard error");
        assert_eq!(fault(End::Closed, b""), "the whitespace at the end of a line differs");
        assert_eq!(fault(End::TimedOut, b""), "the program timed out");
        assert_eq!(fault(End::TooLong, b""), "the program exceeded the output size limit");
    }

    #[test]
    fn complaints_and_delays_fail_a_case() {
        let case = |expected: &[u8]| Case {
            name: "case".to_owned(),
            input: Vec::new(),
            expected: expected.to_vec(),
        };
        let loud = outcome("echo a; echo oh >&2", b"", AMPLE);
        let (verdict, text) = report(&case(b"a\n"), &loud, true);
        assert!(verdict == Verdict::Fail && text.contains("standard error: oh"), "{text}");
        let slow = outcome("echo a; exec sleep 60", b"", Duration::from_secs(1));
        let (verdict, text) = report(&case(b"a\n"), &slow, true);
        assert!(verdict == Verdict::Fail && text.contains("timed out"), "{text}");
        assert!(slow.took < Duration::from_secs(30), "the shell was killed");
        let fine = outcome("echo a", b"", AMPLE);
        assert_eq!(report(&case(b"a\n"), &fine, false).0, Verdict::Pass);
        let (verdict, text) = report(&case(b"a\na\n"), &fine, true);
        assert!(verdict == Verdict::Lines && text.contains("missing lines: 1 of 2"), "{text}");
    }
}
