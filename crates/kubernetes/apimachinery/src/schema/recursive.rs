//! Resolves references to the recursive type `JSONSchemaProps`. Nested occurrences are placeholders that hold only the
//! component name and are resolved while traversing a value.

use super::Schema;
use serde_json::Value;

/// Component name of the schema type in a CRD.
const JSON_SCHEMA_PROPS: &str = "io.k8s.apiextensions-apiserver.pkg.apis.apiextensions.v1.JSONSchemaProps";

impl Schema {
    /// Returns the full `JSONSchemaProps` schema if this node is a placeholder for it.
    pub(super) fn resolve_recursive(&self, value: &Value) -> Option<&'static Schema> {
        let suffix = self.component.as_deref()?.strip_prefix(JSON_SCHEMA_PROPS)?;
        // Unions such as `JSONSchemaPropsOrBool` hold a schema if the value is an object.
        let is_placeholder = self.properties.is_empty() && (suffix.is_empty() || value.is_object());
        super::convert::machinery_components().get(JSON_SCHEMA_PROPS).map(AsRef::as_ref).filter(|_| is_placeholder)
    }

    /// Like `resolve_recursive`, but skips unions such as `items`, in which Go drops unknown fields without reporting them.
    pub(super) fn resolve_recursive_strict(&self, value: &Value) -> Option<&'static Schema> {
        self.resolve_recursive(value).filter(|_| self.component.as_deref() == Some(JSON_SCHEMA_PROPS))
    }
}
