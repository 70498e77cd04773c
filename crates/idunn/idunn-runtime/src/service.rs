//! The main API for services: identity, health reporting, the write lease, and responses to Idunn's requests for a
//! presence (a signed statement of identity and health).
//!
//! Idunn is the deployment daemon. It starts the process with a `Handover`: the keys, the listening address, and
//! records that describe the release (`expected`) and this particular start (`activation`). It grants the write lease,
//! the right to write the service's data, to one process at a time.

use crate::handover::{Bundle, Handover, HandoverError};
use crate::lease::WriteLease;
use crate::records::{Algorithm, Health, Presence};
use crate::wire::{self, RequestError};
use crate::{Digest, unix_millis};
use std::io::{self, Read, Write};
use std::net::SocketAddr;
use std::os::unix::net::UnixListener;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

/// Maximum length of a presence's `detail`.
const MAX_DETAIL_BYTES: usize = 512;

/// Read and write timeout on the presence socket.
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
    handover: Handover,
    activation: Digest,
    status: Mutex<Status>,
}

#[derive(Debug)]
struct Status {
    health: Health,
    detail: String,
    /// The sequence number of the last presence.
    sequence: u64,
}

/// Why a service cannot run under Idunn.
#[derive(Debug, thiserror::Error)]
pub enum ServiceError {
    /// The startup configuration is missing or invalid.
    #[error(transparent)]
    Handover(#[from] HandoverError),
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
        Self::new(Handover::from_environment()?)
    }

    /// Creates the service from an explicit configuration.
    ///
    /// # Errors
    /// If the configuration is inconsistent, or the write lease cannot be watched.
    pub fn new(handover: Handover) -> Result<Self, ServiceError> {
        let handover = handover.validated()?;
        let Bundle { expected, activation: record } = &handover.bundle;
        let activation = record.digest();
        let lease = match handover.write_lease.clone() {
            Some(path) => {
                WriteLease::managed(path, expected, activation, record.instance).map_err(ServiceError::Watch)?
            }
            None => WriteLease::stateless(),
        };
        let status = Mutex::new(Status { health: Health::Warming, detail: String::new(), sequence: 0 });
        Ok(Self { identity: Some(Arc::new(Identity { handover, activation, status })), lease })
    }

    /// Creates a standalone service, which has no presence and may always write. Use it only for development, behind an
    /// explicit flag: nothing prevents two such processes from writing the same state.
    #[must_use]
    pub fn standalone() -> Self {
        Self { identity: None, lease: WriteLease::standalone() }
    }

    /// Returns the listening address assigned by Idunn, if any.
    #[must_use]
    pub fn address(&self) -> Option<SocketAddr> {
        self.identity.as_ref()?.handover.address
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

    /// Handles a presence request, given as the body of a `POST` to [`PATH`](crate::PATH) or as a frame's payload.
    ///
    /// # Errors
    /// If the request is invalid. An HTTP service should respond with status 400.
    pub fn answer(&self, request: &[u8]) -> Result<Vec<u8>, RequestError> {
        let identity = self.identity.as_ref().ok_or(RequestError::Alone)?;
        let target = &identity.handover.bundle.expected.target;
        wire::build_response(request, target, |id| identity.sign_presence(id, self.lease.current()))
    }

    /// Handles a datagram if it is a presence request, and otherwise returns `None`. To prevent amplification attacks,
    /// also returns `None` if the response would be longer than the request.
    #[must_use]
    pub fn answer_datagram(&self, datagram: &[u8]) -> Option<Vec<u8>> {
        self.answer(datagram).ok().filter(|response| response.len() <= datagram.len())
    }

    /// Serves presence requests on a Unix socket, in a background thread. Does nothing for a routed service, which
    /// handles them on its own listener.
    ///
    /// # Errors
    /// If the socket or the thread cannot be created.
    pub fn serve_presence_socket(&self) -> io::Result<()> {
        let Some(path) = self.identity.as_ref().and_then(|identity| identity.handover.socket.as_ref()) else {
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

    /// Serves framed presence requests until the peer closes the connection. The caller should set timeouts on it.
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
    fn sign_presence(&self, nonce: &str, lease: Option<Digest>) -> Presence {
        let Bundle { expected, activation } = &self.handover.bundle;
        let (health, detail, sequence) = {
            let mut status = self.status.lock().unwrap_or_else(PoisonError::into_inner);
            status.sequence += 1;
            (status.health, format!("{nonce} {}", status.detail), status.sequence)
        };
        let detail = detail.trim_end();
        let endpoint = expected.route.as_ref().zip(self.handover.address);
        let presence = Presence {
            target: expected.target.clone(),
            expected: activation.expected,
            plan: expected.plan,
            incarnation: expected.incarnation,
            release: expected.release,
            activation: self.activation,
            state_generation: expected.state_generation.clone(),
            state_contract: expected.state_contract,
            runtime: expected.runtime.clone(),
            instance: activation.instance,
            bound_endpoint: endpoint.map(|(route, address)| route.transport.endpoint(address)),
            capabilities: expected.capabilities.clone(),
            health_contract: expected.health_contract.clone(),
            state: health,
            detail: detail[..detail.floor_char_boundary(MAX_DETAIL_BYTES)].to_owned(),
            lease,
            signer: self.handover.service_key.id(),
            sequence,
            observed_at: unix_millis(),
            algorithm: Algorithm::Ed25519,
            signature: Vec::new(),
            activation_signer: activation.signer,
            activation_signature: Vec::new(),
        };
        presence.signed(&self.handover.service_key, &self.handover.activation_key)
    }
}
