//! Computes the state that a copy cannot take from its source: tokens, quota usage, and the keys that the strategies
//! write together with objects.

use super::ObjectPath;
use super::staging::NewCluster;
use crate::auth::authentication::tokens::{self, AUDIENCE, BoundObjects, Claims, Reference};
use crate::registry::strategies::services;
use crate::storage::encoding::{Object, Stored};
use crate::storage::kinds::core;
use crate::storage::tenancy::Key;
use crate::storage::{Target, keys, meta};
use apimachinery::builtin::admission::quota::{self, UsageCounter};
use apimachinery::definition::GroupResource;
use apimachinery::status::ApiError;
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use serde_json::Value;
use std::collections::{BTreeMap, BTreeSet};
use std::ops::Bound;

/// Limits the work of recounting, which is proportional to the number of quotas times the objects that they count.
const MAX_QUOTA_COUNTS: usize = 1_000_000;

/// Store keys other than those of objects, with their values.
pub(super) type OtherKeys = BTreeMap<Bytes, Bytes>;

impl NewCluster {
    /// Updates the objects for their new cluster, and returns the other keys that they need.
    pub(super) fn derive(&mut self) -> Result<OtherKeys, ApiError> {
        let mut other_keys = OtherKeys::new();
        self.allocate_services(&mut other_keys)?;
        self.issue_tokens()?;
        self.write_suspensions()?;
        self.recount_quotas(&mut other_keys)?;
        let cluster = &self.record.name;
        if self.with_prefix("admissionregistration.k8s.io/").next().is_some() {
            other_keys.insert(keys::admission(cluster), Bytes::new());
        }
        if api::account::account_of(cluster).is_some() {
            let paths = self.content.objects.keys().filter_map(|path| ObjectPath::parse(path));
            for kind in paths.map(|path| path.kind).collect::<BTreeSet<_>>() {
                let prefix = ObjectPath { kind, relative: "" }.key(cluster);
                if crate::storage::custom_kinds::is_custom(self.registry.definitions(), &prefix) {
                    let prefix = &*String::from_utf8_lossy(&prefix);
                    let value = serde_json::to_vec(prefix).map_err(ApiError::internal)?;
                    other_keys.insert(Key::CustomKind { cluster, prefix }.bytes(), value.into());
                }
            }
        }
        Ok(other_keys)
    }

