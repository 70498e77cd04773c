//! The main API for services that run under Idunn, the deployment daemon. It answers Idunn's probes with signed health
//! reports, and provides the write lease: the right to write the service's data, which one process holds at a time.

use crate::lease::WriteLease;
use crate::records::{Algorithm, Health, HealthReport};
use crate::startup_config::{StartupConfig, StartupConfigError};
use crate::wire::{self, RequestError};
use crate::{Digest, unix_millis};
use std::io::{self, Read, Write};
use std::net::SocketAddr;
use std::os::unix::net::UnixListener;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

/// Maximum length of a health report's `detail`.
const MAX_DETAIL_BYTES: usize = 512;

/// Read and write timeout on the probe socket.
const IO_TIMEOUT: Duration = Duration::from_secs(5);
const ACCEPT_RETRY_DELAY: Duration = Duration::from_millis(10);

/// A handle to the running service. Clones share state.
#[derive(Clone, Debug)]
pub struct Service {
    /// `None` when running without Idunn.
    identity: Option<Arc<Identity>>,
    lease: WriteLease,
}

#[derive(Debug)]
struct Identity {
    startup_config: StartupConfig,
    certificate_digest: Digest,
    status: Mutex<Status>,
}

#[derive(Debug)]
struct Status {
    health: Health,
    detail: String,
    /// The sequence number of the last health report.
    sequence: u64,
}

