//! Addresses and node ports of Services: taken and given back in the Service's own transaction.

use super::write::Target;
use super::{Registry, keys, meta};
use apimachinery::builtin::{has_health_port, has_node_ports};
use apimachinery::status::{ApiError, FieldError, FieldErrorKind};
use bytes::Bytes;
use serde_json::{Value, json};
use std::collections::{BTreeMap, BTreeSet};
use std::net::Ipv4Addr;
use store::{Condition, Op, Txn};

/// Where a Service keeps the port on which nodes tell its load balancer if they have endpoints of it.
const HEALTH_PORT: &str = "healthCheckNodePort";

/// What a write takes and gives back.
#[derive(Default)]
pub(super) struct Claims {
    taken: Vec<Taken>,
    released: Vec<Bytes>,
    owner: String,
}

struct Taken {
    key: Bytes,
    /// What to say if it is not free, when a client chose it.
    refusal: Option<ApiError>,
}

impl Claims {
    /// Adds them to a transaction.
    pub(super) fn add_to(&self, txn: &mut Txn) {
        for Taken { key, .. } in &self.taken {
            txn.conditions.push((key.clone(), Condition::Absent));
            txn.ops.push(Op::Put { key: key.clone(), value: self.owner.clone().into() });
        }
        txn.ops.extend(self.released.iter().map(|key| Op::Delete { key: key.clone() }));
    }

    /// What to say when the key that was not free was the client's choice.
    pub(super) fn refusal(&self, key: &Bytes) -> Option<ApiError> {
        self.taken.iter().find(|taken| taken.key == *key)?.refusal.clone()
    }
}

impl Registry {
    /// Gives a Service the addresses and ports it needs, and tells what the transaction must take
    /// and give back.
    pub(super) fn claim(&self, target: &Target<'_>, new: &mut Value, old: Option<&Value>) -> Result<Claims, ApiError> {
        let held_addresses = old.map(addresses).unwrap_or_default();
        let mut claims =
            Claims { owner: format!("{}/{}", target.namespace.unwrap_or_default(), target.name), ..Claims::default() };
        let mut taken = BTreeSet::new();
        if needs_address(new) && addresses(new).is_empty() {
            let address = self.pick_address()?.to_string();
            let spec = meta::section(new, "spec");
            spec.insert("clusterIP".into(), address.as_str().into());
            spec.insert("clusterIPs".into(), json!([address]));
            taken.insert(address);
        }
        let addresses_now = addresses(new);
        for address in addresses_now.iter().filter(|address| !held_addresses.contains(*address)) {
            let chosen = !taken.contains(address);
            if chosen {
                self.check_address(target, address)?;
            }
            let refusal = chosen.then(|| refused_address(target, address, "provided IP is already allocated"));
            claims.taken.push(Taken { key: keys::address(&target.record.name, address), refusal });
        }
        let addresses_gone = held_addresses.difference(&addresses_now);
        claims.released.extend(addresses_gone.map(|address| keys::address(&target.record.name, address)));
        self.claim_ports(target, new, old, &mut claims)?;
        Ok(claims)
    }

    fn claim_ports(
        &self,
        target: &Target<'_>,
        new: &mut Value,
        old: Option<&Value>,
        claims: &mut Claims,
    ) -> Result<(), ApiError> {
        let picked = self.complete_ports(new, old.is_none())?;
        let (held, now) = (old.map(ports).unwrap_or_default(), ports(new));
        let taken = "provided port is already allocated";
        let health = new["spec"][HEALTH_PORT].as_i64().unwrap_or(0);
        if now.get(&health).is_some_and(|field| field != HEALTH_PORT) {
            return Err(refused_port(target, health, HEALTH_PORT, taken));
        }
        let (first, last) = self.options().node_ports;
        for (port, field) in now.iter().filter(|(port, _)| !held.contains_key(*port)) {
            let chosen = !picked.contains(port);
            if chosen && !(i64::from(first)..=i64::from(last)).contains(port) {
                let why =
                    format!("provided port is not in the valid range. The range of valid ports is {first}-{last}");
                return Err(refused_port(target, *port, field, &why));
            }
            let refusal = chosen.then(|| refused_port(target, *port, field, taken));
            claims.taken.push(Taken { key: keys::port(&target.record.name, *port), refusal });
        }
        let gone = held.keys().filter(|port| !now.contains_key(*port));
        claims.released.extend(gone.map(|port| keys::port(&target.record.name, *port)));
        Ok(())
    }