    /// Iterates over the objects whose path starts with `prefix`.
    fn with_prefix<'a>(&'a self, prefix: &'a str) -> impl Iterator<Item = (&'a String, Object)> {
        let entries = self.content.objects.range::<str, _>((Bound::Included(prefix), Bound::Unbounded));
        let entries = entries.take_while(move |(path, _)| path.starts_with(prefix));
        entries.filter_map(|(path, value)| Some((path, Stored::decode(value).ok()?.object()?)))
    }

    /// Calls `edit` on each object of a core resource that `select` accepts.
    fn edit_core(
        &mut self,
        resource: &str,
        select: fn(&Object) -> bool,
        mut edit: impl FnMut(&Self, &Target<'_>, &mut Value) -> Result<(), ApiError>,
    ) -> Result<(), ApiError> {
        let Some(kind) = self.registry.definitions().resource(&core(resource)) else { return Ok(()) };
        let (prefix, mut edited) = (format!("core/{resource}/"), Vec::new());
        for (path, object) in self.with_prefix(&prefix).filter(|(_, object)| select(object)) {
            let Some((namespace, name)) = ObjectPath::parse(path).map(ObjectPath::namespace_and_name) else { continue };
            let mut object = object.parse()?;
            edit(self, &Target { record: &self.record, kind, namespace, name }, &mut object)?;
            edited.push((path.clone(), kind.encode(&object).bytes()));
        }
        self.content.objects.extend(edited);
        Ok(())
    }

    /// Reserves the cluster IPs and node ports that the Services have.
    fn allocate_services(&mut self, other_keys: &mut OtherKeys) -> Result<(), ApiError> {
        self.edit_core(
            "services",
            |_| true,
            |this, target, service| {
                for (key, owner) in services::allocation_keys(&this.registry, target, service)? {
                    if other_keys.insert(key, owner).is_some() {
                        let name = target.name;
                        return Err(ApiError::bad_request(format!(
                            "the Service {name:?} has the cluster IP or a node port of another Service"
                        )));
                    }
                }
                Ok(())
            },
        )
    }

    /// Fills the token Secrets of ServiceAccounts with tokens for the new cluster.
    fn issue_tokens(&mut self) -> Result<(), ApiError> {
        let Some(server_keys) = self.registry.options().keys.clone() else { return Ok(()) };
        let is_token = |secret: &Object| secret.field("type") == Some(tokens::SECRET_TYPE);
        self.edit_core("secrets", is_token, |_, target, secret| {
            let annotation = |key| meta::string_field(&secret["metadata"]["annotations"], key).to_owned();
            let account = Reference {
                name: annotation("kubernetes.io/service-account.name"),
                uid: annotation("kubernetes.io/service-account.uid"),
            };
            // The Secret had no token, because its ServiceAccount does not exist yet.
            if account.uid.is_empty() {
                return Ok(());
            }
            let bound = BoundObjects {
                namespace: target.namespace.unwrap_or_default().to_owned(),
                serviceaccount: account,
                secret: Some(Reference { name: target.name.to_owned(), uid: meta::field(secret, "uid").to_owned() }),
                ..BoundObjects::default()
            };
            let claims = Claims::for_service_account(&target.record.name, bound, vec![AUDIENCE.to_owned()], None);
            let token = tokens::sign(&server_keys.signing_key(), &claims).map_err(ApiError::internal)?;
            for (key, value) in [("token", token), ("ca.crt", server_keys.certificate_authority())] {
                meta::object_mut(secret, "data").insert(key.to_owned(), STANDARD.encode(value).into());
            }
            Ok(())
        })
    }

    /// Recomputes the usage of each ResourceQuota, because the copy has fewer Pods than its source.
    fn recount_quotas(&mut self, other_keys: &mut OtherKeys) -> Result<(), ApiError> {
        let mut counted = 0;
        self.edit_core(
            "resourcequotas",
            |_| true,
            |this, target, quota_object| {
                let namespace = target.namespace.unwrap_or_default();
                other_keys.insert(keys::quota_ledger(&target.record.name, namespace), Bytes::new());
                let mut usage = UsageCounter::new(quota_object);
                for resource in quota::tracked_kinds(quota_object) {
                    counted += this.count(&resource, namespace, &mut usage)?;
                    if counted > MAX_QUOTA_COUNTS {
                        return Err(ApiError::bad_request("the cluster has too many ResourceQuotas to copy"));
                    }
                }
                let status = usage.status();
                quota_object["status"] = status;
                Ok(())
            },
        )
    }

    /// Adds the stored and default objects of a kind in a namespace to `usage`, and returns their number.
    fn count(
        &self,
        resource: &GroupResource,
        namespace: &str,
        usage: &mut UsageCounter<'_>,
    ) -> Result<usize, ApiError> {
        let kind = self.registry.definitions().resource(resource);
        let stored_as = keys::resource_prefix(kind.map_or(resource, |kind| kind.storage_resource()));
        let (kind_prefix, namespace_prefix) = (&stored_as[keys::OBJECTS_PREFIX.len()..], format!("{namespace}/"));
        let (prefix, mut count) = (format!("{kind_prefix}{namespace_prefix}"), 0);
        for (_, object) in self.with_prefix(&prefix) {
            usage.add(resource, &if kind.is_some() { object.parse()? } else { Value::Null });
            count += 1;
        }
        let base = self.registry.storage().base();
        for (relative, object) in kind.into_iter().flat_map(|kind| base.range(kind, &namespace_prefix, "")) {
            if !self.content.objects.contains_key(&format!("{kind_prefix}{relative}")) {
                usage.add(resource, object);
            }
        }
        Ok(count)
    }
}
