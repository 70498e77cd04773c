//! Normalizes objects and applies the defaults of their kind.
//!
//! A kind that is stored in another group or version (its *storage kind*) also gets the defaults of that kind.

use super::Kind;
use super::kinds::StorageVersion;
use crate::concurrency::offload;
use apimachinery::definition::StorageConversion;
use apimachinery::schema::{Schema, object_meta};
use apimachinery::size::Size;
use apimachinery::status::ApiError;
use serde_json::Value;

/// Maximum size that defaults may add to an object. It equals the size limit of a stored object.
pub(crate) const MAX_DEFAULTS_BYTES: usize = 3 << 20;
/// Maximum size to which mutating admission may grow an object, as a [`Size::weight`].
const MAX_MUTATED_BYTES: usize = 6 << 20;

impl Kind {
    /// Returns how many bytes the schema defaults would add to `object`.
    ///
    /// # Errors
    /// 413 if they are too large.
    pub(crate) fn defaults_size(&self, object: &Value) -> Result<usize, ApiError> {
        let measure = |max_bytes| self.schema.defaults_size(object, max_bytes);
        let size =
            measure(offload::MAX_INLINE_BYTES).or_else(|| offload::run_expensive(|| measure(MAX_DEFAULTS_BYTES)));
        size.ok_or_else(|| {
            let cause =
                "the defaults of its schema would make the object larger; use fewer list items or smaller defaults";
            too_large(MAX_DEFAULTS_BYTES, cause)
        })
    }

    /// Applies the defaults to an object from a client, and returns how many bytes the schema defaults have added.
    ///
    /// # Errors
    /// 413 if they are too large. The object is then unchanged.
    pub(crate) fn try_apply_defaults(&self, object: &mut Value) -> Result<usize, ApiError> {
        let added_bytes = self.defaults_size(object)?;
        if added_bytes > 0 {
            offload::run_sized(added_bytes, || self.schema.apply_defaults(object));
        }
        self.apply_defaulting_functions(object);
        Ok(added_bytes)
    }

    /// Like [`Self::try_apply_defaults`], but returns `None` if the defaults of the `old` object are too large, as
    /// after a change to its CRD. The update is then allowed, so that finalizers can be removed. It must not track
    /// fields, because the keys of list items include their defaults.
    pub(crate) fn apply_defaults_on_update(&self, new: &mut Value, old: &Value) -> Result<Option<usize>, ApiError> {
        let added_bytes = self.try_apply_defaults(new);
        if (added_bytes.is_err() || !self.is_built_in()) && self.defaults_size(old).is_err() {
            return Ok(None);
        }
        added_bytes.map(Some)
    }

    /// Applies the schema defaults and the kind's defaulting function, without a size limit.
    pub(crate) fn apply_defaults(&self, object: &mut Value) {
        self.schema.apply_defaults(object);
        self.apply_defaulting_functions(object);
    }

    fn apply_defaulting_functions(&self, object: &mut Value) {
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
        let (schema, part) = self.typed_part(object);
        schema.decode_error(part, &self.gvk.kind, &self.gvk.version)
    }

    /// Like [`Self::decode_error`], without the kind and the version.
    pub(crate) fn type_mismatch(&self, object: &Value) -> Option<String> {
        let (schema, part) = self.typed_part(object);
        schema.unmarshal_error(part, &self.gvk.kind)
    }

    fn typed_part<'a>(&'a self, object: &'a Value) -> (&'a Schema, &'a Value) {
        if self.is_built_in() { (&self.schema, object) } else { (object_meta(), &object["metadata"]) }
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
    /// If it is no longer an object of this kind, or its defaults are too large.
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
        self.try_apply_defaults(&mut object).map_err(|error| error.message)?;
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

/// Fails with 413 if a mutation has made an object too large. Each of many webhooks or policies could add to it.
pub(crate) fn check_mutated_size(before: &Value, after: &Value) -> Result<(), ApiError> {
    let bytes = Size::of(after).weight();
    if bytes > MAX_MUTATED_BYTES && bytes > Size::of(before).weight() {
        return Err(too_large(MAX_MUTATED_BYTES, "mutating admission has made the object larger"));
    }
    Ok(())
}

fn too_large(max_bytes: usize, cause: &str) -> ApiError {
    let error = ApiError::too_large(max_bytes);
    ApiError { message: format!("{}, and {cause}", error.message), ..error }
}

/// Returns a copy of `object` converted to its storage kind.
pub(crate) fn to_storage_kind(conversion: &StorageConversion, object: &Value) -> Value {
    let mut object = object.clone();
    let to_storage_version = conversion.keep;
    to_storage_version(&mut object);
    object
}
