//! Who manages what after a write, and what server-side apply makes of an object.
//!
//! Source: the Kubernetes documentation of server-side apply, KEP-555, and the behaviour of
//! sigs.k8s.io/structured-merge-diff.

use super::compare::{Comparison, compare};
use super::element::{Element, path_text};
use super::entries::{Entry, ManagedFields, Manager, Operation};
use super::fields::{fields_of, with_named_parents};
use super::merge::{merge, remove};
use super::set::FieldSet;
use crate::schema::Schema;
use crate::status::ApiError;
use serde_json::{Value, json};
use std::sync::LazyLock;

/// Managers that update, per object; of more, the oldest become one.
const MAX_UPDATERS: usize = 10;

/// The manager of what an object was before someone first applied it.
const BEFORE_FIRST_APPLY: &str = "before-first-apply";

/// Fields that nobody manages: they name the object, or the system sets them.
static SYSTEM_FIELDS: LazyLock<FieldSet> = LazyLock::new(|| {
    let metadata = [
        "creationTimestamp",
        "deletionGracePeriodSeconds",
        "deletionTimestamp",
        "generation",
        "managedFields",
        "name",
        "namespace",
        "resourceVersion",
        "selfLink",
        "uid",
    ];
    let below = metadata.iter().map(|name| vec![Element::field("metadata"), Element::field(name)]);
    let whole = ["apiVersion", "kind", "metadata"].iter().map(|name| vec![Element::field(name)]);
    below.chain(whole).collect()
});

/// A write, as far as it matters to who manages what.
#[derive(Clone, Copy, Debug)]
pub struct Write<'a> {
    /// The schema of the object.
    pub schema: &'a Schema,
    /// Who writes.
    pub manager: &'a Manager,
    /// Fields that this write does not change, such as the status.
    pub ignored: &'a FieldSet,
    /// Now, in RFC 3339.
    pub now: &'a str,
}

/// What [`Write::apply`] makes of an object.
#[derive(Clone, Debug)]
pub struct Applied {
    /// The object, before defaults.
    pub object: Value,
    /// Who manages what of it.
    pub managed: ManagedFields,
    /// Whether the configuration changes anything.
    pub changed: bool,
}

/// Why a configuration is not applied.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ApplyError {
    /// Others manage fields that it would change.
    Conflicts(Conflicts),
    /// It is not of the kind's shape: where and why.
    Configuration(String),
}

/// Others' fields, by manager.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Conflicts(Vec<Entry>);

impl Write<'_> {
    /// Who manages what after an update from `old` to `new`.
    #[must_use]
    pub fn update(&self, old: &Value, new: &Value, mut managed: ManagedFields) -> ManagedFields {
        let Comparison { added, removed, modified } = compare(self.schema, old, new);
        let set = modified.union(added);
        managed.change_others(self.manager, |fields| fields.difference(&set).difference(&removed));
        let before = managed.of(self.manager).map(|entry| entry.fields.clone());
        let taken = self.manageable(set);
        let mine = before.map(|fields| fields.difference(&removed)).unwrap_or_default();
        if !taken.is_empty() {
            managed.set(self.manager, mine.union(taken), self.now);
        } else if let Some(entry) = managed.of(self.manager) {
            let time = entry.time.clone().unwrap_or_default();
            managed.set(self.manager, mine, &time);
        }
        managed.tidy(MAX_UPDATERS);
        managed
    }

    /// Puts a configuration over an object.
    ///
    /// # Errors
    /// When others manage fields that it would change, unless `force` takes them; when it is not of the
    /// kind's shape.
    pub fn apply(
        &self,
        live: &Value,
        configuration: &Value,
        mut managed: ManagedFields,
        force: bool,
    ) -> Result<Applied, ApplyError> {
        if let Some(unknown) = self.schema.unknown_fields(configuration).first() {
            return Err(ApplyError::Configuration(format!(".{unknown}: field not declared in schema")));
        }
        let schema = self.schema;
        if managed.entries().is_empty() && live.get("metadata").is_some_and(|metadata| metadata.get("uid").is_some()) {
            let fields = fields_of(schema, live).map_err(ApplyError::Configuration)?;
            let manager =
                Manager { name: BEFORE_FIRST_APPLY.to_owned(), operation: Operation::Update, ..self.manager.clone() };
            managed.set(&manager, self.manageable(fields), self.now);
        }
        let merged = merge(schema, live, configuration).map_err(ApplyError::Configuration)?;
        let applied = fields_of(schema, configuration).map_err(ApplyError::Configuration)?;
        let last = managed.of(self.manager).cloned();
        let time = last.as_ref().and_then(|entry| entry.time.clone());
        // With what nobody manages: the name holds the metadata when nothing else in it is applied any more.
        managed.set(self.manager, applied.clone().recursive_difference(self.ignored), self.now);
        let object = match &last {
            Some(last) => prune(schema, merged, &managed, &last.fields).map_err(ApplyError::Configuration)?,
            None => merged,
        };
        let fields = self.manageable(applied);
        managed.set(self.manager, fields.clone(), self.now);
        let changes = compare(schema, live, &object);
        let same = changes.is_same();
        let Comparison { added, removed, modified } = changes;
        // Exported manifests have a status, which is not theirs to apply.
        let set = modified.union(added).recursive_difference(self.ignored);
        let removed = removed.recursive_difference(self.ignored);
        let conflicts = self.conflicts(&managed, &set);
        if !force && !conflicts.0.is_empty() {
            return Err(ApplyError::Conflicts(conflicts));
        }
        managed.change_others(self.manager, |fields| fields.difference(&set).difference(&removed));
        let same = same && last.is_some_and(|last| last.fields == fields);
        if let (true, Some(time)) = (same, time) {
            managed.set(self.manager, fields, &time);
        }
        managed.tidy(MAX_UPDATERS);
        Ok(Applied { object, managed, changed: !same })
    }

    fn manageable(&self, fields: FieldSet) -> FieldSet {
        fields.difference(&SYSTEM_FIELDS).recursive_difference(self.ignored)
    }

    /// What others manage of the fields that a write sets.
    fn conflicts(&self, managed: &ManagedFields, set: &FieldSet) -> Conflicts {
        let others = managed.entries().iter().filter(|entry| managed.of(self.manager) != Some(entry));
        let conflicts = others.filter_map(|entry| {
            let fields = entry.fields.intersection(set);
            (!fields.is_empty()).then(|| Entry { fields, ..entry.clone() })
        });
        Conflicts(conflicts.collect())
    }
}

