//! A kind's rules on an object that is about to be stored: its defaults, what the server sets, and what is
//! wrong with it. One that is kept as another kind also has that kind's rules.

use super::definitions::{Keeping, Kind};
use crate::admission::{GROUP, check_expressions};
use crate::expressions::check_definition;
use apimachinery::builtin::knows_finalizers;
use apimachinery::definition::KeptAs;
use apimachinery::status::{FieldError, FieldErrorKind};
use apimachinery::table::JsonPath;
use apimachinery::validation::{validate_new_finalizers, validate_object_meta};
use serde_json::Value;

impl Kind {
    /// Sets what was left out.
    pub(crate) fn complete(&self, object: &mut Value) {
        self.schema.apply_defaults(object);
        if let Some(default) = self.rules.default {
            default(object);
        }
        self.as_kept(object, None, &|kind, object, _| kind.complete(object));
    }

    /// Clears or sets what a client may not choose.
    pub(super) fn prepare(&self, new: &mut Value, old: Option<&Value>) {
        if let Some(prepare) = self.rules.prepare {
            prepare(new, old);
        }
        self.as_kept(new, old, &|kind, new, old| kind.prepare(new, old));
    }

    /// Whether what its objects say is compiled when they are checked, which may take long.
    pub(super) fn is_compiled(&self) -> bool {
        self.brings_kinds() || self.resource().group == GROUP
    }

    /// Every violation of the kind's own rules and of its schema.
    pub(super) fn violations(&self, new: &Value, old: Option<&Value>) -> Vec<FieldError> {
        let mut errors = validate_object_meta(&new["metadata"], self.is_namespaced(), self.name_rule());
        if self.is_built_in() && knows_finalizers(self.resource()) {
            errors.extend(validate_new_finalizers(&new["metadata"], old.map(|old| &old["metadata"])));
        }
        if let Some(validate) = self.rules.validate {
            errors.extend(apimachinery::definition::new_violations(validate, new, old));
        }
        errors.extend(self.check_replicas(new, old));
        let mut more = self.schema.validate_update(new, old);
        if errors.is_empty() && more.is_empty() {
            more = self.schema_rules().map(|rules| rules.check(new, old)).unwrap_or_default();
            if self.brings_kinds() && old.is_none_or(|old| old["spec"] != new["spec"]) {
                return check_definition(new, old);
            }
            let changes = |old: &Value| old["spec"] != new["spec"] || old["webhooks"] != new["webhooks"];
            if self.resource().group == GROUP && old.is_none_or(changes) {
                more = check_expressions(new);
            }
        }
        // The kind's own words come first: they are upstream's.
        more.retain(|error| !errors.iter().any(|known| known.field == error.field));
        errors.extend(more);
        if let Keeping::Other { kind, how } = self.keeping() {
            let mut more = kind.violations(&kept(how, new), old.map(|old| kept(how, old)).as_ref());
            more.retain(|error| !errors.iter().any(|known| known.field == error.field));
            errors.extend(more);
        }
        errors
    }

    /// What is wrong with the numbers that a custom kind has its replicas in. Autoscalers read them.
    fn check_replicas(&self, new: &Value, old: Option<&Value>) -> Vec<FieldError> {
        let scale = self.subresources.scale.as_ref().filter(|_| !self.is_built_in());
        let paths = scale.into_iter().flat_map(|scale| [&scale.spec_replicas, &scale.status_replicas]);
        let wrong = |path: &String| {
            let read = JsonPath::parse(path).ok()?;
            let value = read.first(new).filter(|value| old.and_then(|old| read.first(old)) != Some(*value))?;
            let detail = match value.as_i64()? {
                ..0 => "should be a non-negative integer".to_owned(),
                number if number > i32::MAX.into() => format!("should be less than or equal to {}", i32::MAX),
                _ => return None,
            };
            Some(FieldError { kind: FieldErrorKind::Invalid, field: path.clone(), value: Some(value.clone()), detail })
        };
        paths.filter_map(wrong).collect()
    }

    /// Does something to an object as that which it is kept as, if that is another kind.
    fn as_kept(&self, object: &mut Value, old: Option<&Value>, act: &dyn Fn(&Self, &mut Value, Option<&Value>)) {
        if let Keeping::Other { kind, how } = self.keeping() {
            (how.keep)(object);
            act(kind, object, old.map(|old| kept(how, old)).as_ref());
            (how.show)(object);
        }
    }
}

fn kept(how: &KeptAs, object: &Value) -> Value {
    let mut object = object.clone();
    (how.keep)(&mut object);
    object
}
