//! Finds the ConfigMaps, Secrets and claims without which a Pod cannot start.

use crate::sleep::ValueKeeper;
use controller_runtime::{BoxError, Client, ClientError};
use k8s_openapi::api::core::v1::{ConfigMap, Container, KeyToPath, PersistentVolumeClaim, PodSpec, Secret, Volume};
use node_api::start_values::{self, Object};
use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Kind {
    ConfigMap,
    Secret,
    PersistentVolumeClaim,
}

/// An object in the Pod's namespace, or one of its keys.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Reference {
    pub(crate) kind: Kind,
    pub(crate) name: String,
    pub(crate) key: Option<String>,
}

impl fmt::Display for Reference {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        if let Some(key) = &self.key {
            write!(formatter, "key {key} of ")?;
        }
        write!(formatter, "{:?} {}", self.kind, self.name)
    }
}

/// The references of a Pod that are not optional. An object precedes its keys.
pub(crate) fn required(spec: &PodSpec) -> BTreeSet<Reference> {
    let mut collector = Collector::default();
    for container in spec.init_containers.iter().flatten().chain(&spec.containers) {
        collector.add_environment(container);
    }
    for volume in spec.volumes.iter().flatten() {
        collector.add_volume(volume);
    }
    collector.references
}

#[derive(Default)]
struct Collector {
    references: BTreeSet<Reference>,
}

impl Collector {
    fn add(&mut self, kind: Kind, name: &str, optional: Option<bool>, keys: &[&str]) {
        if optional == Some(true) {
            return;
        }
        self.references.insert(Reference { kind, name: name.to_owned(), key: None });
        for key in keys {
            self.references.insert(Reference { kind, name: name.to_owned(), key: Some((*key).to_owned()) });
        }
    }

    fn add_environment(&mut self, container: &Container) {
        for source in container.env.iter().flatten().filter_map(|variable| variable.value_from.as_ref()) {
            if let Some(selector) = &source.config_map_key_ref {
                self.add(Kind::ConfigMap, &selector.name, selector.optional, &[selector.key.as_str()]);
            }
            if let Some(selector) = &source.secret_key_ref {
                self.add(Kind::Secret, &selector.name, selector.optional, &[selector.key.as_str()]);
            }
        }
        for source in container.env_from.iter().flatten() {
            if let Some(source) = &source.config_map_ref {
                self.add(Kind::ConfigMap, &source.name, source.optional, &[]);
            }
            if let Some(source) = &source.secret_ref {
                self.add(Kind::Secret, &source.name, source.optional, &[]);
            }
        }
    }

    fn add_volume(&mut self, volume: &Volume) {
        if let Some(source) = &volume.config_map {
            self.add(Kind::ConfigMap, &source.name, source.optional, &keys_of(source.items.as_deref()));
        }
        if let Some(source) = &volume.secret
            && let Some(name) = &source.secret_name
        {
            self.add(Kind::Secret, name, source.optional, &keys_of(source.items.as_deref()));
        }
        if let Some(source) = &volume.persistent_volume_claim {
            self.add(Kind::PersistentVolumeClaim, &source.claim_name, None, &[]);
        }
        for projection in volume.projected.iter().flat_map(|projected| projected.sources.iter().flatten()) {
            if let Some(source) = &projection.config_map {
                self.add(Kind::ConfigMap, &source.name, source.optional, &keys_of(source.items.as_deref()));
            }
            if let Some(source) = &projection.secret {
                self.add(Kind::Secret, &source.name, source.optional, &keys_of(source.items.as_deref()));
            }
        }
    }
}

fn keys_of(items: Option<&[KeyToPath]>) -> Vec<&str> {
    items.into_iter().flatten().map(|item| item.key.as_str()).collect()
}

/// Looks references up in the API server, and reads each object once.
pub(crate) struct Resolver<'a> {
    tenant: &'a Client,
    value_keeper: Option<&'a dyn ValueKeeper>,
    /// The keys of each object by kind, namespace and name, or `None` if the object is missing.
    objects: BTreeMap<(Kind, String, String), Option<BTreeSet<String>>>,
}

