//! A service's side of the contract: who it is, how it is, and whether it may write.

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

/// The longest `detail` of a presence, in bytes.
const MOST_DETAIL_BYTES: usize = 512;

/// How long whoever asks at the socket may take, and how long it rests after something went wrong there.
const PATIENCE: Duration = Duration::from_secs(5);
const PAUSE: Duration = Duration::from_millis(10);

/// A running service, as Idunn knows it. Clones are the same service.
#[derive(Clone, Debug)]
pub struct Service {
    /// Nothing without Idunn.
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
    /// Of the last presence.
    sequence: u64,
}

/// Why a service cannot run under Idunn.
#[derive(Debug, thiserror::Error)]
pub enum ServiceError {
    /// What it was handed is not enough.
    #[error(transparent)]
    Handover(#[from] HandoverError),
    /// Its write lease cannot be watched.
    #[error("cannot watch the directory of the write lease")]
    Watch(#[source] io::Error),
}

impl Service {
    /// The service that Idunn started this process as. It is [`Health::Warming`].
    ///
    /// # Errors
    /// When Idunn did not start it, or handed over something that is missing or wrong.
    pub fn from_environment() -> Result<Self, ServiceError> {
        Self::new(Handover::from_environment()?)
    }

    /// The service of a process that was handed this.
    ///
    /// # Errors
    /// When the parts do not belong together, or the write lease cannot be watched.
    pub fn new(handover: Handover) -> Result<Self, ServiceError> {
        let handover = handover.checked()?;
        let Bundle { expected, activation: record } = &handover.bundle;
        let activation = record.digest();
        let lease = match handover.write_lease.clone() {
            Some(path) => {
                WriteLease::managed(path, expected, activation, record.instance).map_err(ServiceError::Watch)?
            }
            None => WriteLease::never(),
        };
        let status = Mutex::new(Status { health: Health::Warming, detail: String::new(), sequence: 0 });
        Ok(Self { identity: Some(Arc::new(Identity { handover, activation, status })), lease })
    }

    /// A service that runs without Idunn: it has no presence and may always write. For development, and only when the
    /// user says so: two of them on the same state would both write.
    #[must_use]
    pub fn alone() -> Self {
        Self { identity: None, lease: WriteLease::alone() }
    }

    /// Where it must listen, if Idunn says so.
    #[must_use]
    pub fn address(&self) -> Option<SocketAddr> {
        self.identity.as_ref()?.handover.address
    }

    /// The right to write its state.
    #[must_use]
    pub fn lease(&self) -> &WriteLease {
        &self.lease
    }

    /// Says how the service is from now on, with a few words for the operator. Secrets do not belong there.
    pub fn report(&self, health: Health, detail: &str) {
        let Some(identity) = &self.identity else { return };
        let mut status = identity.status.lock().unwrap_or_else(PoisonError::into_inner);
        status.health = health;
        detail.clone_into(&mut status.detail);
    }

    /// Answers a question about its presence: the body of a request to [`PATH`](crate::PATH), or a frame.
    ///
    /// # Errors
    /// When it is no such question; tell the sender why (HTTP: 400).
    pub fn answer(&self, question: &[u8]) -> Result<Vec<u8>, RequestError> {
        let identity = self.identity.as_ref().ok_or(RequestError::Alone)?;
        let target = &identity.handover.bundle.expected.target;
        wire::answer(question, target, |id| identity.presence(id, self.lease.current()))
    }

    /// The answer to a datagram that is a question about its presence; any other is a client's. It is never longer than the
    /// question, so that nobody can have it sent to others in bulk.
    #[must_use]
    pub fn answer_datagram(&self, datagram: &[u8]) -> Option<Vec<u8>> {
        self.answer(datagram).ok().filter(|answer| answer.len() <= datagram.len())
    }

    /// Answers questions about a service that takes no traffic, from now on and in a thread of its own. For any other this
    /// does nothing: it answers where it listens.
    ///
    /// # Errors
    /// When there is no socket or thread to be had.
    pub fn attend(&self) -> io::Result<()> {
        let Some(path) = self.identity.as_ref().and_then(|identity| identity.handover.socket.as_ref()) else {
            return Ok(());
        };
        let (listener, service) = (UnixListener::bind(path)?, self.clone());
        let answer = move || {
            loop {
                let answered = listener.accept().and_then(|(mut connection, _)| {
                    connection.set_read_timeout(Some(PATIENCE))?;
                    connection.set_write_timeout(Some(PATIENCE))?;
                    service.answer_frames(&mut connection)
                });
                // Whoever asked may have gone. If there was no descriptor for it, there may be one later.
                if answered.is_err() {
                    std::thread::sleep(PAUSE);
                }
            }
        };
        std::thread::Builder::new().name("presence".to_owned()).spawn(answer).map(drop)
    }

    /// Answers the questions that come in frames over a connection, until the other side closes it. Set its timeouts
    /// before.
    ///
    /// # Errors
    /// When the connection breaks or something else comes than questions.
    pub fn answer_frames(&self, connection: &mut (impl Read + Write)) -> io::Result<()> {
        while let Some(question) = wire::read_frame(connection, wire::MOST_REQUEST_BYTES)? {
            let answer = self.answer(&question).map_err(|why| io::Error::new(io::ErrorKind::InvalidData, why))?;
            wire::write_frame(connection, &answer)?;
        }
        Ok(())
    }
}

impl Identity {
    fn presence(&self, question: &str, lease: Option<Digest>) -> Presence {
        let Bundle { expected, activation } = &self.handover.bundle;
        let (health, detail, sequence) = {
            let mut status = self.status.lock().unwrap_or_else(PoisonError::into_inner);
            status.sequence += 1;
            (status.health, format!("{question} {}", status.detail), status.sequence)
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
            detail: detail[..detail.floor_char_boundary(MOST_DETAIL_BYTES)].to_owned(),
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
