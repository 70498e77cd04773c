//! Compiles CRDs into kinds, within the memory budget of their account.

use super::conversion::Converter;
use super::custom_kinds::{DIGEST_FIELD, is_crd};
use super::encoding::{Object, Stored};
use super::kinds::{Kind, StorageVersion};
use super::logical_clusters::LogicalClusterRecord;
use super::{Storage, crd_names};
use crate::cache::compiled::{Compiled, Footprint};
use crate::concurrency::offload;
use crate::expressions::{MAX_EXPRESSIONS_BYTES, SchemaRules};
use apimachinery::builtin::apiextensions::{Version, crd_versions};
use apimachinery::schema::{PatternCompiler, Schema};
use apimachinery::size::Size;
use apimachinery::status::ApiError;
use serde_json::{Value, json};
use std::sync::Arc;

/// The memory of a kind, apart from its schema, names and columns.
const KIND_BYTES: usize = 4 << 10;
/// A short pattern can take long to compile, so a CRD with patterns counts as at least this large.
const PATTERN_INPUT_BYTES: usize = offload::MAX_INLINE_BYTES + 1;

/// A compiled CRD, with one kind per served version.
#[derive(Debug)]
pub(crate) struct CustomKinds {
    pub(crate) kinds: Vec<Arc<Kind>>,
    pub(super) digest: String,
    /// The kinds share it.
    footprint: Arc<Footprint>,
    /// The references to the kinds from this value and from each other.
    own_references: usize,
}

impl Compiled for CustomKinds {
    fn footprint(&self) -> &Footprint {
        &self.footprint
    }

    fn is_in_use(&self) -> bool {
        count_references(&self.kinds) > self.own_references
    }
}

fn count_references(kinds: &[Arc<Kind>]) -> usize {
    kinds.iter().map(Arc::strong_count).sum()
}

impl Storage {
    /// Compiles a CRD, unless it is cached. Returns `None` if it is not established.
    pub(super) async fn compile_crd(
        &self,
        cluster_record: &LogicalClusterRecord,
        stored: Stored,
    ) -> Result<Option<Arc<CustomKinds>>, ApiError> {
        let Some(definition) = stored.object() else { return Ok(None) };
        let Some(digest) = definition.field(DIGEST_FIELD).filter(|digest| !digest.is_empty()) else { return Ok(None) };
        if let Some(cached) = self.compiled().get(digest) {
            return Ok(Some(cached));
        }
        let (storage, digest, cluster) = (self.clone(), digest.to_owned(), cluster_record.name.clone());
        let input_bytes = match definition.len() {
            bytes if bytes < PATTERN_INPUT_BYTES && has_patterns(&definition) => PATTERN_INPUT_BYTES,
            bytes => bytes,
        };
        // This limits how many requests of one account can each hold a CRD that exceeds its budget.
        offload::expect_input(input_bytes).await?;
        let compile = move || {
            // Another request may have compiled the same CRD while this one was queued.
            if let Some(cached) = storage.compiled().get(&digest) {
                return Ok(cached);
            }
            let compiled = Arc::new(storage.compile_kinds(&definition.parse()?, digest, definition.len()));
            // Above its budget, the account can still read and delete the objects. See `prepare_kind`.
            let _ = storage.compiled().charge(&cluster, compiled.footprint());
            storage.compiled().insert(&cluster, &compiled.digest, &compiled, storage.limits().max_custom_kinds);
            Ok(compiled)
        };
        self.executor().run(&cluster_record.name, input_bytes, compile).await?.map(Some)
    }

    /// Like [`Self::compile_crd`], but a CRD that is not cached gets schemas that allow anything. It is not charged.
    pub(super) async fn compile_without_schemas(
        &self,
        cluster_record: &LogicalClusterRecord,
        stored: Stored,
    ) -> Result<Option<Arc<CustomKinds>>, ApiError> {
        let Some(definition) = stored.object() else { return Ok(None) };
        let Some(digest) = definition.field(DIGEST_FIELD).filter(|digest| !digest.is_empty()) else { return Ok(None) };
        if let Some(cached) = self.compiled().get(digest) {
            return Ok(Some(cached));
        }
        let (storage, digest, input_bytes) = (self.clone(), format!("{digest}-without-schemas"), definition.len());
        let compile = move || {
            let mut crd = definition.parse()?;
            for version in crd.pointer_mut("/spec/versions").and_then(Value::as_array_mut).into_iter().flatten() {
                if let Some(schema) = version.pointer_mut("/schema/openAPIV3Schema") {
                    *schema = json!({"type": "object", "x-kubernetes-preserve-unknown-fields": true});
                }
            }
            Ok(Arc::new(storage.compile_kinds(&crd, digest, 0)))
        };
        self.executor().run(&cluster_record.name, input_bytes, compile).await?.map(Some)
    }

