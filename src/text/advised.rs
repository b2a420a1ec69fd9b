//! An error message whose symptom can also be printed without its advice.

use std::fmt;

/// The two parts of an error message, each without a final period.
#[derive(Debug)]
pub(crate) struct Advised {
    /// The description of the failure.
    pub(crate) symptom: String,
    /// The next step for the operator.
    pub(crate) advice: String,
}

impl fmt::Display for Advised {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}. {}", self.symptom, self.advice)
    }
}
