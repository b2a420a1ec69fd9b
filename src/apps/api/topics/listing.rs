//! Pages through the topics that a caller may read, in the order of their names.
//!
//! Invariant: a page reveals no name that the caller may not read, not even as its cursor.

use super::super::caller::Caller;
use super::super::error::Error;
use super::super::rights::{Access, Area};

/// Items with their names, sorted by name.
type Named<T> = Vec<(String, T)>;

/// The cluster's answer to one query, which may include names that the caller may not read.
pub(super) struct Batch<T> {
    pub(super) items: Named<T>,
    pub(super) has_more: bool,
}

/// A page for one caller.
pub(super) struct Listing<T> {
    pub(super) items: Named<T>,
    /// The name after which the next page begins, or `None` on the last page.
    pub(super) next: Option<String>,
}

/// Returns the page that follows the name `after`. `ask` returns the batch that follows a name.
pub(super) async fn readable_page<T, F: Future<Output = Result<Batch<T>, Error>>>(
    caller: &Caller,
    mut after: String,
    ask: impl Fn(String) -> F,
) -> Result<Listing<T>, Error> {
    loop {
        let Batch { mut items, has_more } = ask(after).await?;
        let last_scanned = items.last().map(|(name, _)| name.clone());
        items.retain(|(name, _)| caller.may(Access::Read, Area::Topic(name)).is_ok());
        if !has_more {
            return Ok(Listing { items, next: None });
        }
        if let Some((name, _)) = items.last() {
            let next = Some(name.clone());
            return Ok(Listing { items, next });
        }
        // Without a readable name there is no cursor, and the caller would take this for the end.
        after = last_scanned.ok_or_else(Error::unexpected)?;
    }
}