impl<'a> Resolver<'a> {
    pub(crate) fn new(tenant: &'a Client) -> Self {
        Self { tenant, value_keeper: None, objects: BTreeMap::new() }
    }

    /// Also accepts the copies that a sleep has kept for a Pod's revision.
    pub(crate) fn with_copies(self, value_keeper: Option<&'a dyn ValueKeeper>) -> Self {
        Self { value_keeper, ..self }
    }

    /// The first of the [`required`] references that is missing. A claim that is being deleted counts as missing.
    pub(crate) async fn first_missing(
        &mut self,
        namespace: &str,
        spec: &PodSpec,
        revision: Option<&str>,
    ) -> Result<Option<Reference>, BoxError> {
        for reference in required(spec) {
            let id = (reference.kind, namespace.to_owned(), reference.name.clone());
            if !self.objects.contains_key(&id) {
                let keys = self.read_keys(namespace, &reference).await?;
                self.objects.insert(id.clone(), keys);
            }
            let exists = match (&self.objects[&id], &reference.key) {
                (Some(keys), Some(key)) => keys.contains(key),
                (keys, _) => keys.is_some(),
            };
            if !exists && !self.has_copy(namespace, &reference, revision).await? {
                return Ok(Some(reference));
            }
        }
        Ok(None)
    }

    async fn has_copy(&self, namespace: &str, reference: &Reference, revision: Option<&str>) -> Result<bool, BoxError> {
        let object = match reference.kind {
            Kind::ConfigMap => Object::new(start_values::Kind::ConfigMap, &reference.name),
            Kind::Secret => Object::new(start_values::Kind::Secret, &reference.name),
            Kind::PersistentVolumeClaim => None,
        };
        let (Some(keeper), Some(object), Some(revision)) = (self.value_keeper, object, revision) else {
            return Ok(false);
        };
        let Some(copy) = keeper.find(self.tenant.cluster_name(), &object.path(namespace), revision).await? else {
            return Ok(false);
        };
        let Some(key) = &reference.key else { return Ok(true) };
        Ok(copy["data"].get(key).is_some() || copy["binaryData"].get(key).is_some())
    }

    async fn read_keys(&self, namespace: &str, reference: &Reference) -> Result<Option<BTreeSet<String>>, ClientError> {
        let name = reference.name.as_str();
        Ok(match reference.kind {
            Kind::ConfigMap => self.tenant.get::<ConfigMap>(namespace, name).await?.map(|config_map| {
                let binary_keys = config_map.binary_data.unwrap_or_default().into_keys();
                config_map.data.unwrap_or_default().into_keys().chain(binary_keys).collect()
            }),
            Kind::Secret => {
                let secret = self.tenant.get::<Secret>(namespace, name).await?;
                secret.map(|secret| secret.data.unwrap_or_default().into_keys().collect())
            }
            Kind::PersistentVolumeClaim => {
                let claim = self.tenant.get::<PersistentVolumeClaim>(namespace, name).await?;
                claim.is_some_and(|claim| claim.metadata.deletion_timestamp.is_none()).then(BTreeSet::new)
            }
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn only_references_that_are_not_optional_are_required() {
        let spec: PodSpec = test_support::from_value(json!({
            "initContainers": [{"name": "init", "envFrom": [
                {"configMapRef": {"name": "a"}}, {"secretRef": {"name": "extra", "optional": true}},
            ]}],
            "containers": [{"name": "main", "env": [
                {"name": "A", "valueFrom": {"secretKeyRef": {"name": "b", "key": "x"}}},
            ]}],
            "volumes": [
                {"name": "c", "projected": {"sources": [{"secret": {"name": "c"}}]}},
                {"name": "d", "persistentVolumeClaim": {"claimName": "d"}},
            ],
        }))
        .unwrap();
        let references: Vec<String> = required(&spec).iter().map(Reference::to_string).collect();
        assert_eq!(references, ["ConfigMap a", "Secret b", "key x of Secret b", "Secret c", "PersistentVolumeClaim d"]);
    }
}