    /// Gives a Service the node ports that it lacks, and tells which. In a new one, a port that has its number from
    /// two protocols has one node port too, as those of DNS.
    fn complete_ports(&self, new: &mut Value, is_new: bool) -> Result<BTreeSet<i64>, ApiError> {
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
                    let twin = all.iter().filter(|port| is_new && port["port"] == all[at]["port"]).find_map(node_port);
                    all[at]["nodePort"] = twin.map_or_else(&mut pick, Ok)?.into();
                }
            }
        }
        if has_health_port(spec) && spec[HEALTH_PORT].as_i64().unwrap_or(0) == 0 {
            spec[HEALTH_PORT] = pick()?.into();
        }
        Ok(picked)
    }

    /// What a Service that goes gives back.
    pub(super) fn release(&self, target: &Target<'_>, old: &Value) -> Vec<Op> {
        let cluster = &target.record.name;
        let addresses = addresses(old).into_iter().map(|address| keys::address(cluster, &address));
        let ports = ports(old).into_keys().map(|port| keys::port(cluster, port));
        addresses.chain(ports).map(|key| Op::Delete { key }).collect()
    }

    fn network(&self) -> (u32, u32) {
        let (base, prefix) = self.options().service_network;
        let size = 1_u32.checked_shl(32 - u32::from(prefix.min(32))).unwrap_or(u32::MAX);
        (u32::from(base), size.max(4))
    }

    /// An address that is free in every cluster from birth; whether it is still free in this one,
    /// the transaction tells.
    fn pick_address(&self) -> Result<Ipv4Addr, ApiError> {
        let (base, size) = self.network();
        for _ in 0..self.options().allocation_attempts.max(1) {
            let offset = u32::try_from(meta::random() % u64::from(size - 2)).unwrap_or_default() + 1;
            let address = Ipv4Addr::from(base.saturating_add(offset));
            if !self.base().has_address(&address.to_string()) {
                return Ok(address);
            }
        }
        Err(ApiError::internal("failed to allocate a serviceIP: range is full"))
    }

    /// A port that is none of `used`; whether it is free in its cluster, the transaction tells.
    fn pick_port(&self, used: &BTreeSet<i64>) -> Result<i64, ApiError> {
        let (first, last) = self.options().node_ports;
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
            let (base, prefix) = self.options().service_network;
            format!("the provided IP ({address}) is not in the valid range. The range of valid IPs is {base}/{prefix}")
        } else if self.base().has_address(address) {
            "provided IP is already allocated".to_owned()
        } else {
            return Ok(());
        };
        Err(refused_address(target, address, &why))
    }
}

fn refused_address(target: &Target<'_>, address: &str, why: &str) -> ApiError {
    refused(target, "clusterIPs", json!([address]), format!("failed to allocate IP {address}: {why}"))
}

fn refused_port(target: &Target<'_>, port: i64, field: &str, why: &str) -> ApiError {
    if field == HEALTH_PORT {
        return ApiError::internal(format!("failed to allocate requested HealthCheck NodePort {port}: {why}"));
    }
    refused(target, field, port.into(), why.into())
}

fn refused(target: &Target<'_>, field: &str, value: Value, detail: String) -> ApiError {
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

/// The ports that a Service has on every node, with the field of its spec that says so.
fn ports(service: &Value) -> BTreeMap<i64, String> {
    let spec = &service["spec"];
    let health = spec[HEALTH_PORT].as_i64().filter(|port| *port != 0).map(|port| (port, HEALTH_PORT.to_owned()));
    let ports = spec["ports"].as_array().map_or(&[][..], Vec::as_slice).iter().enumerate();
    // Of a number that is there twice, the first port of a list counts.
    let node_ports = ports.rev().filter_map(|(i, port)| Some((node_port(port)?, format!("ports[{i}].nodePort"))));
    health.into_iter().chain(node_ports).collect()
}

fn node_port(port: &Value) -> Option<i64> {
    port.get("nodePort")?.as_i64().filter(|port| *port != 0)
}
