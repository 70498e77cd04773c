//! Structural schemas, which drive pruning, defaulting, validation and merging.

mod bytes;
mod constraints;
pub mod convert;
mod decode;
mod defaulting;
mod fields;
mod formats;
#[cfg(test)]
mod limit_tests;
mod markers;
mod pattern;
mod ratcheting;
mod read;
mod recursive;
mod rules;
#[cfg(test)]
mod tests;
mod validate;
mod work;

pub use bytes::decode_bytes;
pub use constraints::Constraints;
pub(crate) use decode::describe_go_value;
pub(crate) use formats::is_known as is_known_format;
pub(crate) use pattern::MAX_CRD_PATTERN_BYTES;
pub use pattern::{Pattern, PatternCompiler};
pub use ratcheting::OldItems;
pub use rules::Rule;
pub(crate) use work::{MAX_STEPS, Validation, quoted};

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
    /// Whether null is allowed.
    pub nullable: bool,
    /// `x-kubernetes-int-or-string`.
    pub int_or_string: bool,
    /// `x-kubernetes-preserve-unknown-fields`.
    pub preserve_unknown_fields: bool,
    /// `x-kubernetes-list-type`.
    pub list_type: Option<ListType>,
    /// `x-kubernetes-list-map-keys`.
    pub list_map_keys: Vec<String>,
    /// Whether duplicate items or keys are accepted despite the list type, because upstream does not enforce uniqueness
    /// for this field.
    pub repeats: bool,
    /// `x-kubernetes-map-type: atomic`.
    pub map_atomic: bool,
    /// `x-kubernetes-patch-strategy`.
    pub patch_strategy: PatchStrategy,
    /// `x-kubernetes-patch-merge-key`.
    pub patch_merge_key: Option<String>,
    /// Whether the field is a non-pointer Go struct, which is serialized even when empty.
    pub is_struct: bool,
    /// The OpenAPI component this node is a reference to, such as
    /// `io.k8s.api.core.v1.PodSpec`, so that OpenAPI documents name shared types once.
    pub component: Option<String>,
    /// Value constraints. Boxed because few nodes have any.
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
    /// Returns the values for `x-kubernetes-patch-strategy`.
    pub fn names(self) -> Vec<&'static str> {
        let strategies = [(self.merge, "merge"), (self.retain_keys, "retainKeys"), (self.replace, "replace")];
        strategies.into_iter().filter_map(|(enabled, name)| enabled.then_some(name)).collect()
    }
}

/// The component of resource quantities, which are strings or numbers.
pub(crate) const QUANTITY: &str = "io.k8s.apimachinery.pkg.api.resource.Quantity";
/// The component of every object's metadata.
pub(crate) const OBJECT_META: &str = "io.k8s.apimachinery.pkg.apis.meta.v1.ObjectMeta";

/// Returns the `ObjectMeta` schema, which custom resource schemas include implicitly.
pub fn object_meta() -> &'static Arc<Schema> {
    &convert::machinery_components()[OBJECT_META]
}

impl Schema {
    /// The schema of field `name`: a property, or the schema of other fields.
    pub fn field(&self, name: &str) -> Option<&Schema> {
        self.properties.get(name).or(self.additional_properties.as_ref()).map(AsRef::as_ref)
    }

    /// Returns the schema at a simple path such as `.spec.size` or `['a.b']`.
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

    /// Whether `x-kubernetes-embedded-resource` is set.
    fn is_embedded_resource(&self) -> bool {
        self.constraints.as_ref().is_some_and(|constraints| constraints.embedded_resource)
    }

    /// Whether the schema leaves the value's content unconstrained.
    fn is_free_form(&self) -> bool {
        self.properties.is_empty()
            && self.additional_properties.is_none()
            && self.items.is_none()
            && (self.preserve_unknown_fields || self.type_.is_empty())
    }
}