    /// Prepares `kind` for a request with `verb`.
    ///
    /// # Errors
    /// 429 for a create or a watch of a custom kind that does not fit into the account's budget.
    pub(crate) async fn prepare_kind(
        &self,
        cluster_record: &LogicalClusterRecord,
        kind: &Arc<Kind>,
        verb: &str,
    ) -> Result<(), ApiError> {
        let is_write = matches!(verb, "create" | "update" | "patch");
        let StorageVersion::Custom { footprint, .. } = kind.storage_version() else {
            // Their validation compiles patterns and expressions, however small they are.
            let has_programs = is_crd(kind.resource())
                || kind.gvk.group == "admissionregistration.k8s.io"
                || kind.gvk.kind == "APIResourceSchema";
            return if is_write && has_programs { offload::leave_worker().await } else { Ok(()) };
        };
        let needs_rules = is_write && !kind.rules_are_compiled();
        let has_oversized_rules =
            || !footprint.is_charged() && SchemaRules::estimate_memory(&kind.schema) > MAX_EXPRESSIONS_BYTES;
        // A watch would keep the kind in memory.
        if matches!(verb, "create" | "watch") || needs_rules && has_oversized_rules() {
            self.compiled().charge(&cluster_record.name, footprint)?;
        }
        if !needs_rules {
            return Ok(());
        }
        // Validation would otherwise compile the CEL rules on the worker.
        let kind = Arc::clone(kind);
        let input_bytes =
            offload::run_sized(footprint.bytes() / 64, || SchemaRules::estimate_memory(&kind.schema)) / 16;
        self.executor().run(&cluster_record.name, input_bytes, move || _ = kind.schema_rules()).await
    }

    fn compile_kinds(&self, crd: &Value, digest: String, crd_size_bytes: usize) -> CustomKinds {
        if crd_names::refusal(self.definitions(), crd).is_some() {
            return CustomKinds { kinds: Vec::new(), digest, footprint: Arc::default(), own_references: 0 };
        }
        let (parsed, mut patterns) = (crd_versions(crd), PatternCompiler::default());
        let mut bytes = estimate_memory(crd);
        for version in &parsed.versions {
            patterns.compile(&version.definition.schema);
            bytes += SchemaRules::estimate_memory(&version.definition.schema);
        }
        let footprint = Arc::new(Footprint::new(bytes + patterns.bytes()));
        let converter = Arc::new(Converter::new(&parsed.conversion, &self.0.conversion_webhooks));
        let new_kind = |version: &Version, stored: Option<Arc<Kind>>| {
            let storage_version = StorageVersion::Custom {
                schema_id: format!("{digest}/{}", version.definition.gvk.version),
                crd_size_bytes,
                footprint: Arc::clone(&footprint),
                converter: Arc::clone(&converter),
                stored,
            };
            Arc::new(Kind::new(version.definition.clone(), storage_version))
        };
        // `kept` marks the version with `storage: true`.
        let storage_kind = parsed.versions.iter().find(|version| version.kept).map(|version| new_kind(version, None));
        let served = parsed.versions.iter().filter(|version| version.served);
        let kinds = served.map(|version| match &storage_kind {
            Some(storage_kind) if version.kept => Arc::clone(storage_kind),
            storage_kind => new_kind(version, storage_kind.clone()),
        });
        let kinds: Vec<_> = kinds.collect();
        drop(storage_kind);
        CustomKinds { own_references: count_references(&kinds), kinds, digest, footprint }
    }
}

fn has_patterns(definition: &Object) -> bool {
    const KEYWORD: &[u8] = br#""pattern":"#;
    definition.clone().bytes().windows(KEYWORD.len()).any(|window| window == KEYWORD)
}

/// The memory of a CRD's kinds, apart from their patterns and CEL rules.
fn estimate_memory(crd: &Value) -> usize {
    let names_bytes = Size::of(&crd["status"]["acceptedNames"]).decoded_bytes;
    let version_bytes = |version: &Value| {
        let schema_bytes = Schema::estimate_memory(&version["schema"]["openAPIV3Schema"]);
        KIND_BYTES + names_bytes + schema_bytes + Size::of(&version["additionalPrinterColumns"]).decoded_bytes
    };
    let versions = crd["spec"]["versions"].as_array().into_iter().flatten();
    versions.map(version_bytes).sum::<usize>() + Size::of(&crd["spec"]["conversion"]).decoded_bytes
}
