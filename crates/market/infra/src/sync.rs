//! Decides how to make an object and its record equal. Nothing here performs I/O.
//!
//! It is a three-way comparison of hashes: the object's, the record's, and the one that both had when they were last
//! equal.

use serde::{Deserialize, Serialize};

/// The annotation with which a user resolves a conflict. Its value is the [`Side`] that wins.
pub(crate) const RESOLVE_ANNOTATION: &str = "socialweb.computer/resolve-conflict";

/// The value of `spec.sync`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Mode {
    #[default]
    Both,
    Publish,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Side {
    Object,
    Record,
}

impl Side {
    pub(crate) fn parse(text: &str) -> Option<Self> {
        match text {
            "object" => Some(Self::Object),
            "record" => Some(Self::Record),
            _ => None,
        }
    }
}

/// The result of a successful read of the record. A failed read leads to no decision.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Remote<'a> {
    Absent,
    Ended,
    Invalid,
    /// A valid record with this hash.
    Live(&'a str),
}

#[derive(Clone, Copy, Debug)]
pub(crate) struct Input<'a> {
    pub(crate) mode: Mode,
    pub(crate) object: &'a str,
    pub(crate) record: Remote<'a>,
    /// `None` if the two have never been equal.
    pub(crate) base: Option<&'a str>,
    pub(crate) winner: Option<Side>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Decision {
    InSync,
    /// Write the object's spec to the record.
    Push,
    /// Write the record to the object's spec.
    Pull,
    /// Change neither side, and report the conflict.
    Conflict,
    /// Change neither side, and report the record's errors.
    InvalidRecord,
    DeleteObject,
    /// Leave the ended record alone, and publish under another key.
    ChooseNewKey,
}

pub(crate) fn decide(Input { mode, object, record, base, winner }: Input<'_>) -> Decision {
    // Even `Publish` does not overwrite a record that existed before the object.
    let follows_record = base.is_some() && mode == Mode::Both;
    let overwrites_record = base.is_some() && mode == Mode::Publish;
    match record {
        Remote::Absent | Remote::Ended if follows_record => Decision::DeleteObject,
        Remote::Absent => Decision::Push,
        Remote::Ended => Decision::ChooseNewKey,
        Remote::Live(record) if record == object => Decision::InSync,
        _ if overwrites_record || winner == Some(Side::Object) => Decision::Push,
        Remote::Invalid => Decision::InvalidRecord,
        Remote::Live(_) if winner == Some(Side::Record) || base == Some(object) => Decision::Pull,
        Remote::Live(record) if base == Some(record) => Decision::Push,
        Remote::Live(_) => Decision::Conflict,
    }
}

#[cfg(test)]
mod tests {
    use super::Decision::*;
    use super::Mode::*;
    use super::Remote::*;
    use super::*;

    #[test]
    fn decisions() {
        let (base, object_wins, record_wins) = (Some("base"), Some(Side::Object), Some(Side::Record));
        for (mode, object, record, base, winner, expected) in [
            (Both, "base", Live("base"), base, None, InSync),
            (Both, "new", Live("base"), base, None, Push),
            (Both, "base", Live("new"), base, None, Pull),
            (Both, "one", Live("other"), base, None, Conflict),
            (Both, "one", Live("other"), base, object_wins, Push),
            (Both, "one", Live("other"), base, record_wins, Pull),
            // The same edit on both sides, or a crash before the base was stored.
            (Both, "new", Live("new"), base, None, InSync),
            (Both, "base", Absent, base, None, DeleteObject),
            (Both, "base", Ended, base, None, DeleteObject),
            (Both, "new", Invalid, base, None, InvalidRecord),
            (Both, "new", Invalid, base, record_wins, InvalidRecord),
            (Both, "new", Invalid, base, object_wins, Push),
            (Both, "one", Absent, None, None, Push),
            (Both, "one", Ended, None, None, ChooseNewKey),
            (Both, "one", Live("one"), None, None, InSync),
            (Both, "one", Live("other"), None, None, Conflict),
            (Publish, "base", Live("new"), base, None, Push),
            (Publish, "base", Invalid, base, None, Push),
            (Publish, "base", Absent, base, None, Push),
            (Publish, "base", Ended, base, None, ChooseNewKey),
            (Publish, "one", Live("other"), None, None, Conflict),
            (Publish, "one", Invalid, None, None, InvalidRecord),
            (Publish, "one", Live("other"), None, object_wins, Push),
        ] {
            let input = Input { mode, object, record, base, winner };
            assert_eq!(decide(input), expected, "{input:?}");
        }
    }
}
