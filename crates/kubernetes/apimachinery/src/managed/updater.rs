//! Implements server-side apply and updates field ownership after each write.
//!
//! Source: the Kubernetes documentation of server-side apply, KEP-555, and the behaviour of
//! sigs.k8s.io/structured-merge-diff.

use super::compare::{Comparison, compare};
use super::element::Element;
use super::entries::{Entry, ManagedFields, Manager, Operation};
use super::fields::{fields_of, with_parent_fields};
use super::merge::{merge, remove_fields};
use super::set::FieldSet;
use crate::schema::Schema;
use crate::status::ApiError;
use serde_json::{Value, json};
use std::sync::LazyLock;

/// Maximum update entries per object; the oldest are merged beyond this.
const MAX_UPDATERS: usize = 10;

/// Maximum total length of the paths that a conflict error lists.
const MAX_CONFLICT_BYTES: usize = 64 << 10;
/// Maximum length of a manager's description in a conflict error, which repeats it for each path.
const MAX_MANAGER_BYTES: usize = 512;

/// Manager that owns the fields of a previously untracked object.
const BEFORE_FIRST_APPLY: &str = "before-first-apply";

/// Identity and server-set fields, which have no manager.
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
    let nested = metadata.iter().map(|name| vec![Element::field("metadata"), Element::field(name)]);
    let top_level = ["apiVersion", "kind", "metadata"].iter().map(|name| vec![Element::field(name)]);
    nested.chain(top_level).collect()
});

/// The context of a write for field management.
#[derive(Clone, Copy, Debug)]
pub struct Write<'a> {
    /// The schema of the object.
    pub schema: &'a Schema,
    /// The manager making the request.
    pub manager: &'a Manager,
    /// Fields that this write does not change, such as the status.
    pub ignored: &'a FieldSet,
    /// Current time in RFC 3339 format.
    pub now: &'a str,
}

/// The result of [`Write::apply`].
#[derive(Clone, Debug)]
pub struct Applied {
    /// The object, before defaults.
    pub object: Value,
    /// The updated field ownership.
    pub managed: ManagedFields,
    /// Whether the configuration changes anything.
    pub changed: bool,
}

/// An error from [`Write::apply`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ApplyError {
    /// The configuration would change fields owned by other managers.
    Conflicts(Conflicts),
    /// The configuration does not match the schema. Holds the path and cause.
    Configuration(String),
}

/// Conflicting fields, grouped by manager.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Conflicts(Vec<Entry>);

impl Write<'_> {
    /// Returns the field ownership after an update from `old` to `new`.
    pub fn update(&self, old: &Value, new: &Value, mut managed: ManagedFields) -> ManagedFields {
        let Comparison { added, removed, modified } = compare(self.schema, old, new);
        let written = modified.union(added);
        managed.update_other_managers(self.manager, |fields| fields.difference(&written).difference(&removed));
        let previously_owned = managed.entry(self.manager).map(|entry| entry.fields.clone());
        let acquired = self.without_untracked_fields(written);
        let retained = previously_owned.map(|fields| fields.difference(&removed)).unwrap_or_default();
        if !acquired.is_empty() {
            managed.set(self.manager, retained.union(acquired), self.now);
        } else if let Some(entry) = managed.entry(self.manager) {
            let time = entry.time.clone().unwrap_or_default();
            managed.set(self.manager, retained, &time);
        }
        managed.compact(MAX_UPDATERS);
        managed
    }

    /// Applies `configuration` to `live`.
    ///
    /// # Errors
    /// Fails if the configuration does not match the schema, or conflicts with another manager and `force` is false.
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
            managed.set(&manager, self.without_untracked_fields(fields), self.now);
        }
        let merged = merge(schema, live, configuration).map_err(ApplyError::Configuration)?;
        let applied = fields_of(schema, configuration).map_err(ApplyError::Configuration)?;
        let previous_entry = managed.entry(self.manager).cloned();
        let previous_time = previous_entry.as_ref().and_then(|entry| entry.time.clone());
        // Include system fields while pruning: `name` keeps `metadata` alive if nothing else in it is applied.
        managed.set(self.manager, applied.clone().recursive_difference(self.ignored), self.now);
        let object = match &previous_entry {
            Some(previous_entry) => {
                prune(schema, merged, &managed, &previous_entry.fields).map_err(ApplyError::Configuration)?
            }
            None => merged,
        };
        let fields = self.without_untracked_fields(applied);
        managed.set(self.manager, fields.clone(), self.now);
        let changes = compare(schema, live, &object);
        let is_unchanged = changes.is_same();
        let Comparison { added, removed, modified } = changes;
        // Exported manifests include `status`, which must not cause conflicts.
        let written = modified.union(added).recursive_difference(self.ignored);
        let removed = removed.recursive_difference(self.ignored);
        let conflicts = self.conflicts(&managed, &written);
        if !force && !conflicts.0.is_empty() {
            return Err(ApplyError::Conflicts(conflicts));
        }
        managed.update_other_managers(self.manager, |fields| fields.difference(&written).difference(&removed));
        let is_unchanged = is_unchanged && previous_entry.is_some_and(|previous_entry| previous_entry.fields == fields);
        if let (true, Some(previous_time)) = (is_unchanged, previous_time) {
            managed.set(self.manager, fields, &previous_time);
        }
        managed.compact(MAX_UPDATERS);
        Ok(Applied { object, managed, changed: !is_unchanged })
    }

    fn without_untracked_fields(&self, fields: FieldSet) -> FieldSet {
        fields.difference(&SYSTEM_FIELDS).recursive_difference(self.ignored)
    }

    /// Returns the fields in `written` that other managers own.
    fn conflicts(&self, managed: &ManagedFields, written: &FieldSet) -> Conflicts {
        let others = managed.entries().iter().filter(|entry| !entry.manager.is_same(self.manager));
        let conflicts = others.filter_map(|entry| {
            let fields = entry.fields.intersection(written);
            (!fields.is_empty()).then(|| Entry { fields, manager: entry.manager.clone(), time: entry.time.clone() })
        });
        Conflicts(conflicts.collect())
    }
}

