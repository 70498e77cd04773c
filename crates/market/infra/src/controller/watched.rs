//! The informer caches. They only trigger reconciles, so of a spec they hold only the references to other objects.

use super::{Key, Target};
use crate::IMPORTED_ANNOTATION;
use crate::kinds::{Kind, SELF};
use crate::nodes::{ClusterRef, Node};
use crate::secrets::{ContractSecrets, SecretsRef, Source};
use crate::status::Binding;
use api::account::ROOT;
use api::{Cluster, NodeClaim, Workspace};
use controller_runtime::{Change, Controller, Informer, Informers, ObjectKey};
use k8s_openapi::api::core::v1::Secret;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;
use k8s_openapi::{ClusterResourceScope, Metadata, Resource};
use market_protocol::RecordUri;
use serde::{Deserialize, Serialize};
use std::sync::Arc;

/// The metadata of an object, and the link to its record.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(super) struct Summary {
    pub(super) metadata: ObjectMeta,
    #[serde(default)]
    spec: SummarySpec,
    #[serde(default)]
    status: SummaryStatus,
}

#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
struct SummarySpec {
    secrets: Option<Vec<ContractSecrets>>,
    secrets_ref: Option<SecretsRef>,
    cluster_ref: Option<ClusterRef>,
}

#[derive(Clone, Debug, Default, Serialize, Deserialize)]
struct SummaryStatus {
    record: Option<Binding>,
}

impl Summary {
    pub(super) fn name(&self) -> &str {
        self.metadata.name.as_deref().unwrap_or_default()
    }

    /// Returns the key of the record that the object syncs with, or that it will try first.
    pub(super) fn record_key(&self) -> Option<&str> {
        let imported = || self.metadata.annotations.as_ref()?.get(IMPORTED_ANNOTATION).map(String::as_str);
        match &self.status.record {
            Some(binding) if binding.closed => None,
            Some(binding) => binding.uri.rsplit('/').next(),
            None => imported().or(Some(self.name())),
        }
    }

    pub(super) fn is_claimed(&self) -> bool {
        self.status.record.as_ref().is_some_and(|binding| binding.claimed)
    }

    pub(super) fn secret_sources(&self) -> impl Iterator<Item = Source<'_>> {
        let references = self.spec.secrets.iter().flatten().map(|entry| &entry.secrets_ref);
        references.chain(&self.spec.secrets_ref).filter_map(SecretsRef::source)
    }

    fn open_record(&self) -> Option<RecordUri> {
        self.status.record.as_ref().filter(|binding| !binding.closed)?.uri.clone().try_into().ok()
    }

    /// Returns the metadata that a reconcile depends on. A write of the status changes none of it.
    fn inputs(&self) -> impl PartialEq {
        let ObjectMeta { uid, generation, annotations, finalizers, deletion_timestamp, .. } = &self.metadata;
        (uid, generation, annotations, finalizers, deletion_timestamp)
    }
}

macro_rules! watched_kind {
    ($kind:ident, $plural:literal) => {
        #[derive(Clone, Debug, Serialize, Deserialize)]
        #[serde(transparent)]
        struct $kind(Summary);

        impl Resource for $kind {
            const API_VERSION: &'static str = api::API_VERSION;
            const GROUP: &'static str = api::GROUP;
            const KIND: &'static str = stringify!($kind);
            const VERSION: &'static str = api::VERSION;
            const URL_PATH_SEGMENT: &'static str = $plural;
            type Scope = ClusterResourceScope;
        }

        impl Metadata for $kind {
            type Ty = ObjectMeta;

            fn metadata(&self) -> &ObjectMeta {
                &self.0.metadata
            }

            fn metadata_mut(&mut self) -> &mut ObjectMeta {
                &mut self.0.metadata
            }
        }

        impl AsRef<Summary> for $kind {
            fn as_ref(&self) -> &Summary {
                &self.0
            }
        }
    };
}

watched_kind!(Infra, "infras");
watched_kind!(EphemeralInfra, "ephemeralinfras");
watched_kind!(ComputeContract, "computecontracts");
watched_kind!(InfraCollection, "infracollections");

/// The objects of all accounts. Clones share the caches.
#[derive(Clone)]
pub(super) struct Caches {
    infras: Informer<Infra>,
    ephemeral: Informer<EphemeralInfra>,
    contracts: Informer<ComputeContract>,
    collections: Informer<InfraCollection>,
}

impl Caches {
    pub(super) fn new(informers: &Informers) -> Self {
        Self {
            infras: informers.of(),
            ephemeral: informers.of(),
            contracts: informers.of(),
            collections: informers.of(),
        }
    }

    /// Makes `controller` react to changes of the objects and of their accounts.
    pub(super) fn watch(&self, controller: Controller<Key>, workspaces: &Informer<Workspace>) -> Controller<Key> {
        let caches = self.clone();
        controller
            .watch(&self.infras, |change| keys_of(change, |name| Target::Object(Kind::Infra, name)))
            .watch(&self.ephemeral, |change| keys_of(change, |name| Target::Object(Kind::EphemeralInfra, name)))
            .watch(&self.contracts, |change| keys_of(change, |name| Target::Object(Kind::ComputeContract, name)))
            .watch(&self.collections, |change| keys_of(change, |_| Target::Collection))
            .watch(workspaces, move |change| match change.object().spec.cluster.as_deref() {
                Some(account) if &*change.key.cluster == ROOT => caches.syncing_keys(&account.into()),
                _ => Vec::new(),
            })
    }

