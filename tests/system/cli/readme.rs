//! Runs the session of the README that starts a cluster.

use std::io::{BufRead, BufReader};
use std::process::Stdio;

use indelible::tools::local::ports::Ports;
use libtest_mimic::{Failed, Trial};

use crate::support::need::Need::Program;
use crate::support::{Run, command, data, http, indelible, test_if};

pub(super) fn tests() -> Vec<Trial> {
    vec![test_if("cli::readme::the_session_runs", &[Program("curl"), Program("jq")], session)]
}

/// Only ports and process ids are replaced. Fails if a command of the session fails, or if its
/// output differs from the README in more than digits.
async fn session() -> Result<(), Failed> {
    let mut blocks = include_str!("../../../README.md").split("```");
    let session = blocks.find(|it| it.starts_with("\n$ indelible local")).ok_or("no session")?;
    let mut steps = session.split("\n$ ").skip(1).map(|it| it.split_once('\n').unwrap_or((it, "")));
    let plain = |text: &str| text.trim_end().replace(|it: char| it.is_ascii_digit(), "");
    let (folder, ports) = (data()?, Ports::reserve(4)?);
    let api = format!("127.0.0.1:{}", ports.port(3));

    let (line, shown) = steps.next().ok_or("no command")?;
    let line = line.strip_prefix("indelible ").and_then(|it| it.strip_suffix("--api &"));
    let line = format!("{} --api {api} --port {}", line.ok_or("no cluster")?, ports.port(0));
    let mut local = indelible(&line).current_dir(&folder).stdout(Stdio::piped()).start()?;
    let mut printed = BufReader::new(local.stdout.take().ok_or("a pipe")?).lines();
    let mut replacements = vec![("127.0.0.1:7081".to_owned(), api)];
    replacements.push(("kill $!".to_owned(), format!("kill {}", local.id())));
    for shown in shown.lines().take_while(|line| *line != "...") {
        let printed = printed.next().ok_or("it ended")??;
        assert_eq!(plain(&printed), plain(shown));
        let process =
            |line: &str| format!("kill -9 {}", line.rsplit(' ').next().unwrap_or_default());
        replacements.push((process(shown), process(&printed)));
    }
    http::wait_for(ports.port(3), "/readyz", 200).await?;

    for (line, shown) in steps {
        let replacement = replacements.iter().find(|(text, _)| line.contains(text));
        let (text, own) = replacement.ok_or("a command names a foreign port or process")?;
        let mut shell = command("sh", "-ec");
        let output = shell.arg(line.replace(text, own)).env("no_proxy", "*").run_async().await?;
        assert_eq!(plain(&output.success()?), plain(shown), "{line}");
    }
    assert!(local.ended().await?.success(), "the last command stops the cluster");
    Ok(())
}
