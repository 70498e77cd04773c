//! Former names of renamed public items. Each item is re-exported from its original path.

pub(crate) mod cron {
    use crate::cron::*;

    #[deprecated(note = "renamed to `MAX_MISSED_RUNS`")]
    pub const MANY: usize = MAX_MISSED_RUNS;

    #[deprecated(note = "renamed to `PastRuns`")]
    pub type Passed = PastRuns;
}

pub(crate) mod definition {
    use crate::definition::*;

    #[deprecated(note = "renamed to `StorageConversion`")]
    pub type KeptAs = StorageConversion;
}

pub(crate) mod parse {
    use crate::parse::*;

    #[deprecated(note = "renamed to `strict_errors`")]
    pub fn complaints(unknown: &[String], duplicates: &[String]) -> Vec<String> {
        strict_errors(unknown, duplicates)
    }
}

pub(crate) mod patch {
    use crate::patch::*;
    use serde_json::Value;

    #[deprecated(note = "renamed to `apply_operations`")]
    pub fn operate(doc: &Value, operations: &[Value]) -> Result<Value, Failed> {
        apply_operations(doc, operations)
    }
}

pub(crate) mod schema {
    use crate::schema::*;
    use serde_json::Value;

    impl Schema {
        #[deprecated(note = "renamed to `normalise_apply_config`")]
        pub fn normalise_wanted(&self, object: &mut Value) {
            self.normalise_apply_config(object)
        }

        #[deprecated(note = "renamed to `old_items`")]
        pub fn items_before<'a>(&'a self, items: &[Value], old: Option<&'a Value>) -> OldItems<'a> {
            self.old_items(items, old)
        }
    }
}

pub(crate) mod validation {
    use crate::validation::*;

    #[deprecated(note = "renamed to `finalizer_name_error`")]
    pub fn known_finalizer(name: &str) -> Option<String> {
        finalizer_name_error(name)
    }
}
