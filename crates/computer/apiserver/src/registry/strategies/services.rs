//! Services: allocates and releases cluster IPs and node ports in the same transaction as the Service.
//!
//! Each allocation is a key in the store. Candidates are picked at random, and a conflict retries the write.

use crate::registry::{Options, Strategy, Transaction};
use crate::storage::base::Base;
use crate::storage::kinds::is_core;
use crate::storage::{Target, keys, meta};
use apimachinery::builtin::{has_health_port, has_node_ports};
use apimachinery::definition::GroupResource;
use apimachinery::status::{ApiError, FieldError, FieldErrorKind};
use async_trait::async_trait;
use bytes::Bytes;
use serde_json::{Value, json};
use std::collections::{BTreeMap, BTreeSet};
use std::net::Ipv4Addr;
use store::{Condition, KeyRange, Op};

/// The field with the port on which nodes report to a load balancer whether they have local endpoints.
const HEALTH_PORT: &str = "healthCheckNodePort";

#[derive(Debug)]
pub(super) struct Services;

#[async_trait]
impl Strategy for Services {
    fn applies_to(&self, resource: &GroupResource) -> bool {
        is_core(resource, "services")
    }

    async fn before_encode(
        &self,
        transaction: &mut Transaction<'_>,
        old: Option<&Value>,
        new: &mut Value,
    ) -> Result<(), ApiError> {
        let registry = transaction.registry;
        let allocator = Allocator { options: registry.options(), base: registry.storage().base() };
        let allocations = allocator.allocate(&transaction.target, new, old)?;
        for Allocation { key, error } in allocations.taken {
            transaction.txn.conditions.push((key.clone(), Condition::Absent));
            transaction.txn.ops.push(Op::Put { key: key.clone(), value: allocations.owner.clone().into() });
            if let Some(error) = error {
                transaction.fail_on_conflict(key, error);
            }
        }
        transaction.txn.ops.extend(allocations.released.into_iter().map(|key| Op::Delete { key }));
        Ok(())
    }

    async fn before_commit(
        &self,
        transaction: &mut Transaction<'_>,
        old: Option<&Value>,
        new: Option<&Value>,
    ) -> Result<(), ApiError> {
        if let (Some(old), None) = (old, new) {
            transaction.txn.ops.extend(release(&transaction.target, old));
        }
        Ok(())
    }

    fn cluster_keys(&self, cluster: &str) -> Vec<KeyRange> {
        vec![keys::cluster_range("ip", cluster), keys::cluster_range("port", cluster)]
    }
}

/// The operations that release the allocations of a deleted Service.
fn release(target: &Target<'_>, old: &Value) -> Vec<Op> {
    let cluster = &target.record.name;
    let addresses = addresses(old).into_iter().map(|address| keys::address(cluster, &address));
    let ports = ports(old).into_keys().map(|port| keys::port(cluster, port));
    addresses.chain(ports).map(|key| Op::Delete { key }).collect()
}

/// The keys that one write allocates and releases.
#[derive(Default)]
struct Allocations {
    taken: Vec<Allocation>,
    released: Vec<Bytes>,
    owner: String,
}

struct Allocation {
    key: Bytes,
    /// Set if the client requested this value, in which case a conflict is an error rather than a retry.
    error: Option<ApiError>,
}

struct Allocator<'a> {
    options: &'a Options,
    base: &'a Base,
}