    /// Makes `controller` react to changes of the Secrets that the objects use.
    pub(super) fn watch_secrets(&self, controller: Controller<Key>, secrets: &Informer<Secret>) -> Controller<Key> {
        let caches = self.clone();
        controller.watch(secrets, move |change| {
            let changed = Source::Secret { namespace: &change.key.namespace, name: &change.key.name };
            caches.object_keys(&change.key.cluster, |_, object| object.secret_sources().any(|source| source == changed))
        })
    }

    /// Makes `controller` react to changes of the clusters whose nodes the objects publish.
    pub(super) fn watch_nodes(&self, controller: Controller<Key>, informers: &Informers) -> Controller<Key> {
        let caches = self.clone();
        let controller = controller.watch(&informers.of::<NodeClaim>(), move |change| {
            if change.before.as_deref().and_then(Node::of) == change.after.as_deref().and_then(Node::of) {
                return Vec::new();
            }
            caches.publisher_keys(&change.key.cluster, &change.object().spec.cluster_name)
        });
        let caches = self.clone();
        controller.watch(&informers.of::<Cluster>(), move |change| {
            if change.before.is_some() && change.after.is_some() {
                return Vec::new();
            }
            caches.publisher_keys(&change.key.cluster, &change.key.name)
        })
    }

    fn publisher_keys(&self, account: &Arc<str>, cluster_name: &str) -> Vec<Key> {
        self.object_keys(account, |_, object| {
            object.spec.cluster_ref.as_ref().is_some_and(|cluster| cluster.name == cluster_name)
        })
    }

    /// Calls `handler` after each change of an object that depends on records.
    pub(super) fn on_change(&self, handler: impl Fn() + Clone + Send + Sync + 'static) {
        let (first, second) = (handler.clone(), handler.clone());
        self.infras.store().on_change(move |_| first());
        self.ephemeral.store().on_change(move |_| second());
        self.collections.store().on_change(move |_| handler());
    }

    pub(super) fn has_synced(&self) -> bool {
        self.infras.has_synced()
            && self.ephemeral.has_synced()
            && self.contracts.has_synced()
            && self.collections.has_synced()
    }

    /// Returns whether no object depends on records.
    pub(super) fn is_empty(&self) -> bool {
        self.infras.store().is_empty() && self.ephemeral.store().is_empty() && self.collections.store().is_empty()
    }

    /// Returns the accounts that have objects.
    pub(super) fn accounts(&self) -> std::collections::BTreeSet<Arc<str>> {
        let infras = self.infras.store().all().into_iter().map(|(key, _)| key.cluster);
        let ephemeral = self.ephemeral.store().all().into_iter().map(|(key, _)| key.cluster);
        let collections = self.collections.store().all().into_iter().map(|(key, _)| key.cluster);
        let contracts = self.contracts.store().all().into_iter().map(|(key, _)| key.cluster);
        infras.chain(ephemeral).chain(contracts).chain(collections).collect()
    }

    pub(super) fn has_collection(&self, account: &Arc<str>) -> bool {
        self.collections.store().get(&ObjectKey::new(account.clone(), "", SELF)).is_some()
    }

    /// Returns the keys of the account's objects that satisfy `filter`.
    pub(super) fn object_keys(&self, account: &Arc<str>, filter: impl Fn(Kind, &Summary) -> bool) -> Vec<Key> {
        let infras = self.infras.store().in_cluster(account);
        let ephemeral = self.ephemeral.store().in_cluster(account);
        let contracts = self.contracts.store().in_cluster(account);
        let infras = infras.iter().map(|object| (Kind::Infra, &object.0));
        let all = infras.chain(ephemeral.iter().map(|object| (Kind::EphemeralInfra, &object.0)));
        all.chain(contracts.iter().map(|object| (Kind::ComputeContract, &object.0)))
            .filter(|(kind, object)| filter(*kind, object))
            .map(|(kind, object)| Key { account: account.clone(), target: Target::Object(kind, object.name().into()) })
            .collect()
    }

    /// Returns the keys of the account's objects that still depend on its repository.
    pub(super) fn syncing_keys(&self, account: &Arc<str>) -> Vec<Key> {
        let mut keys = self.object_keys(account, |_, object| object.record_key().is_some());
        if self.has_collection(account) {
            keys.push(Key { account: account.clone(), target: Target::Collection });
        }
        keys
    }
}

fn keys_of<K: AsRef<Summary>>(change: &Change<K>, target: fn(Arc<str>) -> Target) -> Vec<Key> {
    let [before, after] = [&change.before, &change.after].map(|object| object.as_deref().map(AsRef::as_ref));
    let mut targets = Vec::new();
    if before.map(Summary::inputs) != after.map(Summary::inputs) {
        targets.push(target(change.key.name.clone()));
    }
    // The object may have been removed before its record ended, or a new record may have taken the key.
    if after.and_then(Summary::open_record).is_none() {
        targets.extend(before.and_then(Summary::open_record).map(Target::Record));
    }
    targets.into_iter().map(|target| Key { account: change.key.cluster.clone(), target }).collect()
}
