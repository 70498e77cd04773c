//! Reads the health reports that services publish to their provider of `odin.verse-topology.v1`.
//!
//! Services that use CultLib's publisher answer no challenge until they have the write lease. The provider only stores
//! their reports: the reader verifies them.

use super::CAPABILITY;
use crate::util::http::Result;
use cultcache::Record;
use cultmesh::{Client, Request};
use idunn_runtime::{Health, HealthReport, InstanceCertificate, Limits, Name, ProcessSpec};
use std::time::Duration;

const SCHEMA: &str = "odin.verse-topology.v1";
const COMPATIBILITY: &str = "v1";
const TIMEOUT: Duration = Duration::from_millis(500);

/// A process may publish one report and then wait for its lease while the old process stops.
const MAX_WARMING_AGE: Duration = Duration::from_secs(120);

/// Whether this is the interface to which services publish their reports.
pub(crate) fn is_rendezvous((capability, schema, compatibility): (&Name, &Name, &str)) -> bool {
    capability.as_str() == CAPABILITY && schema.as_str() == SCHEMA && compatibility == COMPATIBILITY
}

/// Returns the limits on the age of a published report.
pub(crate) fn limits(report: &HealthReport) -> Limits {
    match report.state {
        Health::Warming => Limits { age: MAX_WARMING_AGE, ..Limits::default() },
        _ => Limits::default(),
    }
}

pub(crate) fn connect(endpoint: &str) -> Result<Client> {
    let address = endpoint.strip_prefix("rudp://").ok_or("it has no rudp:// endpoint")?;
    Ok(Client::connect(address.parse()?, TIMEOUT)?)
}

/// Returns the unverified report that a process published last. Without one, the caller relies on its challenge.
pub(crate) fn latest(spec: &ProcessSpec, certificate: &InstanceCertificate) -> Option<HealthReport> {
    let dependency = spec.dependencies.iter().find(|dependency| is_rendezvous(dependency.interface()))?;
    let mut request = Request::new("presence".to_owned());
    request.schema_ids = Some(vec![HealthReport::SCHEMA.to_owned()]);
    request.record_keys = Some(vec![spec.target.to_string()]);
    let documents = connect(dependency.provider_endpoint.as_deref()?).ok()?.snapshot(&request, TIMEOUT).ok()?;
    let mut reports = documents.iter().filter_map(|document| cultcache::decode::<HealthReport>(&document.payload).ok());
    reports.find(|report| report.instance == certificate.instance)
}
