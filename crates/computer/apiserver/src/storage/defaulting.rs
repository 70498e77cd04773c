//! Normalizes objects and applies the defaults of their kind.
//!
//! A kind that is stored in another group or version (its *storage kind*) also gets the defaults of that kind.

use super::Kind;
use super::kinds::StorageVersion;
use apimachinery::definition::StorageConversion;
use apimachinery::schema::object_meta;
use serde_json::Value;

impl Kind {
    /// Applies the schema defaults and the kind's defaulting function.
    pub(crate) fn apply_defaults(&self, object: &mut Value) {
        self.schema.apply_defaults(object);
        if let Some(set_defaults) = self.rules.default {
            set_defaults(object);
        }
        self.with_storage_kind(object, None, &|kind, object, _| kind.apply_defaults(object));
    }

    /// Clears or sets the fields that clients cannot choose.
    pub(crate) fn prepare(&self, new: &mut Value, old: Option<&Value>) {
        if let Some(prepare) = self.rules.prepare {
            prepare(new, old);
        }
        self.with_storage_kind(new, old, &|kind, new, old| kind.prepare(new, old));
    }

    /// Describes a type mismatch that prevents decoding. For a custom resource only the metadata is checked here, and
    /// schema validation covers the rest.
    pub(crate) fn decode_error(&self, object: &Value) -> Option<String> {
        let (schema, part) =
            if self.is_built_in() { (&self.schema, object) } else { (object_meta(), &object["metadata"]) };
        schema.decode_error(part, &self.gvk.kind, &self.gvk.version)
    }

    /// Normalizes an object as a typed decoder would: drops nulls and converts times to UTC.
    pub(crate) fn normalise(&self, object: &mut Value) {
        if self.is_built_in() { self.schema.normalise(object) } else { self.schema.drop_nulls(object) }
    }

    /// Normalizes a server-side apply configuration.
    pub(crate) fn normalise_apply_config(&self, configuration: &mut Value) {
        if self.is_built_in() {
            self.schema.normalise_apply_config(configuration)
        } else {
            self.schema.drop_nulls(configuration)
        }
    }

    /// Decodes, prunes and defaults an object that a mutating webhook has patched.
    ///
    /// # Errors
    /// If it is no longer an object of this kind.
    pub(crate) fn decode_mutated(&self, mut object: Value) -> Result<Value, String> {
        if !object["metadata"].is_object() {
            return Err(format!("{} has no metadata", self.gvk.kind));
        }
        object["apiVersion"] = self.gvk.api_version().into();
        object["kind"] = self.gvk.kind.as_str().into();
        if let Some(error) = self.decode_error(&object) {
            return Err(error);
        }
        self.normalise(&mut object);
        self.schema.prune(&mut object);
        self.apply_defaults(&mut object);
        Ok(object)
    }

    /// If this kind is stored as another kind, converts the object to it, calls `apply`, and converts the object back.
    fn with_storage_kind(
        &self,
        object: &mut Value,
        old: Option<&Value>,
        apply: &dyn Fn(&Self, &mut Value, Option<&Value>),
    ) {
        if let StorageVersion::Other { kind, conversion } = self.storage_version() {
            let (to_storage_version, from_storage_version) = (conversion.keep, conversion.show);
            to_storage_version(object);
            apply(kind, object, old.map(|old| to_storage_kind(conversion, old)).as_ref());
            from_storage_version(object);
        }
    }
}

/// Returns a copy of `object` converted to its storage kind.
pub(crate) fn to_storage_kind(conversion: &StorageConversion, object: &Value) -> Value {
    let mut object = object.clone();
    let to_storage_version = conversion.keep;
    to_storage_version(&mut object);
    object
}