/// Takes out what the applier applied last time and does not any more, unless others manage it too.
fn prune(schema: &Schema, merged: Value, managed: &ManagedFields, last: &FieldSet) -> Result<Value, String> {
    if last.is_empty() {
        return Ok(merged);
    }
    let complete = |set: &FieldSet| with_named_parents(Some(schema), set);
    let without = |fields: &FieldSet| remove(Some(schema), &merged, fields).unwrap_or_else(|| json!({}));
    let everything = complete(&fields_of(schema, &merged)?);
    let last = complete(last);
    let owned = managed.entries().iter().fold(FieldSet::default(), |all, entry| all.union(entry.fields.clone()));
    let pruned = complete(&fields_of(schema, &without(&last))?);
    // What someone manages stays, with what is below it.
    let pruned = without(&everything.clone().difference(&pruned.union(complete(&owned))));
    // And so does what was never the applier's.
    let pruned = complete(&fields_of(schema, &pruned)?);
    Ok(without(&everything.difference(&pruned).intersection(&last)))
}

impl Conflicts {
    /// The conflicts that are not in `allowed`.
    #[must_use]
    pub fn without(self, allowed: &FieldSet) -> Self {
        let left = self.0.into_iter().filter_map(|entry| {
            let fields = entry.fields.difference(allowed);
            (!fields.is_empty()).then_some(Entry { fields, ..entry })
        });
        Self(left.collect())
    }

    /// Whether there are none.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }
}

impl From<Conflicts> for ApiError {
    /// 409 with a cause per field.
    fn from(conflicts: Conflicts) -> Self {
        let mut all: Vec<(String, Vec<String>)> = Vec::new();
        for entry in &conflicts.0 {
            let who = entry.manager.describe();
            all.push((who, entry.fields.paths().iter().map(|path| path_text(path)).collect()));
        }
        all.sort();
        let count: usize = all.iter().map(|(_, paths)| paths.len()).sum();
        let message = match &all[..] {
            [(who, paths)] if paths.len() == 1 => {
                format!("Apply failed with 1 conflict: conflict with {who}: {}", paths.concat())
            }
            all => {
                let lines = all.iter().flat_map(|(who, paths)| {
                    let paths = paths.iter().map(|path| format!("- {path}"));
                    std::iter::once(format!("conflicts with {who}:")).chain(paths)
                });
                format!("Apply failed with {count} conflicts: {}", lines.collect::<Vec<_>>().join("\n"))
            }
        };
        let causes: Vec<Value> = all
            .iter()
            .flat_map(|(who, paths)| {
                paths.iter().map(move |path| {
                    json!({
                        "reason": "FieldManagerConflict",
                        "message": format!("conflict with {who}"),
                        "field": path,
                    })
                })
            })
            .collect();
        ApiError::new(409, "Conflict", message).with_details(json!({ "causes": causes }))
    }
}