/// Removes previously applied fields that the applier now omits, unless another manager owns them.
fn prune(
    schema: &Schema,
    merged: Value,
    managed: &ManagedFields,
    previously_applied: &FieldSet,
) -> Result<Value, String> {
    let owned = managed.entries().iter().fold(FieldSet::default(), |all, entry| all.union(entry.fields.clone()));
    if previously_applied.clone().difference(&owned).is_empty() {
        return Ok(merged);
    }
    let with_parents = |set: &FieldSet| with_parent_fields(Some(schema), set);
    let without = |fields: &FieldSet| remove_fields(Some(schema), &merged, fields).unwrap_or_else(|| json!({}));
    let all_fields = with_parents(&fields_of(schema, &merged)?);
    let previously_applied = with_parents(previously_applied);
    let pruned = with_parents(&fields_of(schema, &without(&previously_applied))?);
    // Keep owned fields and their descendants.
    let pruned = without(&all_fields.clone().difference(&pruned.union(with_parents(&owned))));
    // Keep fields that the applier never owned.
    let pruned = with_parents(&fields_of(schema, &pruned)?);
    Ok(without(&all_fields.difference(&pruned).intersection(&previously_applied)))
}

impl Conflicts {
    /// The conflicts that are not in `allowed`.
    pub fn without(self, allowed: &FieldSet) -> Self {
        let remaining = self.0.into_iter().filter_map(|entry| {
            let fields = entry.fields.difference(allowed);
            (!fields.is_empty()).then_some(Entry { fields, ..entry })
        });
        Self(remaining.collect())
    }

    /// Whether there are no conflicts.
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }
}

impl From<Conflicts> for ApiError {
    /// 409 with a cause per field, up to a limit.
    fn from(conflicts: Conflicts) -> Self {
        let mut paths_by_manager: Vec<(String, Vec<String>)> = Vec::new();
        let mut bytes_left = MAX_CONFLICT_BYTES;
        for entry in &conflicts.0 {
            let (mut manager, mut paths) = (entry.manager.describe(), Vec::new());
            manager.truncate(manager.floor_char_boundary(MAX_MANAGER_BYTES));
            entry.fields.format_paths(&mut String::new(), &mut bytes_left, &mut paths);
            if !paths.is_empty() {
                paths_by_manager.push((manager, paths));
            }
        }
        paths_by_manager.sort();
        let count: usize = conflicts.0.iter().map(|entry| entry.fields.len()).sum();
        let message = match &paths_by_manager[..] {
            [(manager, paths)] if count == 1 => {
                format!("Apply failed with 1 conflict: conflict with {manager}: {}", paths.concat())
            }
            paths_by_manager => {
                let lines = paths_by_manager.iter().flat_map(|(manager, paths)| {
                    let paths = paths.iter().map(|path| format!("- {path}"));
                    std::iter::once(format!("conflicts with {manager}:")).chain(paths)
                });
                format!("Apply failed with {count} conflicts: {}", lines.collect::<Vec<_>>().join("\n"))
            }
        };
        let causes: Vec<Value> = paths_by_manager
            .iter()
            .flat_map(|(manager, paths)| {
                paths.iter().map(move |path| {
                    json!({
                        "reason": "FieldManagerConflict",
                        "message": format!("conflict with {manager}"),
                        "field": path,
                    })
                })
            })
            .collect();
        ApiError::new(409, "Conflict", message).with_details(json!({ "causes": causes }))
    }
}
