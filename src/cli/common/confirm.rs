//! Confirmation prompts before irreversible steps.

use std::io::{self, IsTerminal, Write};

/// Asks a yes-or-no question. Returns true if there is no terminal, so that scripts do not block.
pub(crate) fn ask(question: &str) -> bool {
    if !(io::stdin().is_terminal() && io::stdout().is_terminal() && io::stderr().is_terminal()) {
        return true;
    }
    let mut answer = String::new();
    let asked = write!(io::stderr(), "{question} [y/N] ");
    asked.and_then(|()| io::stdin().read_line(&mut answer)).is_ok()
        && matches!(answer.trim().to_lowercase().as_str(), "y" | "yes")
}
