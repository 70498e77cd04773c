//! A *stop*, also called a brake, is a switch with which a person blocks a service's deployments or restarts.
//!
//! It is stored as a record in a file, and these types hold the result of reading that file. Each stop belongs to the
//! host's operator or to a *steward*, an unprivileged user who is responsible for one service.

use std::fmt;

/// The observed state of a stop.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Stop {
    /// Its owner according to the operator's configuration. The owner named in the record is not trusted.
    pub owner: Owner,
    /// Its state.
    pub reading: Reading,
    /// The command line that clears it.
    pub clear: String,
}

/// The owner of a stop.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Owner {
    /// The host's operator.
    Operator,
    /// The target's steward, by login name.
    Steward(String),
}

/// The state of a stop's record.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Reading {
    /// There is no record.
    Absent,
    /// It was cleared.
    Clear,
    /// It was engaged.
    Engaged {
        /// The user named in the record. This is not verified.
        by: String,
        /// The stated reason.
        reason: String,
    },
    /// The record is corrupt, is a symlink, has the wrong owner or belongs to another runtime.
    Unreadable(String),
}

impl Stop {
    /// Returns whether work may proceed. An unreadable stop fails closed.
    #[must_use]
    pub fn is_clear(&self) -> bool {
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
            Reading::Unreadable(error) => write!(f, "is unreadable and treated as engaged: {error}"),
        }
    }
}
