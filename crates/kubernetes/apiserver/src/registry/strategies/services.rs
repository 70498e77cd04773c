//! Services: allocates and releases cluster IPs and node ports in the same transaction as the Service.
//!
//! Each allocation is a key in the store. Candidates are picked at random, and a conflict retries the write.

use crate::registry::{Options, Registry, Strategy, Transaction};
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
use store::{Condition, Op};

/// The field with the port on which nodes report to a load balancer whether they have local endpoints.
const HEALTH_PORT_FIELD: &str = "healthCheckNodePort";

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
        for Allocation { key, error } in allocations.acquired {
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
            transaction.txn.ops.extend(release_ops(&transaction.target, old));
        }
        Ok(())
    }
}

/// Checks the cluster IP and node ports of a Service that is copied into a new cluster, and returns the keys and values
/// that reserve them.
pub(in crate::registry) fn allocation_keys(
    registry: &Registry,
    target: &Target<'_>,
    service: &mut Value,
) -> Result<Vec<(Bytes, Bytes)>, ApiError> {
    let base = registry.storage().base();
    let default = base.get(target.kind, target.record, &keys::relative(target.namespace, target.name));
    let default = default.map(|default| default.parse()).transpose()?;
    let allocations = Allocator { options: registry.options(), base }.allocate(target, service, default.as_ref())?;
    let owner = Bytes::from(allocations.owner);
    Ok(allocations.acquired.into_iter().map(|allocation| (allocation.key, owner.clone())).collect())
}

/// The operations that release the allocations of a deleted Service.
fn release_ops(target: &Target<'_>, old: &Value) -> Vec<Op> {
    let cluster = &target.record.name;
    let addresses = addresses(old).into_iter().map(|address| keys::cluster_ip(cluster, &address));
    let ports = node_ports_of(old).into_keys().map(|port| keys::node_port(cluster, port));
    addresses.chain(ports).map(|key| Op::Delete { key }).collect()
}

/// The keys that one write allocates and releases.
#[derive(Default)]
struct Allocations {
    acquired: Vec<Allocation>,
    released: Vec<Bytes>,
    /// The Service's `<namespace>/<name>`, which is stored under each acquired key.
    owner: String,
}

struct Allocation {
    key: Bytes,
    /// Set if the client requested this value, in which case a conflict is an error rather than a retry.
    error: Option<ApiError>,
}

struct Allocator<'a> {
    options: &'a Options,
    /// The default objects that all clusters share, such as the `kubernetes` Service. Their IPs have no allocation
    /// keys.
    base: &'a Base,
}

