//! Probes processes and external providers (dependencies that Idunn does not run) concurrently, and caches the results
//! briefly. Each process has its own certificate, whose digest serves as its cache key.

use super::presence;
use super::types::{ExternalProvider, Observations, ProbeResponse, RegisteredInstance};
use crate::util::parallel::parallel_map;
use idunn_runtime::{Challenge, Digest, request_health_report, request_health_report_over, unix_millis};
use parking_lot::{Mutex, MutexGuard};
use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::net::SocketAddr;
use std::os::unix::net::UnixStream;
use std::time::{Duration, Instant};
use transport::blocking::{DeadlineStream, Request};

/// A healthy local service responds within a few milliseconds.
const PROBE_TIMEOUT: Duration = Duration::from_secs(1);

/// No further probe starts after this time, so that many timeouts do not add up.
const ROUND_TIMEOUT: Duration = Duration::from_secs(2);

const DEFAULT_TTL: Duration = Duration::from_secs(2);

const MAX_CONCURRENT_PROBES: usize = 16;

const MAX_STATUS_LINE_BYTES: u64 = 256;

/// Sends probes and caches their results.
#[derive(Debug)]
pub(crate) struct Prober {
    cache: Mutex<Cache>,
    /// How long a result is reused.
    ttl: Duration,
}

impl Default for Prober {
    fn default() -> Self {
        Self::new(DEFAULT_TTL)
    }
}

#[derive(Debug, Default)]
struct Cache {
    /// Health reports, by certificate digest.
    responses: BTreeMap<Digest, (Instant, Result<ProbeResponse, String>)>,
    /// The highest verified sequence number of each certificate. Losing it is harmless, because the challenge's nonce
    /// already prevents replay.
    sequences: BTreeMap<Digest, u64>,
    external: BTreeMap<ExternalProvider, (Instant, Result<(), String>)>,
}

impl Prober {
    /// Creates a prober that reuses results for `ttl`.
    pub(crate) fn new(ttl: Duration) -> Self {
        Self { cache: Mutex::default(), ttl }
    }

    /// Probes the `involved` instances and the `external` providers. `connect` opens a connection to a service that has
    /// no network address.
    pub(crate) fn observe(
        &self,
        instances: &[RegisteredInstance],
        involved: &[&RegisteredInstance],
        external: &BTreeSet<&ExternalProvider>,
        connect: &(dyn Fn(&RegisteredInstance) -> Result<UnixStream, String> + Sync),
    ) -> Observations {
        let mut observed = self.cached_results(instances);
        let started = Instant::now();
        let check_deadline = || {
            let is_overdue = started.elapsed() >= ROUND_TIMEOUT;
            if is_overdue { Err("not probed, because too many other probes timed out".to_owned()) } else { Ok(()) }
        };
        let mut processes = Vec::new();
        for instance in involved {
            let uncached =
                certificate_digest(instance).filter(|certificate| !observed.responses.contains_key(certificate));
            processes.extend(uncached.map(|certificate| (*instance, certificate)));
        }
        // No lock is held while probing, so a slow process delays only the callers that depend on it.
        let responses = parallel_map(&processes, MAX_CONCURRENT_PROBES, |(instance, certificate)| {
            let last_sequence = self.cache().sequences.get(certificate).copied().unwrap_or_default();
            check_deadline().and_then(|()| {
                probe_process(instance, last_sequence, connect)
                    .or_else(|error| published_response(instance).ok_or(error))
            })
        });
        let uncached_providers: Vec<&&ExternalProvider> =
            external.iter().filter(|provider| !observed.external_checks.contains_key(provider)).collect();
        let health_checks = parallel_map(&uncached_providers, MAX_CONCURRENT_PROBES, |provider| {
            check_deadline().and_then(|()| probe_external(provider).map_err(|reason| reason.to_string()))
        });
        let mut cache = self.cache();
        for ((instance, certificate), response) in processes.into_iter().zip(responses) {
            if let Some(verified) =
                response.as_ref().ok().filter(|response| instance.is_proved_by(response, unix_millis()))
            {
                let highest = cache.sequences.entry(certificate).or_default();
                *highest = verified.report.sequence.max(*highest);
            }
            cache.responses.insert(certificate, (started, response.clone()));
            observed.responses.insert(certificate, response);
        }
        for (provider, health) in uncached_providers.into_iter().zip(health_checks) {
            cache.external.insert((*provider).clone(), (started, health.clone()));
            observed.external_checks.insert((*provider).clone(), health);
        }
        observed
    }

