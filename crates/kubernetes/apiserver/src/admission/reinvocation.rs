//! Implements `reinvocationPolicy: IfNeeded` for mutating webhooks and policies, both called plugins here.

use serde_json::Value;
use std::collections::HashSet;

/// Tracks the two rounds of mutation. All plugins run in the first round. The second round reruns the `IfNeeded`
/// plugins after which the object changed.
#[derive(Debug, Default)]
pub(crate) struct Reinvocation {
    is_second_round: bool,
    changed: bool,
    /// The `IfNeeded` plugins that have run since the last change.
    candidates: HashSet<String>,
    /// The `IfNeeded` plugins that were followed by a change, and therefore run in the second round.
    to_reinvoke: HashSet<String>,
    object_after_first_round: Value,
}

impl Reinvocation {
    /// The current round: 0 or 1.
    pub(crate) fn round(&self) -> usize {
        self.is_second_round.into()
    }

    /// Whether `plugin` runs in the current round.
    pub(crate) fn should_run(&self, plugin: &str) -> bool {
        !self.is_second_round || self.to_reinvoke.contains(plugin)
    }

    /// Records that `plugin` ran, whether it changed the object, and whether its policy is `IfNeeded`.
    pub(crate) fn record_run(&mut self, plugin: &str, changed: bool, if_needed: bool) {
        if changed {
            self.changed = true;
            self.to_reinvoke.extend(self.candidates.drain());
        }
        if if_needed {
            self.candidates.insert(plugin.to_owned());
        }
    }

    /// Ends the first round. Returns whether a second round is needed.
    pub(crate) fn end_first_round(&mut self, object: &Value) -> bool {
        if self.changed {
            self.object_after_first_round = object.clone();
        }
        self.changed
    }

    /// Starts the second round. Built-in defaulting may have changed `object` between the rounds.
    pub(crate) fn begin_second_round(&mut self, object: &Value) {
        self.is_second_round = true;
        if self.object_after_first_round != *object {
            self.to_reinvoke.extend(self.candidates.drain());
        }
    }
}

#[cfg(test)]
mod tests {

    use super::*;
    use serde_json::json;

    /// Runs the plugins `a`, `b` and `c`, of which `a` and `c` are `IfNeeded`. Returns those that run a second time.
    fn reinvoked_plugins(mutating_plugin: &str, object_between_rounds: &Value) -> Vec<&'static str> {
        let mut reinvocation = Reinvocation::default();
        for plugin in ["a", "b", "c"] {
            assert!(reinvocation.should_run(plugin));
            reinvocation.record_run(plugin, plugin == mutating_plugin, plugin != "b");
        }
        if !reinvocation.end_first_round(&json!(1)) {
            return Vec::new();
        }
        reinvocation.begin_second_round(object_between_rounds);
        ["a", "b", "c"].into_iter().filter(|plugin| reinvocation.should_run(plugin)).collect()
    }

    #[test]
    fn if_needed_plugins_run_again_after_later_changes() {
        assert_eq!(reinvoked_plugins("", &json!(1)), [""; 0], "nothing changed");
        assert_eq!(reinvoked_plugins("a", &json!(1)), [""; 0], "a plugin's own change should not rerun it");
        assert_eq!(reinvoked_plugins("b", &json!(1)), ["a"]);
        assert_eq!(reinvoked_plugins("c", &json!(1)), ["a"]);
        assert_eq!(reinvoked_plugins("a", &json!(2)), ["a", "c"], "defaulting changed the object between the rounds");
    }
}
