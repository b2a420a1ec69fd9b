//! `indelible completions` and `indelible man`: generate shell completions and manual pages.

use std::fs;
use std::io::Write;
use std::path::PathBuf;

use clap::Command;
use clap_complete::aot::{Shell, generate};

use super::common::exit::Failure;

/// Generate a shell completion script for commands and flags.
///
/// The script is printed to standard output. Save it in the directory where your shell looks for
/// completions.
#[derive(clap::Args)]
#[command(after_long_help = "\
Examples:
  indelible completions bash > ~/.local/share/bash-completion/completions/indelible
  indelible completions fish > ~/.config/fish/completions/indelible.fish
  indelible completions zsh > /usr/local/share/zsh/site-functions/_indelible")]
pub(super) struct CompletionsArgs {
    /// Shell to generate completions for: bash, zsh or fish
    #[arg(value_parser = shell)]
    shell: Shell,
}

/// Generate man pages in a directory: one for `indelible`, and one for each command.
///
/// The pages have the same text as `indelible help`. To read one, run `man -l FILE`.
#[derive(clap::Args)]
pub(super) struct ManArgs {
    /// Output directory, created if it does not exist
    #[arg(value_name = "DIR")]
    dir: PathBuf,
}

fn shell(name: &str) -> Result<Shell, String> {
    match name {
        "bash" => Ok(Shell::Bash),
        "zsh" => Ok(Shell::Zsh),
        "fish" => Ok(Shell::Fish),
        _ => Err("expected bash, zsh or fish".to_owned()),
    }
}

pub(super) fn complete(args: &CompletionsArgs, mut program: Command) -> Result<(), Failure> {
    let mut script = Vec::new();
    generate(args.shell, &mut program, "indelible", &mut script);
    std::io::stdout().write_all(&script).map_err(|error| Failure::system(&error))
}

pub(super) fn write(args: &ManArgs, program: Command) -> Result<(), Failure> {
    let written =
        fs::create_dir_all(&args.dir).and_then(|()| clap_mangen::generate_to(program, &args.dir));
    written.map_err(|error| Failure::system(&error))
}