impl Allocator<'_> {
    /// Assigns the missing cluster IP and node ports to `new`, and returns the changes relative to `old`.
    fn allocate(&self, target: &Target<'_>, new: &mut Value, old: Option<&Value>) -> Result<Allocations, ApiError> {
        let old_addresses = old.map(addresses).unwrap_or_default();
        let mut allocations = Allocations {
            owner: format!("{}/{}", target.namespace.unwrap_or_default(), target.name),
            ..Allocations::default()
        };
        let mut picked = BTreeSet::new();
        if needs_address(new) && addresses(new).is_empty() {
            let address = self.pick_address()?.to_string();
            let spec = meta::object_mut(new, "spec");
            spec.insert("clusterIP".into(), address.as_str().into());
            spec.insert("clusterIPs".into(), json!([address]));
            picked.insert(address);
        }
        let new_addresses = addresses(new);
        for address in new_addresses.iter().filter(|address| !old_addresses.contains(*address)) {
            let is_requested = !picked.contains(address);
            if is_requested {
                self.check_address(target, address)?;
            }
            let error = is_requested.then(|| address_error(target, address, "provided IP is already allocated"));
            allocations.acquired.push(Allocation { key: keys::cluster_ip(&target.record.name, address), error });
        }
        let removed_addresses = old_addresses.difference(&new_addresses);
        allocations.released.extend(removed_addresses.map(|address| keys::cluster_ip(&target.record.name, address)));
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
        let (old_ports, new_ports) = (old.map(node_ports_of).unwrap_or_default(), node_ports_of(new));
        let already_allocated = "provided port is already allocated";
        let health_port = new["spec"][HEALTH_PORT_FIELD].as_i64().unwrap_or(0);
        if new_ports.get(&health_port).is_some_and(|field| field != HEALTH_PORT_FIELD) {
            return Err(port_error(target, health_port, HEALTH_PORT_FIELD, already_allocated));
        }
        let (first, last) = self.options.node_ports;
        for (port, field) in new_ports.iter().filter(|(port, _)| !old_ports.contains_key(*port)) {
            let is_requested = !picked.contains(port);
            if is_requested && !(i64::from(first)..=i64::from(last)).contains(port) {
                let message =
                    format!("provided port is not in the valid range. The range of valid ports is {first}-{last}");
                return Err(port_error(target, *port, field, &message));
            }
            let error = is_requested.then(|| port_error(target, *port, field, already_allocated));
            allocations.acquired.push(Allocation { key: keys::node_port(&target.record.name, *port), error });
        }
        let removed = old_ports.keys().filter(|port| !new_ports.contains_key(*port));
        allocations.released.extend(removed.map(|port| keys::node_port(&target.record.name, *port)));
        Ok(())
    }

    /// Assigns the missing node ports and returns them. In a new Service, ports that differ only in protocol, as is
    /// usual for DNS, share a node port.
    fn assign_node_ports(&self, new: &mut Value, is_new: bool) -> Result<BTreeSet<i64>, ApiError> {
        let (mut used, mut picked) = (node_ports_of(new).into_keys().collect::<BTreeSet<_>>(), BTreeSet::new());
        let mut pick = || {
            let port = self.pick_port(&used)?;
            used.insert(port);
            picked.insert(port);
            Ok::<_, ApiError>(port)
        };
        let spec = &mut new["spec"];
        if has_node_ports(spec) {
            let service_ports =
                spec.get_mut("ports").and_then(Value::as_array_mut).map(Vec::as_mut_slice).unwrap_or_default();
            for index in 0..service_ports.len() {
                if node_port(&service_ports[index]).is_none() {
                    let shared = service_ports
                        .iter()
                        .filter(|port| is_new && port["port"] == service_ports[index]["port"])
                        .find_map(node_port);
                    service_ports[index]["nodePort"] = shared.map_or_else(&mut pick, Ok)?.into();
                }
            }
        }
        if has_health_port(spec) && spec[HEALTH_PORT_FIELD].as_i64().unwrap_or(0) == 0 {
            spec[HEALTH_PORT_FIELD] = pick()?.into();
        }
        Ok(picked)
    }

    fn network(&self) -> (u32, u32) {
        let (base, prefix) = self.options.service_network;
        let size = 1_u32.checked_shl(32 - u32::from(prefix.min(32))).unwrap_or(u32::MAX);
        (u32::from(base), size.max(4))
    }

    /// Picks a random address that no default Service uses. The transaction checks that it is free in the cluster.
    fn pick_address(&self) -> Result<Ipv4Addr, ApiError> {
        let (base, size) = self.network();
        for _ in 0..self.options.allocation_attempts.max(1) {
            // The network address and the broadcast address are excluded.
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
        let mut candidates = (start..=i64::from(last)).chain(i64::from(first)..start);
        let free = candidates.find(|port| !used.contains(port));
        free.ok_or_else(|| ApiError::internal("failed to allocate a nodePort: range is full"))
    }

    fn check_address(&self, target: &Target<'_>, address: &str) -> Result<(), ApiError> {
        let (base, size) = self.network();
        let is_in_range = address
            .parse::<Ipv4Addr>()
            .is_ok_and(|address| (1..size - 1).contains(&u32::from(address).wrapping_sub(base)));
        let message = if !is_in_range {
            let (base, prefix) = self.options.service_network;
            format!("the provided IP ({address}) is not in the valid range. The range of valid IPs is {base}/{prefix}")
        } else if self.base.has_address(address) {
            "provided IP is already allocated".to_owned()
        } else {
            return Ok(());
        };
        Err(address_error(target, address, &message))
    }
}

fn address_error(target: &Target<'_>, address: &str, message: &str) -> ApiError {
    field_error(target, "clusterIPs", json!([address]), format!("failed to allocate IP {address}: {message}"))
}

fn port_error(target: &Target<'_>, port: i64, field: &str, message: &str) -> ApiError {
    if field == HEALTH_PORT_FIELD {
        return ApiError::internal(format!("failed to allocate requested HealthCheck NodePort {port}: {message}"));
    }
    field_error(target, field, port.into(), message.into())
}

fn field_error(target: &Target<'_>, field: &str, value: Value, detail: String) -> ApiError {
    let field = format!("spec.{field}");
    let error = FieldError { kind: FieldErrorKind::Invalid, field, value: Some(value), detail };
    ApiError::invalid("", "Service", target.name, &[error])
}

fn needs_address(service: &Value) -> bool {
    let spec = &service["spec"];
    meta::string_field(spec, "type") != "ExternalName" && meta::string_field(spec, "clusterIP") != "None"
}

fn addresses(service: &Value) -> BTreeSet<String> {
    let spec = &service["spec"];
    if !needs_address(service) {
        return BTreeSet::new();
    }
    let cluster_ips = spec["clusterIPs"].as_array().into_iter().flatten().filter_map(Value::as_str);
    let primary = Some(meta::string_field(spec, "clusterIP"));
    cluster_ips.chain(primary).filter(|address| !address.is_empty()).map(str::to_owned).collect()
}

/// The node ports of a Service, each with its field path relative to `spec`.
fn node_ports_of(service: &Value) -> BTreeMap<i64, String> {
    let spec = &service["spec"];
    let health_port =
        spec[HEALTH_PORT_FIELD].as_i64().filter(|port| *port != 0).map(|port| (port, HEALTH_PORT_FIELD.to_owned()));
    let ports = spec["ports"].as_array().map_or(&[][..], Vec::as_slice).iter().enumerate();
    // If a node port occurs twice, report its first occurrence.
    let node_ports = ports.rev().filter_map(|(i, port)| Some((node_port(port)?, format!("ports[{i}].nodePort"))));
    health_port.into_iter().chain(node_ports).collect()
}

fn node_port(port: &Value) -> Option<i64> {
    port.get("nodePort")?.as_i64().filter(|port| *port != 0)
}
