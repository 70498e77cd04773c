//! A validated identifier for things that users name in Idunn's configuration, such as services and routes.

use serde::{Deserialize, Deserializer, Serialize, de};
use std::fmt;
use std::str::FromStr;

const MAX_LEN: usize = 96;

/// A name: 1 to 96 characters of `a-z0-9-_.:`, of which the first is a letter or a digit. Safe as a file name.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize)]
#[serde(transparent)]
pub struct Name(String);

impl Name {
    /// Returns the name as a string.
    #[must_use]
    pub fn as_str(&self) -> &str {
        &self.0
    }
}

impl fmt::Display for Name {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

impl fmt::Debug for Name {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Debug::fmt(&self.0, f)
    }
}

/// The string is not a valid name.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error(
    "{0:?} is not a valid name: expected 1 to {MAX_LEN} characters of a-z, 0-9, `-`, `_`, `.` and `:`, beginning with a letter or a digit"
)]
pub struct ParseNameError(String);

impl FromStr for Name {
    type Err = ParseNameError;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        let is_alphanumeric = |byte: u8| byte.is_ascii_lowercase() || byte.is_ascii_digit();
        let valid = text.len() <= MAX_LEN
            && text.bytes().next().is_some_and(is_alphanumeric)
            && text.bytes().all(|byte| is_alphanumeric(byte) || b"-_.:".contains(&byte));
        if valid { Ok(Self(text.to_owned())) } else { Err(ParseNameError(text.chars().take(MAX_LEN + 1).collect())) }
    }
}

impl<'de> Deserialize<'de> for Name {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        String::deserialize(deserializer)?.parse().map_err(de::Error::custom)
    }
}

#[cfg(test)]
mod tests {
    //! Tests of name validation.

    use super::*;

    #[test]
    fn names_are_validated() {
        for name in ["a", "lantern", "profile:full", "odin.verse-rendezvous", "9_lives"] {
            assert_eq!(name.parse::<Name>().map(|name| name.to_string()), Ok(name.to_owned()));
        }
        for invalid in ["", ".", "..", "-x", "A", "a/b", "a b", "a\n", "ä", &"x".repeat(97)] {
            assert_eq!(invalid.parse::<Name>(), Err(ParseNameError(invalid.to_owned())));
        }
    }
}