/// Why a service cannot run under Idunn.
#[derive(Debug, thiserror::Error)]
pub enum ServiceError {
    /// The startup configuration is missing or invalid.
    #[error(transparent)]
    Handover(#[from] StartupConfigError),
    /// Its write lease cannot be watched.
    #[error("cannot watch the directory of the write lease")]
    Watch(#[source] io::Error),
}

impl Service {
    /// Creates the service from the environment set by Idunn. Its initial health is [`Health::Warming`].
    ///
    /// # Errors
    /// If the process was not started by Idunn, or its configuration is invalid.
    pub fn from_environment() -> Result<Self, ServiceError> {
        Self::new(StartupConfig::from_environment()?)
    }

    /// Creates the service from an explicit configuration.
    ///
    /// # Errors
    /// If the configuration is inconsistent, or the write lease cannot be watched.
    pub fn new(startup_config: StartupConfig) -> Result<Self, ServiceError> {
        let startup_config = startup_config.validated()?;
        let (spec, certificate) = (&startup_config.bundle.spec, &startup_config.bundle.certificate);
        let certificate_digest = certificate.digest();
        let lease = match startup_config.write_lease.clone() {
            Some(path) => WriteLease::managed(path, spec, certificate_digest, certificate.instance)
                .map_err(ServiceError::Watch)?,
            None => WriteLease::stateless(),
        };
        let status = Mutex::new(Status { health: Health::Warming, detail: String::new(), sequence: 0 });
        Ok(Self { identity: Some(Arc::new(Identity { startup_config, certificate_digest, status })), lease })
    }

    /// Creates a standalone service, which has no health report and may always write. Use it only for development,
    /// behind an explicit flag: nothing prevents two such processes from writing the same state.
    #[must_use]
    pub fn standalone() -> Self {
        Self { identity: None, lease: WriteLease::standalone() }
    }

    /// Returns the listening address assigned by Idunn, if any.
    #[must_use]
    pub fn address(&self) -> Option<SocketAddr> {
        self.identity.as_ref()?.startup_config.address
    }

    /// Returns the write lease.
    #[must_use]
    pub fn lease(&self) -> &WriteLease {
        &self.lease
    }

    /// Sets the reported health and a short status message. The message is public and must not contain secrets.
    pub fn report(&self, health: Health, detail: &str) {
        let Some(identity) = &self.identity else { return };
        let mut status = identity.status.lock().unwrap_or_else(PoisonError::into_inner);
        status.health = health;
        detail.clone_into(&mut status.detail);
    }

    /// Handles a health probe, given as the body of a `POST` to [`PROBE_PATH`](crate::PROBE_PATH) or as the payload of
    /// a length-prefixed frame.
    ///
    /// # Errors
    /// If the request is invalid. An HTTP service should respond with status 400.
    pub fn answer(&self, request: &[u8]) -> Result<Vec<u8>, RequestError> {
        let identity = self.identity.as_ref().ok_or(RequestError::Standalone)?;
        let target = &identity.startup_config.bundle.spec.target;
        wire::build_response(request, target, |id| identity.sign_report(id, self.lease.current()))
    }

    /// Handles a datagram if it is a health probe, and otherwise returns `None`. To prevent amplification attacks,
    /// also returns `None` if the response would be longer than the request.
    #[must_use]
    pub fn answer_datagram(&self, datagram: &[u8]) -> Option<Vec<u8>> {
        self.answer(datagram).ok().filter(|response| response.len() <= datagram.len())
    }

    /// Serves health probes on a Unix socket, in a background thread. Does nothing for a service behind Idunn's proxy,
    /// which handles them on its own listener.
    ///
    /// # Errors
    /// If the socket or the thread cannot be created.
    pub fn serve_probe_socket(&self) -> io::Result<()> {
        let Some(path) = self.identity.as_ref().and_then(|identity| identity.startup_config.socket.as_ref()) else {
            return Ok(());
        };
        let (listener, service) = (UnixListener::bind(path)?, self.clone());
        let serve = move || {
            loop {
                let result = listener.accept().and_then(|(mut connection, _)| {
                    connection.set_read_timeout(Some(IO_TIMEOUT))?;
                    connection.set_write_timeout(Some(IO_TIMEOUT))?;
                    service.answer_frames(&mut connection)
                });
                // Errors such as a disconnect or too many open files are transient.
                if result.is_err() {
                    std::thread::sleep(ACCEPT_RETRY_DELAY);
                }
            }
        };
        std::thread::Builder::new().name("presence".to_owned()).spawn(serve).map(drop)
    }

    /// Serves framed health probes until the peer closes the connection. The caller should set timeouts on it.
    ///
    /// # Errors
    /// On an I/O error or an invalid request.
    pub fn answer_frames(&self, connection: &mut (impl Read + Write)) -> io::Result<()> {
        while let Some(request) = wire::read_frame(connection, wire::MAX_REQUEST_BYTES)? {
            let response = self.answer(&request).map_err(|error| io::Error::new(io::ErrorKind::InvalidData, error))?;
            wire::write_frame(connection, &response)?;
        }
        Ok(())
    }
}

impl Identity {
    /// Builds a report that echoes the probe's nonce and identifies this process by the spec and certificate that Idunn
    /// gave it. Both the service's long-lived key and this process's own key sign the report.
    fn sign_report(&self, nonce: &str, lease: Option<Digest>) -> HealthReport {
        let (spec, certificate) = (&self.startup_config.bundle.spec, &self.startup_config.bundle.certificate);
        let (health, detail, sequence) = {
            let mut status = self.status.lock().unwrap_or_else(PoisonError::into_inner);
            status.sequence += 1;
            (status.health, format!("{nonce} {}", status.detail), status.sequence)
        };
        let detail = detail.trim_end();
        let endpoint = spec.route.as_ref().zip(self.startup_config.address);
        let report = HealthReport {
            target: spec.target.clone(),
            expected: certificate.expected,
            plan: spec.plan,
            incarnation: spec.incarnation,
            release: spec.release,
            activation: self.certificate_digest,
            state_generation: spec.state_generation.clone(),
            state_contract: spec.state_contract,
            runtime: spec.runtime.clone(),
            instance: certificate.instance,
            bound_endpoint: endpoint.map(|(route, address)| route.transport.endpoint(address)),
            capabilities: spec.capabilities.clone(),
            health_contract: spec.health_contract.clone(),
            state: health,
            detail: detail[..detail.floor_char_boundary(MAX_DETAIL_BYTES)].to_owned(),
            lease,
            signer: self.startup_config.service_key.id(),
            sequence,
            observed_at: unix_millis(),
            algorithm: Algorithm::Ed25519,
            signature: Vec::new(),
            activation_signer: certificate.signer,
            activation_signature: Vec::new(),
        };
        report.signed(&self.startup_config.service_key, &self.startup_config.instance_key)
    }
}
