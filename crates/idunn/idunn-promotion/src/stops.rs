//! The stops that people put before a deployment or a restart: what admits, and who has to be asked otherwise.

use std::fmt;

/// A stop, as it was read.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Stop {
    /// Whose it is, by the binding: never what the record says of itself.
    pub owner: Owner,
    /// What it says.
    pub reading: Reading,
    /// The whole command that clears it.
    pub clear: String,
}

/// Whose stop it is.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Owner {
    /// The host's operator.
    Operator,
    /// The target's steward, by login name.
    Steward(String),
}

/// What a stop says.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Reading {
    /// There is none.
    Absent,
    /// It was cleared.
    Clear,
    /// It was engaged.
    Engaged {
        /// Who says to have done so.
        by: String,
        /// And why.
        reason: String,
    },
    /// It cannot be judged: damaged, a link, of another owner or for another runtime.
    Unreadable(String),
}

impl Stop {
    /// Whether work may go on. What cannot be judged does not admit.
    #[must_use]
    pub fn admits(&self) -> bool {
        matches!(self.reading, Reading::Absent | Reading::Clear)
    }
}

impl fmt::Display for Stop {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match &self.owner {
            Owner::Operator => f.write_str("the operator's stop ")?,
            Owner::Steward(login) => write!(f, "the stop of steward {login} ")?,
        }
        match &self.reading {
            Reading::Absent => f.write_str("is absent"),
            Reading::Clear => f.write_str("is clear"),
            Reading::Engaged { by, reason } => write!(f, "was engaged by {by:?}: {reason}"),
            Reading::Unreadable(why) => write!(f, "cannot be judged and therefore holds: {why}"),
        }
    }
}
