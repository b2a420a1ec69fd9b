//! Runs the examples of the README and of `docs/getting-started.md`.

use std::io::{BufRead, BufReader};
use std::process::Stdio;

use indelible::tools::local::ports::Ports;
use libtest_mimic::{Failed, Trial};
use rustix::process::Signal;

use crate::support::need::Need::Program;
use crate::support::{PROGRAM, Run, command, data, http, indelible, test_if, until};

const README: &str = include_str!("../../../README.md");
const TUTORIAL: &str = include_str!("../../../docs/getting-started.md");

pub(super) fn tests() -> Vec<Trial> {
    vec![
        Trial::test("cli::readme::the_demo_runs", demo),
        Trial::test("cli::readme::the_master_script_runs", master),
        test_if("cli::readme::getting_started_runs", &[Program("curl"), Program("jq")], tutorial),
    ]
}

/// Returns each command in the `console` blocks of a page, with the text that follows it.
fn steps(page: &str) -> Vec<(&str, &str)> {
    let blocks = page.split("```console").skip(1).filter_map(|rest| rest.split("```").next());
    let steps = blocks.flat_map(|block| block.split("\n$ ").skip(1));
    steps.map(|step| step.split_once('\n').unwrap_or((step, ""))).collect()
}

/// Returns the text that follows this command in the README.
fn text_after(line: &str) -> Result<&'static str, Failed> {
    let step = steps(README).into_iter().find(|step| step.0 == line);
    Ok(step.ok_or("the README lacks the command")?.1)
}

/// Returns the words of a line, without the digits and hashes that differ between runs.
fn plain(line: &str) -> Vec<String> {
    let is_hash = |word: &str| word.len() == 16 && word.chars().all(|it| it.is_ascii_hexdigit());
    let words = line.split_whitespace().filter(|word| !is_hash(word));
    words.map(|word| word.replace(|it: char| it.is_ascii_digit(), "")).collect()
}

/// Returns whether the output contains a documented line.
fn has_line(output: &str, shown: &str) -> bool {
    shown == "..." || output.lines().any(|line| plain(line) == plain(shown))
}

/// Fails if the demo does not print the README's headings and summary. The indented lines depend on
/// timing.
fn demo() -> Result<(), Failed> {
    let folder = data()?;
    let out = indelible("demo kill --kills 3").current_dir(&folder).run()?.success()?;
    for shown in text_after("make demo")?.lines().filter(|line| !line.starts_with(' ')) {
        assert!(has_line(&out, shown), "{shown}\n{out}");
    }
    Ok(())
}

/// Fails if the README's script prints anything other than the documented output.
fn master() -> Result<(), Failed> {
    let text = text_after("$(cat COMMAND) <<END")?;
    let (script, shown) = text.split_once("END\n").ok_or("the script has no end")?;
    let folder = data()?;
    assert_eq!(indelible("master").current_dir(&folder).run_with(script)?.success()?, shown);
    Ok(())
}

/// Fails if a command of the tutorial fails, or does not print a documented line. Only ports and
/// process IDs are replaced.
async fn tutorial() -> Result<(), Failed> {
    let mut steps = steps(TUTORIAL).into_iter();
    let (folder, ports) = (data()?, Ports::reserve(5)?);
    let api = format!("127.0.0.1:{}", ports.port(3));

    let (line, shown) = steps.next().ok_or("no command")?;
    let line = line.strip_prefix("indelible ").and_then(|it| it.strip_suffix(" --web --api"));
    let line = line.ok_or("no cluster")?;
    let line = format!("{line} --web {} --api {api} --port {}", ports.port(4), ports.port(0));
    let mut local = indelible(&line).current_dir(&folder).stdout(Stdio::piped()).start()?;
    let mut printed = BufReader::new(local.stdout.take().ok_or("a pipe")?).lines();
    let mut replacements =
        vec![("127.0.0.1:7081".to_owned(), api), ("indelible ".to_owned(), "\"$0\" ".to_owned())];
    for shown in shown.lines() {
        let printed = printed.next().ok_or("the cluster has exited")??;
        assert_eq!(plain(&printed), plain(shown));
        if let (Some((_, documented)), Some((_, real))) =
            (shown.split_once(" is process "), printed.split_once(" is process "))
        {
            replacements.push((format!("kill -9 {documented}"), format!("kill -9 {real}")));
        }
    }
    http::wait_for(ports.port(3), "/readyz", 200).await?;

    let (mut servers, mut exports) = (vec![local], String::new());
    for (line, shown) in steps {
        if line.starts_with("export ") {
            exports += &format!("{line}\n");
            continue;
        }
        if let Some(flags) = line.strip_prefix("indelible node ") {
            servers.push(indelible(&format!("node {flags}")).current_dir(&folder).start_tied()?);
            continue;
        }
        // At this point the reader presses Ctrl-C.
        if line.starts_with("indelible audit ") {
            while let Some(server) = servers.pop() {
                server.stop(Signal::TERM).await?;
            }
        }
        let replacement = replacements.iter().find(|(text, _)| line.contains(text));
        let (text, own) = replacement.ok_or("a command names a foreign port or process")?;
        let script = format!("{exports}{}", line.replace(text, own));
        // A reader is slow enough for the restarted node to catch up first.
        let may_repeat = line == "indelible verify";
        until(line, async || {
            let mut shell = command("sh", "-ec");
            shell.arg(&script).arg(*PROGRAM).current_dir(&folder).env("no_proxy", "*");
            let output = shell.run_async().await?;
            let is_as_shown =
                output.status == 0 && shown.lines().all(|it| has_line(&output.out, it));
            assert!(is_as_shown || may_repeat, "{output:?}");
            Ok(is_as_shown)
        })
        .await?;
    }
    assert!(servers.is_empty(), "the tutorial stops the cluster");
    Ok(())
}
