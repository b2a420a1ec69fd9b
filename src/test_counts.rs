//! The amount of work in unit tests: little by default, and all with `INDELIBLE_COUNTS=full`.

/// Returns `full` in continuous integration and in the soak, and `quick` otherwise.
pub(crate) fn count<T>(quick: T, full: T) -> T {
    if std::env::var_os("INDELIBLE_COUNTS").is_some_and(|it| it == "full") { full } else { quick }
}