impl Allocator<'_> {
    /// Assigns the missing cluster IP and node ports to `new`, and returns the changes relative to `old`.
    fn allocate(&self, target: &Target<'_>, new: &mut Value, old: Option<&Value>) -> Result<Allocations, ApiError> {
        let held_addresses = old.map(addresses).unwrap_or_default();
        let mut allocations = Allocations {
            owner: format!("{}/{}", target.namespace.unwrap_or_default(), target.name),
            ..Allocations::default()
        };
        let mut taken = BTreeSet::new();
        if needs_address(new) && addresses(new).is_empty() {
            let address = self.pick_address()?.to_string();
            let spec = meta::object_mut(new, "spec");
            spec.insert("clusterIP".into(), address.as_str().into());
            spec.insert("clusterIPs".into(), json!([address]));
            taken.insert(address);
        }
        let addresses_now = addresses(new);
        for address in addresses_now.iter().filter(|address| !held_addresses.contains(*address)) {
            let is_requested = !taken.contains(address);
            if is_requested {
                self.check_address(target, address)?;
            }
            let error = is_requested.then(|| address_error(target, address, "provided IP is already allocated"));
            allocations.taken.push(Allocation { key: keys::address(&target.record.name, address), error });
        }
        let addresses_gone = held_addresses.difference(&addresses_now);
        allocations.released.extend(addresses_gone.map(|address| keys::address(&target.record.name, address)));
        self.allocate_ports(target, new, old, &mut allocations)?;
        Ok(allocations)
    }

    fn allocate_ports(
        &self,
        target: &Target<'_>,
        new: &mut Value,
        old: Option<&Value>,
        allocations: &mut Allocations,
    ) -> Result<(), ApiError> {
        let picked = self.assign_node_ports(new, old.is_none())?;
        let (held, now) = (old.map(ports).unwrap_or_default(), ports(new));
        let taken = "provided port is already allocated";
        let health = new["spec"][HEALTH_PORT].as_i64().unwrap_or(0);
        if now.get(&health).is_some_and(|field| field != HEALTH_PORT) {
            return Err(port_error(target, health, HEALTH_PORT, taken));
        }
        let (first, last) = self.options.node_ports;
        for (port, field) in now.iter().filter(|(port, _)| !held.contains_key(*port)) {
            let is_requested = !picked.contains(port);
            if is_requested && !(i64::from(first)..=i64::from(last)).contains(port) {
                let why =
                    format!("provided port is not in the valid range. The range of valid ports is {first}-{last}");
                return Err(port_error(target, *port, field, &why));
            }
            let error = is_requested.then(|| port_error(target, *port, field, taken));
            allocations.taken.push(Allocation { key: keys::port(&target.record.name, *port), error });
        }
        let removed = held.keys().filter(|port| !now.contains_key(*port));
        allocations.released.extend(removed.map(|port| keys::port(&target.record.name, *port)));
        Ok(())
    }

    /// Assigns the missing node ports and returns them. In a new Service, ports that differ only in protocol, as is
    /// usual for DNS, share a node port.
    fn assign_node_ports(&self, new: &mut Value, is_new: bool) -> Result<BTreeSet<i64>, ApiError> {
        let (mut used, mut picked) = (ports(new).into_keys().collect::<BTreeSet<_>>(), BTreeSet::new());
        let mut pick = || {
            let port = self.pick_port(&used)?;
            used.insert(port);
            picked.insert(port);
            Ok::<_, ApiError>(port)
        };
        let spec = &mut new["spec"];
        if has_node_ports(spec) {
            let all = spec.get_mut("ports").and_then(Value::as_array_mut).map(Vec::as_mut_slice).unwrap_or_default();
            for at in 0..all.len() {
                if node_port(&all[at]).is_none() {
                    let shared =
                        all.iter().filter(|port| is_new && port["port"] == all[at]["port"]).find_map(node_port);
                    all[at]["nodePort"] = shared.map_or_else(&mut pick, Ok)?.into();
                }
            }
        }
        if has_health_port(spec) && spec[HEALTH_PORT].as_i64().unwrap_or(0) == 0 {
            spec[HEALTH_PORT] = pick()?.into();
        }
        Ok(picked)
    }

    fn network(&self) -> (u32, u32) {
        let (base, prefix) = self.options.service_network;
        let size = 1_u32.checked_shl(32 - u32::from(prefix.min(32))).unwrap_or(u32::MAX);
        (u32::from(base), size.max(4))
    }

    /// Picks a random address that no base Service uses. The transaction checks that it is free in the cluster.
    fn pick_address(&self) -> Result<Ipv4Addr, ApiError> {
        let (base, size) = self.network();
        for _ in 0..self.options.allocation_attempts.max(1) {
            let offset = u32::try_from(meta::random() % u64::from(size - 2)).unwrap_or_default() + 1;
            let address = Ipv4Addr::from(base.saturating_add(offset));
            if !self.base.has_address(&address.to_string()) {
                return Ok(address);
            }
        }
        Err(ApiError::internal("failed to allocate a serviceIP: range is full"))
    }

    /// Picks a random port that is not in `used`. The transaction checks that it is free in the cluster.
    fn pick_port(&self, used: &BTreeSet<i64>) -> Result<i64, ApiError> {
        let (first, last) = self.options.node_ports;
        let count = u64::from(last.saturating_sub(first)) + 1;
        let start = i64::from(first) + i64::try_from(meta::random() % count).unwrap_or_default();
        let mut all = (start..=i64::from(last)).chain(i64::from(first)..start);
        let free = all.find(|port| !used.contains(port));
        free.ok_or_else(|| ApiError::internal("failed to allocate a nodePort: range is full"))
    }

    fn check_address(&self, target: &Target<'_>, address: &str) -> Result<(), ApiError> {
        let (base, size) = self.network();
        let inside = address
            .parse::<Ipv4Addr>()
            .is_ok_and(|address| (1..size - 1).contains(&u32::from(address).wrapping_sub(base)));
        let why = if !inside {
            let (base, prefix) = self.options.service_network;
            format!("the provided IP ({address}) is not in the valid range. The range of valid IPs is {base}/{prefix}")
        } else if self.base.has_address(address) {
            "provided IP is already allocated".to_owned()
        } else {
            return Ok(());
        };
        Err(address_error(target, address, &why))
    }
}

