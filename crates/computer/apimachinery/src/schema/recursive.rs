//! The type that contains itself. Its schema would have no end, so a node within only has the type's name; what such a
//! node says is looked up when there is a value.

use super::Schema;
use serde_json::Value;

/// The schema that a CustomResourceDefinition brings.
const PROPS: &str = "io.k8s.apiextensions-apiserver.pkg.apis.apiextensions.v1.JSONSchemaProps";

impl Schema {
    /// The schema of a value of which the node only names the type.
    pub(super) fn named(&self, value: &Value) -> Option<&'static Schema> {
        let or = self.component.as_deref()?.strip_prefix(PROPS)?;
        // `JSONSchemaPropsOrBool` and its like are a schema when they are an object.
        let is_named = self.properties.is_empty() && (or.is_empty() || value.is_object());
        crate::builtin::components().get(PROPS).map(AsRef::as_ref).filter(|_| is_named)
    }

    /// The same, where unknown fields are told: Go's decoder drops those of `items` and its like without a word.
    pub(super) fn named_aloud(&self, value: &Value) -> Option<&'static Schema> {
        self.named(value).filter(|_| self.component.as_deref() == Some(PROPS))
    }
}
