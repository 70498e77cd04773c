//! Text that is borrowed from a document or shared.

use std::fmt;
use std::ops::Deref;
use std::sync::Arc;

/// A string that is cheap to clone.
#[derive(Clone)]
pub enum Text<'a> {
    /// From a document.
    Borrowed(&'a str),
    /// Made by an expression, or part of it.
    Shared(Arc<str>),
}

impl Deref for Text<'_> {
    type Target = str;
    fn deref(&self) -> &str {
        match self {
            Self::Borrowed(text) => text,
            Self::Shared(text) => text,
        }
    }
}

/// A copy, which lives on its own.
impl From<&str> for Text<'_> {
    fn from(text: &str) -> Self {
        Self::Shared(text.into())
    }
}

impl fmt::Debug for Text<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Debug::fmt(&**self, f)
    }
}
