//! Structural schemas: what an object of a kind may look like, and what follows from it
//! (pruning, defaulting, validation, merge keys).

mod before;
mod bytes;
mod constraints;
mod decode;
mod defaulting;
mod fields;
mod formats;
mod read;
mod recursive;
mod rules;
#[cfg(test)]
mod tests;
mod validate;

pub use before::ItemsBefore;
pub use bytes::decode_bytes;
pub use constraints::{Constraints, Pattern};
pub(crate) use decode::go_value;
pub(crate) use formats::is_known as is_known_format;
pub use rules::Rule;

use serde_json::Value;
use std::collections::BTreeMap;
use std::sync::Arc;

/// One node of a structural schema: OpenAPI v3 fields plus the `x-kubernetes-*` extensions.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Schema {
    /// Shown by `kubectl explain`.
    pub description: String,
    /// `object`, `array`, `string`, `integer`, `number`, `boolean`; empty when unconstrained.
    pub type_: String,
    /// `int32`, `date-time` ...
    pub format: String,
    /// Named fields. Shared, because many kinds embed the same types.
    pub properties: BTreeMap<String, Arc<Schema>>,
    /// Schema of other fields (maps).
    pub additional_properties: Option<Arc<Schema>>,
    /// Schema of items.
    pub items: Option<Arc<Schema>>,
    /// Required fields.
    pub required: Vec<String>,
    /// Default value.
    pub default: Option<Value>,
    /// Allowed values.
    pub enum_: Vec<Value>,
    /// Whether null is a value.
    pub nullable: bool,
    /// `x-kubernetes-int-or-string`.
    pub int_or_string: bool,
    /// `x-kubernetes-preserve-unknown-fields`.
    pub preserve_unknown_fields: bool,
    /// `x-kubernetes-list-type`.
    pub list_type: Option<ListType>,
    /// `x-kubernetes-list-map-keys`.
    pub list_map_keys: Vec<String>,
    /// Whether items that have one key, or are equal, are taken although the list type says otherwise: so upstream has
    /// it where its validation looks at something else.
    pub repeats: bool,
    /// `x-kubernetes-map-type: atomic`.
    pub map_atomic: bool,
    /// `x-kubernetes-patch-strategy`.
    pub patch_strategy: PatchStrategy,
    /// `x-kubernetes-patch-merge-key`.
    pub patch_merge_key: Option<String>,
    /// Whether the field is there even when nothing is in it, as a struct in Go is that no pointer
    /// points to.
    pub is_struct: bool,
    /// The OpenAPI component this node is a reference to, such as
    /// `io.k8s.api.core.v1.PodSpec`, so that OpenAPI documents name shared types once.
    pub component: Option<String>,
    /// Further demands on the value. Boxed, because few nodes have any.
    pub constraints: Option<Box<Constraints>>,
}

/// How a list merges under server-side apply.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ListType {
    /// Replaced whole.
    Atomic,
    /// Unique scalars.
    Set,
    /// Objects with keys.
    Map,
}

/// How a strategic merge patch treats a field.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct PatchStrategy {
    /// `merge`: lists merge by the merge key (or as sets) instead of being replaced.
    pub merge: bool,
    /// `retainKeys`.
    pub retain_keys: bool,
    /// `replace`: an object is replaced instead of being merged.
    pub replace: bool,
}

impl PatchStrategy {
    /// What it is made of, as in `x-kubernetes-patch-strategy`.
    #[must_use]
    pub fn names(self) -> Vec<&'static str> {
        let all = [(self.merge, "merge"), (self.retain_keys, "retainKeys"), (self.replace, "replace")];
        all.into_iter().filter_map(|(set, name)| set.then_some(name)).collect()
    }
}

/// The component of resource quantities, which are strings or numbers.
pub(crate) const QUANTITY: &str = "io.k8s.apimachinery.pkg.api.resource.Quantity";
/// The component of every object's metadata.
pub(crate) const OBJECT_META: &str = "io.k8s.apimachinery.pkg.apis.meta.v1.ObjectMeta";

/// The schema of every object's metadata, which custom resources leave out of theirs.
#[must_use]
pub fn object_meta() -> &'static Arc<Schema> {
    crate::builtin::components().get(OBJECT_META).expect("built-in kinds have metadata")
}

impl Schema {
    /// The schema of field `name`: a property, or the schema of other fields.
    #[must_use]
    pub fn field(&self, name: &str) -> Option<&Schema> {
        self.properties.get(name).or(self.additional_properties.as_ref()).map(AsRef::as_ref)
    }

    /// The schema of the field that a simple path leads to, such as `.spec.size` or `['a.b']`.
    #[must_use]
    pub fn at(&self, path: &str) -> Option<&Schema> {
        let (name, rest) = match path.strip_prefix("['") {
            Some(quoted) => quoted.split_once("']")?,
            None => {
                let rest = path.strip_prefix('.')?;
                rest.split_at(rest.find(['.', '[']).unwrap_or(rest.len()))
            }
        };
        let field = self.field(name).filter(|_| !name.is_empty())?;
        if rest.is_empty() { Some(field) } else { field.at(rest) }
    }

    /// Whether the node is an object of its own, with `apiVersion`, `kind` and `metadata`.
    fn is_embedded_resource(&self) -> bool {
        self.constraints.as_ref().is_some_and(|constraints| constraints.embedded_resource)
    }

    /// Whether any value is as good as another: nothing is known of what is inside.
    fn is_free_form(&self) -> bool {
        self.properties.is_empty()
            && self.additional_properties.is_none()
            && self.items.is_none()
            && (self.preserve_unknown_fields || self.type_.is_empty())
    }
}
