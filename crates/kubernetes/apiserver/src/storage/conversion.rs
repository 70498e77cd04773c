//! Converts objects between their storage version and the version that a request uses.
//!
//! Custom resources are also pruned and defaulted on read if their CRD has changed since they were written. An object
//! whose defaults are too large is served without them, so that it can still be listed and deleted.

use super::custom_kinds::DIGEST_FIELD;
use super::defaulting::MAX_DEFAULTS_BYTES;
use super::encoding::Object;
use super::kinds::{Kind, StorageVersion};
use super::logical_clusters::LogicalClusterRecord;
use super::{Reader, Storage, meta};
use crate::concurrency::offload;
use apimachinery::builtin::apiextensions::Conversion;
use apimachinery::status::ApiError;
use async_trait::async_trait;
use bytes::Bytes;
use serde_json::Value;

/// On a read, the defaults of an object may always add this much, plus twice its size. Larger ones count toward a limit
/// that the objects of a page share.
const MIN_READ_DEFAULTS_BYTES: usize = 1 << 10;

/// The conversion strategy of a CRD.
#[derive(Debug)]
pub(crate) enum Converter {
    /// Only `apiVersion` changes.
    ApiVersionOnly,
    Webhook(Box<dyn ConversionWebhook>),
}

/// The client of a CRD's conversion webhook.
///
/// Calling a webhook involves looking up its Service in storage, so a higher layer provides the implementation.
#[async_trait]
pub(crate) trait ConversionWebhook: std::fmt::Debug + Send + Sync {
    /// Converts `objects` in place to `api_version`.
    async fn convert(
        &self,
        reader: &Reader,
        cluster_record: &LogicalClusterRecord,
        api_version: &str,
        objects: &mut [&mut Value],
    ) -> Result<(), ApiError>;
}

/// Creates a [`ConversionWebhook`] from a CRD's `clientConfig`.
pub(crate) type ConversionWebhookFactory = Box<dyn Fn(&Value) -> Box<dyn ConversionWebhook> + Send + Sync>;

impl Converter {
    pub(crate) fn new(conversion: &Conversion, new_webhook: &ConversionWebhookFactory) -> Self {
        match conversion {
            Conversion::None => Self::ApiVersionOnly,
            Conversion::Webhook(webhook) => Self::Webhook(new_webhook(&webhook["clientConfig"])),
        }
    }
}

impl Kind {
    pub(crate) fn has_conversion_webhook(&self) -> bool {
        matches!(self.storage_version(), StorageVersion::Custom { converter, .. } if matches!(**converter, Converter::Webhook(_)))
    }

    /// Whether a stored object can be served as this kind without conversion.
    pub(crate) fn is_served_as_stored(&self, object: &Object) -> bool {
        match self.storage_version() {
            StorageVersion::Same => true,
            StorageVersion::Other { .. } => false,
            StorageVersion::Custom { schema_id, .. } => object.field(DIGEST_FIELD) == Some(schema_id),
        }
    }
}

impl Storage {
    /// Converts a stored object to `kind`. `cluster_record` is required for custom resources.
    pub(crate) async fn convert_from_storage(
        &self,
        kind: &Kind,
        cluster_record: Option<&LogicalClusterRecord>,
        mut object: Object,
    ) -> Result<Object, ApiError> {
        if !kind.is_served_as_stored(&object) {
            self.convert_all_from_storage(kind, cluster_record, vec![&mut object]).await?;
        }
        Ok(object)
    }

    /// Converts stored objects to `kind` in place. A webhook receives them in batches of at most `max_body_bytes`.
    pub(crate) async fn convert_all_from_storage(
        &self,
        kind: &Kind,
        cluster_record: Option<&LogicalClusterRecord>,
        mut objects: Vec<&mut Object>,
    ) -> Result<(), ApiError> {
        objects.retain(|object| !kind.is_served_as_stored(object));
        let mut objects = objects.into_iter().peekable();
        let mut shared_bytes = MAX_DEFAULTS_BYTES;
        while objects.peek().is_some() {
            let (mut batch, mut batch_bytes) = (Vec::new(), 0);
            while let Some(object) =
                objects.next_if(|object| batch_bytes == 0 || batch_bytes + object.len() <= self.limits().max_body_bytes)
            {
                batch_bytes += object.len();
                batch.push(object);
            }
            let parse = || batch.iter().map(|object| object.parse()).collect::<Result<Vec<_>, _>>();
            let mut values = offload::run_sized(batch_bytes, parse)?;
            match kind.storage_version() {
                StorageVersion::Same => {}
                // `show` converts from the storage version to the served version.
                StorageVersion::Other { conversion, .. } => values.iter_mut().for_each(conversion.show),
                StorageVersion::Custom { converter, .. } => {
                    self.convert(kind, cluster_record, converter, &mut values).await?
                }
            }
            offload::run_sized(batch_bytes, || {
                for (object, mut value) in batch.into_iter().zip(values) {
                    let added_bytes = conform_on_read(kind, &mut value, object.len(), &mut shared_bytes);
                    *object = offload::run_sized(added_bytes, || kind.encode(&value));
                }
            });
        }
        Ok(())
    }

