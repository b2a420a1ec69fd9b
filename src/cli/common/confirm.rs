//! Confirmation before irreversible steps.

use std::io::{self, IsTerminal, Write};

use super::exit::{Failure, Status};
use crate::cli::write_line;

/// The flag that gives the confirmation in advance.
#[derive(clap::Args, Clone, Copy, Debug)]
pub(crate) struct ConfirmArgs {
    /// Do not ask for confirmation. Without a terminal, a step that needs confirmation fails with
    /// status 64 unless you pass this flag
    #[arg(long, short = 'y', env = "INDELIBLE_YES")]
    yes: bool,
}

impl ConfirmArgs {
    /// Whether the user has agreed in advance, so that a command need not look for risks.
    pub(crate) fn is_given(self) -> bool {
        self.yes
    }

    /// Succeeds only if the user agrees to a step, with `--yes` or at a terminal. `warning` says in
    /// whole sentences what the step does. The caller must not have changed anything yet.
    pub(crate) fn ask(self, warning: &str) -> Result<(), Failure> {
        if self.yes {
            return Ok(());
        }
        if !has_terminal() {
            let line = format!(
                "{warning} Nothing was changed, because there is no terminal to ask for \
                 confirmation. To continue, pass --yes"
            );
            return Err(Failure::new(Status::Usage, line));
        }
        let mut answer = String::new();
        // One write, so that another process on this terminal cannot split the question.
        io::stderr()
            .write_all(format!("{warning} Continue? [y/N] ").as_bytes())
            .and_then(|()| io::stdin().read_line(&mut answer))
            .map_err(|error| Failure::system(&error))?;
        match answer.trim().to_lowercase().as_str() {
            "y" | "yes" => Ok(()),
            _ => Err(Failure::new(Status::Failed, "canceled; nothing was changed")),
        }
    }

    /// Like [`ask`](ConfirmArgs::ask), but first shows the plan of the step. The plan goes to
    /// standard output, unless a person must answer.
    pub(crate) fn ask_with_plan(self, plan: &str, warning: &str) -> Result<(), Failure> {
        // Through a pipe or a file, the plan would reach the person after the question, or never.
        if !self.yes && has_terminal() {
            return self.ask(&format!("{plan}\n{warning}"));
        }
        write_line(plan)?;
        self.ask(warning)
    }
}

/// Whether a person can answer a question. Standard output does not count, because of `| tee`.
fn has_terminal() -> bool {
    io::stdin().is_terminal() && io::stderr().is_terminal()
}
