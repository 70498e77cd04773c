//! Who is asked a second time because the object changed after the first.

use serde_json::Value;
use std::collections::HashSet;

/// Two rounds of those that may change an object: everybody, and then whoever wants to know of later changes.
#[derive(Debug, Default)]
pub(crate) struct Reinvocation {
    second: bool,
    changed: bool,
    /// Who was asked since the last change, and wants to know of the next.
    waiting: HashSet<String>,
    again: HashSet<String>,
    left: Value,
}

impl Reinvocation {
    /// Which round it is, from 0.
    pub(crate) fn round(&self) -> usize {
        self.second.into()
    }

    /// Whether to ask `who` in this round.
    pub(crate) fn asks(&self, who: &str) -> bool {
        !self.second || self.again.contains(who)
    }

    /// Notes that `who` was asked, whether that changed the object, and whether it wants to know of later changes.
    pub(crate) fn asked(&mut self, who: &str, changed: bool, if_needed: bool) {
        if changed {
            self.changed = true;
            self.again.extend(self.waiting.drain());
        }
        if if_needed {
            self.waiting.insert(who.to_owned());
        }
    }

    /// Ends the first round with what it has made; returns whether there is a second one.
    pub(crate) fn end_first(&mut self, object: &Value) -> bool {
        if self.changed {
            self.left = object.clone();
        }
        self.changed
    }

    /// Begins the second round with what others made of the object in between.
    pub(crate) fn begin_second(&mut self, object: &Value) {
        self.second = true;
        if self.left != *object {
            self.again.extend(self.waiting.drain());
        }
    }
}

#[cfg(test)]
mod tests {
    //! Who is asked twice.

    use super::*;
    use serde_json::json;

    /// The second round after a first one of `a`, which wants to know, `b`, and `c`, which wants to know.
    fn second(changing: &str, between: &Value) -> Vec<&'static str> {
        let mut rounds = Reinvocation::default();
        for who in ["a", "b", "c"] {
            assert!(rounds.asks(who));
            rounds.asked(who, who == changing, who != "b");
        }
        if !rounds.end_first(&json!(1)) {
            return Vec::new();
        }
        rounds.begin_second(between);
        ["a", "b", "c"].into_iter().filter(|who| rounds.asks(who)).collect()
    }

    #[test]
    fn who_wants_to_know_is_asked_again_after_changes_of_others() {
        assert_eq!(second("", &json!(1)), [""; 0], "nothing changed");
        assert_eq!(second("a", &json!(1)), [""; 0], "its own change");
        assert_eq!(second("b", &json!(1)), ["a"]);
        assert_eq!(second("c", &json!(1)), ["a"]);
        assert_eq!(second("a", &json!(2)), ["a", "c"], "the server itself completed it anew");
    }
}
