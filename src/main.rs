//! The program `indelible`. All its code is in the library.

use indelible::internals::cli::{self, Allocator};

#[global_allocator]
static ALLOCATOR: Allocator = cli::ALLOCATOR;

fn main() -> std::process::ExitCode {
    cli::run()
}
