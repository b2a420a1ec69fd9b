//! Backup paths that denote a stream: `-`, the standard streams, pipes and devices.

use std::fs::{File, OpenOptions};
use std::io::{self, Read, Write};
use std::os::fd::AsFd;
use std::os::unix::fs::FileTypeExt;
use std::path::Path;

/// Whether a backup to this path goes to standard output.
pub(crate) fn is_stdout(path: &Path) -> bool {
    matches!(path.to_str(), Some("-" | "/dev/stdout" | "/dev/fd/1"))
}

/// Whether a backup to this path goes to a stream, and creates no file.
pub(crate) fn is_stream(path: &Path) -> bool {
    let kind = path.metadata().map(|it| it.file_type());
    is_stdout(path) || kind.is_ok_and(|kind| kind.is_fifo() || kind.is_char_device())
}

pub(super) fn open_output(path: &Path) -> io::Result<File> {
    if is_stdout(path) {
        return Ok(io::stdout().as_fd().try_clone_to_owned()?.into());
    }
    OpenOptions::new().write(true).open(path)
}

/// A file or a stream that is being read.
#[derive(Debug)]
pub(super) struct Input {
    pub(super) file: File,
    /// A file that gets all bytes that are read, because a stream cannot be read twice.
    pub(super) copy: Option<File>,
}

impl Input {
    pub(super) fn open(path: &Path) -> io::Result<Input> {
        let file = match path.to_str() {
            Some("-") => io::stdin().as_fd().try_clone_to_owned()?.into(),
            _ => File::open(path)?,
        };
        Ok(Input { file, copy: None })
    }
}

impl Read for Input {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let count = self.file.read(buffer)?;
        if let Some(copy) = &mut self.copy {
            copy.write_all(&buffer[..count])?;
        }
        Ok(count)
    }
}