fn address_error(target: &Target<'_>, address: &str, why: &str) -> ApiError {
    field_error(target, "clusterIPs", json!([address]), format!("failed to allocate IP {address}: {why}"))
}

fn port_error(target: &Target<'_>, port: i64, field: &str, why: &str) -> ApiError {
    if field == HEALTH_PORT {
        return ApiError::internal(format!("failed to allocate requested HealthCheck NodePort {port}: {why}"));
    }
    field_error(target, field, port.into(), why.into())
}

fn field_error(target: &Target<'_>, field: &str, value: Value, detail: String) -> ApiError {
    let field = format!("spec.{field}");
    let error = FieldError { kind: FieldErrorKind::Invalid, field, value: Some(value), detail };
    ApiError::invalid("", "Service", target.name, &[error])
}

fn needs_address(service: &Value) -> bool {
    let spec = &service["spec"];
    meta::text(spec, "type") != "ExternalName" && meta::text(spec, "clusterIP") != "None"
}

fn addresses(service: &Value) -> BTreeSet<String> {
    let spec = &service["spec"];
    if !needs_address(service) {
        return BTreeSet::new();
    }
    let list = spec["clusterIPs"].as_array().into_iter().flatten().filter_map(Value::as_str);
    let one = Some(meta::text(spec, "clusterIP"));
    list.chain(one).filter(|address| !address.is_empty()).map(str::to_owned).collect()
}

/// The node ports of a Service, each with its field path relative to `spec`.
fn ports(service: &Value) -> BTreeMap<i64, String> {
    let spec = &service["spec"];
    let health = spec[HEALTH_PORT].as_i64().filter(|port| *port != 0).map(|port| (port, HEALTH_PORT.to_owned()));
    let ports = spec["ports"].as_array().map_or(&[][..], Vec::as_slice).iter().enumerate();
    // If a node port occurs twice, report its first occurrence.
    let node_ports = ports.rev().filter_map(|(i, port)| Some((node_port(port)?, format!("ports[{i}].nodePort"))));
    health.into_iter().chain(node_ports).collect()
}

fn node_port(port: &Value) -> Option<i64> {
    port.get("nodePort")?.as_i64().filter(|port| *port != 0)
}
