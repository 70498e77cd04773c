//! Evaluation errors.

/// An error from evaluating a program.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Error {
    /// The cost budget is exhausted. Expressions cannot absorb this error.
    #[error("operation cancelled: actual cost limit exceeded")]
    CostLimit,
    /// No overload accepts the runtime argument types.
    #[error("no such overload")]
    NoSuchOverload,
    /// Any other error, with cel-go's message.
    #[error("{0}")]
    Failed(Box<str>),
}

impl Error {
    /// Creates an [`Error::Failed`].
    pub fn new(message: impl Into<Box<str>>) -> Self {
        Self::Failed(message.into())
    }

    /// Whether `||`, `&&`, `all` and `exists` ignore this error if another operand determines the result.
    pub(crate) fn is_absorbable(&self) -> bool {
        *self != Self::CostLimit
    }
}