    /// Evicts expired results and returns the rest.
    fn cached_results(&self, instances: &[RegisteredInstance]) -> Observations {
        let mut cache = self.cache();
        let current_certificates: BTreeSet<Digest> = instances.iter().filter_map(certificate_digest).collect();
        cache.sequences.retain(|certificate, _| current_certificates.contains(certificate));
        cache.responses.retain(|certificate, (probed_at, _)| {
            current_certificates.contains(certificate) && probed_at.elapsed() < self.ttl
        });
        cache.external.retain(|_, (probed_at, _)| probed_at.elapsed() < self.ttl);
        Observations {
            responses: cache
                .responses
                .iter()
                .map(|(certificate, (_, response))| (*certificate, response.clone()))
                .collect(),
            external_checks: cache
                .external
                .iter()
                .map(|(external, (_, health))| (external.clone(), health.clone()))
                .collect(),
        }
    }

    fn cache(&self) -> MutexGuard<'_, Cache> {
        // Every update leaves the cache consistent.
        self.cache.lock()
    }
}

fn certificate_digest(instance: &RegisteredInstance) -> Option<Digest> {
    instance.certificate.as_ref().map(idunn_runtime::InstanceCertificate::digest)
}

/// Requests a signed health report. To be valid, its sequence number must be greater than `after_sequence`.
fn probe_process(
    instance: &RegisteredInstance,
    after_sequence: u64,
    connect: &dyn Fn(&RegisteredInstance) -> Result<UnixStream, String>,
) -> Result<ProbeResponse, String> {
    // A fresh nonce, labelled with the name of the discovery service.
    let challenge = Challenge::new("odin", unix_millis()).map_err(|error| error.to_string())?;
    let target = &instance.spec.target;
    let report = match &instance.spec.route {
        Some(route) => request_health_report(&route.candidate_endpoint, target, &challenge, PROBE_TIMEOUT),
        None => request_health_report_over(connect(instance)?, target, &challenge, PROBE_TIMEOUT),
    };
    let report = report.map_err(|error| runtime::error_chain(&error))?;
    Ok(ProbeResponse { report, challenge, after_sequence })
}

/// Returns the report that a process has published to Odin.
fn published_response(instance: &RegisteredInstance) -> Option<ProbeResponse> {
    presence::latest(&instance.spec, instance.certificate.as_ref()?).map(ProbeResponse::published)
}

/// Checks an external provider with an HTTP request, or with a TCP connection if it has no health path.
fn probe_external(external: &ExternalProvider) -> io::Result<()> {
    let invalid = |description: String| io::Error::new(io::ErrorKind::InvalidData, description);
    let address = external.endpoint.split_once("://").and_then(|(_, address)| address.parse::<SocketAddr>().ok());
    let address = address.ok_or_else(|| invalid(format!("{} is not a valid address", external.endpoint)))?;
    let stream = DeadlineStream::connect(address, PROBE_TIMEOUT)?;
    let Some(path) = &external.health_path else { return Ok(()) };
    let response = Request::get(address, path).header("Connection", "close").send(stream, MAX_STATUS_LINE_BYTES)?;
    match response.status() {
        Some(200..300) => Ok(()),
        _ => Err(invalid(format!("{path} returned {:?}", response.status_line))),
    }
}
