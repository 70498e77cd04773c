//! A *brake* is a switch with which a person pauses a service's deployments or restarts. Status output calls it a stop.
//!
//! It is stored as a record in a file, and these types hold the result of reading that file. Each brake belongs to the
//! host's operator or to a *steward*, an unprivileged user who is responsible for one service.

use std::fmt;

/// The observed state of a brake.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Brake {
    /// Its owner according to the operator's configuration. The owner named in the record is not trusted.
    pub owner: BrakeOwner,
    /// Its state.
    pub state: BrakeState,
    /// The command line that clears it.
    pub clear_command: String,
}

/// The owner of a brake.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum BrakeOwner {
    /// The host's operator.
    Operator,
    /// The target's steward, by login name.
    Steward(String),
}

/// The state of a brake's record.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum BrakeState {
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
    /// The record is corrupt, is a symlink, has the wrong owner or belongs to another service.
    Unreadable(String),
}

impl Brake {
    /// Returns whether work may proceed. An unreadable brake fails closed.
    pub fn is_clear(&self) -> bool {
        matches!(self.state, BrakeState::Absent | BrakeState::Clear)
    }
}

impl fmt::Display for Brake {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match &self.owner {
            BrakeOwner::Operator => f.write_str("the operator's stop ")?,
            BrakeOwner::Steward(login) => write!(f, "the stop of steward {login} ")?,
        }
        match &self.state {
            BrakeState::Absent => f.write_str("is absent"),
            BrakeState::Clear => f.write_str("is clear"),
            BrakeState::Engaged { by, reason } => write!(f, "was engaged by {by:?}: {reason}"),
            BrakeState::Unreadable(error) => write!(f, "is unreadable and treated as engaged: {error}"),
        }
    }
}
