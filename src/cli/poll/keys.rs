//! Reads votes from standard input, one per line. On a terminal, a single key without Enter is a
//! vote, so that typed text does not mix with the status line.

use rustix::stdio::stdin;
use rustix::termios::{
    LocalModes, OptionalActions, SpecialCodeIndex, Termios, tcgetattr, tcsetattr,
};
use tokio::io::{AsyncBufReadExt, AsyncReadExt, BufReader, Lines, Stdin};

/// The reader of standard input. Dropping it restores the terminal settings.
pub(super) struct Keys {
    lines: Lines<BufReader<Stdin>>,
    /// The original terminal settings, if single-key mode is on.
    before: Option<Termios>,
}

impl Keys {
    /// Opens standard input, in single-key mode if `is_person` is set.
    pub(super) fn listen(is_person: bool) -> Keys {
        let before = if is_person { tcgetattr(stdin()).ok() } else { None };
        let before = before.filter(|before| {
            let mut now = before.clone();
            now.local_modes -= LocalModes::ICANON | LocalModes::ECHO;
            now.special_codes[SpecialCodeIndex::VMIN] = 1;
            now.special_codes[SpecialCodeIndex::VTIME] = 0;
            tcsetattr(stdin(), OptionalActions::Now, &now).is_ok()
        });
        Keys { lines: BufReader::new(tokio::io::stdin()).lines(), before }
    }

    /// Waits for the next key or line. Returns `None` at end of input or invalid text. Cancel safe.
    pub(super) async fn next(&mut self) -> Option<String> {
        if self.before.is_none() {
            return self.lines.next_line().await.ok().flatten();
        }
        loop {
            let key = self.lines.get_mut().read_u8().await.ok()?;
            if key.is_ascii_graphic() {
                return Some(char::from(key).to_string());
            }
        }
    }
}

impl Drop for Keys {
    fn drop(&mut self) {
        if let Some(before) = &self.before {
            // The terminal may be gone.
            let _ = tcsetattr(stdin(), OptionalActions::Now, before);
        }
    }
}
