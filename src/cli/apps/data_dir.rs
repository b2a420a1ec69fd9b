//! The directory in which `bench`, `demo` and `master` create their temporary clusters.

use std::path::{Path, PathBuf};

use crate::cli::common::exit::Failure;
use crate::cli::common::logging;
use crate::tools::local::folder::RunFolder;

const DEFAULT: &str = "data";

#[derive(clap::Args, Clone, Debug)]
pub(super) struct DataArgs {
    /// Directory for the data and logs of the nodes that this command starts. Each run gets its own
    /// subdirectory [default: `data`, or the system's temporary directory if that is not writable]
    #[arg(long, env = "INDELIBLE_DATA", value_name = "DIR")]
    data: Option<PathBuf>,
}

impl DataArgs {
    /// Returns a writable directory. Only the default is ever replaced, with a warning if
    /// `may_warn` is set.
    pub(super) fn directory(&self, may_warn: bool) -> Result<PathBuf, Failure> {
        let wanted = self.data.as_deref().unwrap_or(Path::new(DEFAULT));
        let Err(error) = RunFolder::create(wanted, false) else { return Ok(wanted.to_owned()) };
        if self.data.is_some() {
            return Err(Failure::file(wanted, &error));
        }
        let temporary = std::env::temp_dir();
        if may_warn {
            logging::print_warning(&format!(
                "cannot write to ./{DEFAULT}: {error}; using {} instead",
                temporary.display()
            ));
        }
        Ok(temporary)
    }
}
