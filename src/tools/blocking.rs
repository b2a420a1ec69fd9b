//! Runs the future of a command on a runtime, with one copy of tokio's scheduler for all commands.
//!
//! [`Runtime::block_on`] is generic. For each type of future, the compiler builds the scheduler's
//! loop again, and the future itself once for each codegen unit that polls it.

use std::future::poll_fn;
use std::pin::pin;
use std::task::{Context, Poll};

use tokio::runtime::Runtime;

/// A form of [`Runtime::block_on`] that is cheaper to compile.
pub(crate) trait Blocking {
    /// Runs the future to completion, and returns its output.
    fn wait_for<F: Future>(&self, future: F) -> F::Output;
}

impl Blocking for Runtime {
    fn wait_for<F: Future>(&self, future: F) -> F::Output {
        let mut future = pin!(future);
        let mut output = None;
        poll_until_ready(self, &mut |context| {
            future.as_mut().poll(context).map(|value| output = Some(value))
        });
        output.expect("a future that is ready has an output")
    }
}

// Inlined, the scheduler would be copied into each caller again.
#[inline(never)]
fn poll_until_ready(runtime: &Runtime, poll: &mut dyn FnMut(&mut Context<'_>) -> Poll<()>) {
    runtime.block_on(poll_fn(poll));
}
