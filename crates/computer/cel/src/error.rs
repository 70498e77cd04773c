//! Why an expression gave no value.

/// What went wrong when an expression ran.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Error {
    /// The budget is used up. Nothing in an expression can catch this.
    #[error("operation cancelled: actual cost limit exceeded")]
    CostLimit,
    /// A function was called with values that it does not take.
    #[error("no such overload")]
    NoSuchOverload,
    /// Anything else, in the words of the reference implementation.
    #[error("{0}")]
    Failed(Box<str>),
}

impl Error {
    /// An error that says `message`.
    #[must_use]
    pub fn new(message: impl Into<Box<str>>) -> Self {
        Self::Failed(message.into())
    }

    /// Whether `||`, `&&`, `all` and `exists` may go on after it.
    pub(crate) fn is_absorbable(&self) -> bool {
        *self != Self::CostLimit
    }
}