    /// Converts an object to its storage version and encodes it.
    pub(crate) async fn encode_for_storage(
        &self,
        kind: &Kind,
        cluster_record: &LogicalClusterRecord,
        object: &Value,
    ) -> Result<Bytes, ApiError> {
        let stored = match kind.storage_version() {
            StorageVersion::Same | StorageVersion::Custom { stored: None, .. } => {
                return Ok(kind.encode(object).bytes());
            }
            StorageVersion::Other { kind, conversion } => {
                let mut value = object.clone();
                let to_storage_version = conversion.keep;
                to_storage_version(&mut value);
                kind.encode(&value)
            }
            StorageVersion::Custom { stored: Some(stored), converter, .. } => {
                let mut value = [object.clone()];
                self.convert(stored, Some(cluster_record), converter, &mut value).await?;
                let [mut value] = value;
                stored.schema.prune(&mut value);
                stored.schema.drop_nulls(&mut value);
                match stored.try_apply_defaults(&mut value) {
                    Err(error) if !meta::is_deleting(&value) => return Err(error),
                    _ => stored.encode(&value),
                }
            }
        };
        Ok(stored.bytes())
    }

    /// Converts custom resources to the version of `kind`.
    async fn convert(
        &self,
        kind: &Kind,
        cluster_record: Option<&LogicalClusterRecord>,
        converter: &Converter,
        objects: &mut [Value],
    ) -> Result<(), ApiError> {
        let target_version = kind.gvk.api_version();
        let mut to_convert: Vec<&mut Value> =
            objects.iter_mut().filter(|object| meta::string_field(object, "apiVersion") != target_version).collect();
        match (converter, cluster_record) {
            _ if to_convert.is_empty() => {}
            (Converter::Webhook(client), Some(cluster_record)) => {
                client.convert(&Reader::new(self.clone()), cluster_record, &target_version, &mut to_convert).await?;
            }
            _ => to_convert.iter_mut().for_each(|object| object["apiVersion"] = target_version.as_str().into()),
        }
        Ok(())
    }
}

/// Prunes and defaults a custom resource of `stored_bytes` with the current schema. Returns the size of the defaults.
/// `shared_bytes` is what remains of the limit that the objects of a page share.
fn conform_on_read(kind: &Kind, object: &mut Value, stored_bytes: usize, shared_bytes: &mut usize) -> usize {
    if !matches!(kind.storage_version(), StorageVersion::Custom { .. }) {
        return 0;
    }
    kind.schema.prune(object);
    kind.schema.drop_nulls(object);
    // Deleting an object with finalizers stores it again, so it must stay below the size limit.
    let room_bytes = MAX_DEFAULTS_BYTES.saturating_sub(stored_bytes + MIN_READ_DEFAULTS_BYTES);
    let measure = |max_bytes: usize| kind.schema.defaults_size(object, max_bytes.min(room_bytes));
    let added_bytes = measure(MIN_READ_DEFAULTS_BYTES + 2 * stored_bytes).or_else(|| {
        let inline = measure(offload::MAX_INLINE_BYTES.min(*shared_bytes));
        let added_bytes = inline.or_else(|| offload::run_sized(*shared_bytes, || measure(*shared_bytes)));
        // Measuring takes time even if it adds little.
        *shared_bytes = added_bytes.map_or(0, |bytes| shared_bytes.saturating_sub(bytes.max(MIN_READ_DEFAULTS_BYTES)));
        added_bytes
    });
    let added_bytes = added_bytes.unwrap_or(0);
    if added_bytes > 0 {
        offload::run_sized(added_bytes, || kind.schema.apply_defaults(object));
    }
    added_bytes
}
