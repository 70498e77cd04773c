//! SSH connections to rented VMs.
//!
//! A VM has no inbound port. It forwards links to its SSH server, and its bidder reports the ticket and the host keys.
//! The client accepts only those keys.

mod progress;
#[cfg(test)]
#[cfg(target_os = "linux")]
mod tests;

use std::sync::Arc;
use std::time::Duration;

use links::{Endpoint, Stream, Ticket};
use russh::client::{AuthResult, Config, Handle, Handler};
use russh::keys::{Algorithm, HashAlg, PrivateKey, PrivateKeyWithHashAlg, PublicKey, PublicKeyOrCertificate};
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::time::{Instant, sleep, timeout};

use crate::{Error, ErrorKind, Rental, Result};
pub use progress::{Progress, describe_end};

/// The account that a rental's keys log in to.
pub const USER: &str = "root";

/// No new attempt starts after this time. A VM can report its address shortly before its SSH server listens.
const RETRY_PERIOD: Duration = Duration::from_secs(45);
const RETRY_INTERVAL: Duration = Duration::from_millis(100);
/// The time limit for dialing, key exchange and authentication together.
const ATTEMPT_TIMEOUT: Duration = Duration::from_secs(60);
const KEEPALIVE_INTERVAL: Duration = Duration::from_secs(15);
const MAX_MISSED_KEEPALIVES: usize = 3;

/// An authenticated SSH connection.
pub type Connection = Handle<HostKeyCheck>;

/// Returns the ticket of the VM's SSH server.
pub(crate) fn ticket(rental: &Rental) -> Result<Ticket> {
    let name = &rental.name;
    let address = rental.address(None);
    let address =
        address.ok_or_else(|| ErrorKind::Unavailable.error(format!("VM {name} has not reported its address yet")))?;
    address.parse().map_err(|error| ErrorKind::InvalidRequest.error(format!("VM {name} has a bad address: {error}")))
}

/// Opens a byte stream to the VM's SSH server. The caller must check the host key. `forbidden_hint` is appended to the error
/// if the endpoint must not use the VM's addresses.
pub async fn open_stream(endpoint: &Endpoint, rental: &Rental, forbidden_hint: &str) -> Result<Stream> {
    // A busy VM can be silent for seconds, and closing the connection would end the user's command.
    let client = endpoint.client(ticket(rental)?).without_restart_detection();
    client.open(links::dumbpipe::ALPN).await.map_err(|error| dial_error(&rental.name, &error, forbidden_hint))
}

fn dial_error(vm: &str, error: &links::Error, forbidden_hint: &str) -> Error {
    let (kind, hint) = match error {
        links::Error::Forbidden(_) => (ErrorKind::InvalidRequest, forbidden_hint),
        links::Error::NoAddress => (ErrorKind::InvalidRequest, ""),
        _ => (ErrorKind::Unavailable, ""),
    };
    let mut failure = kind.error(format!("cannot reach VM {vm}: {error}"));
    // A long list of addresses is truncated, but the hint is not.
    failure.message.push_str(hint);
    failure
}

/// Logs in to the VM as [`USER`] with an unencrypted OpenSSH private key. It retries for 45 seconds while the SSH
/// server is unreachable. The connection closes after three keepalives without a reply.
///
/// # Errors
/// Fails at once with `Forbidden` if the server's host key is not one of the rental's, or if the server rejects
/// `private_key`. Fails with `Unavailable` if the server stays unreachable.
pub async fn connect(endpoint: &Endpoint, rental: &Rental, private_key: &str) -> Result<Connection> {
    ticket(rental)?;
    connect_over(rental, private_key, || open_stream(endpoint, rental, "")).await
}

/// Like [`connect`], over another transport. `open` opens a byte stream to the SSH server for each attempt.
///
/// # Errors
/// Fails like [`connect`], and with an error of `open` that is not retryable.
pub async fn connect_over<S, F>(rental: &Rental, private_key: &str, open: impl Fn() -> F) -> Result<Connection>
where
    S: AsyncRead + AsyncWrite + Send + Unpin + 'static,
    F: Future<Output = Result<S>>,
{
    let key = russh::keys::decode_secret_key(private_key, None)
        .map_err(|error| ErrorKind::InvalidRequest.error(format!("the SSH private key is invalid: {error}")))?;
    let key = Arc::new(key);
    let check = HostKeyCheck::new(rental)?;
    let deadline = Instant::now() + RETRY_PERIOD;
    loop {
        let attempt = timeout(ATTEMPT_TIMEOUT, Box::pin(log_in(open(), rental, check.clone(), Arc::clone(&key))));
        let timed_out = |_| ErrorKind::Unavailable.error(format!("the SSH server of VM {} is silent", rental.name));
        match attempt.await.map_err(timed_out)? {
            Err(error) if error.is_retryable() && Instant::now() < deadline => sleep(RETRY_INTERVAL).await,
            result => return result,
        }
    }
}

/// Returns the rental's host keys in the format of OpenSSH's `known_hosts` file, for the host name `host`.
pub fn known_hosts(rental: &Rental, host: &str) -> Result<String> {
    // Encoding the parsed keys keeps the bidder's text out of the file.
    let keys = HostKeyCheck::new(rental)?.keys;
    Ok(keys.iter().filter_map(|key| key.to_openssh().ok()).map(|key| format!("{host} {key}\n")).collect())
}

async fn log_in(
    stream: impl Future<Output = Result<impl AsyncRead + AsyncWrite + Send + Unpin + 'static>>,
    rental: &Rental,
    check: HostKeyCheck,
    key: Arc<PrivateKey>,
) -> Result<Connection> {
    let name = &rental.name;
    let failed = |error| match error {
        russh::Error::UnknownKey | russh::Error::NoCommonAlgo { kind: russh::AlgorithmKind::Key, .. } => {
            ErrorKind::Forbidden.error(format!(
                "the host key of VM {name} is not the one that its bidder reported; if you did not replace the key, \
                 release the VM"
            ))
        }
        error => ErrorKind::Unavailable.error(format!("cannot connect to the SSH server of VM {name}: {error}")),
    };
    let stream = stream.await?;
    let mut connection =
        russh::client::connect_stream(Arc::new(check.config()), stream, check).await.map_err(failed)?;
    // The hash applies only to RSA keys.
    let key = PrivateKeyWithHashAlg::new(key, Some(HashAlg::Sha512));
    match connection.authenticate_publickey(USER, key).await.map_err(failed)? {
        AuthResult::Success => Ok(connection),
        // russh reports a lost connection as a failure without remaining methods.
        AuthResult::Failure { remaining_methods, .. } if remaining_methods.is_empty() => {
            Err(failed(russh::Error::Disconnect))
        }
        _ => Err(ErrorKind::Forbidden
            .error(format!("VM {name} rejected the SSH key; it must be in /root/.ssh/authorized_keys in the VM"))),
    }
}

/// The handler of a [`Connection`]. It accepts only the host keys of one rental.
#[derive(Clone, Debug)]
pub struct HostKeyCheck {
    keys: Vec<PublicKey>,
}

impl HostKeyCheck {
    fn new(rental: &Rental) -> Result<Self> {
        let keys = rental.host_keys.iter().filter_map(|key| russh::keys::parse_public_key_base64(&key.public_key).ok());
        let keys: Vec<_> = keys.collect();
        if keys.is_empty() {
            return Err(ErrorKind::Unavailable.error(format!("VM {} has not reported a host key yet", rental.name)));
        }
        Ok(Self { keys })
    }

    /// Offers only the algorithms of the known keys, because the server may have further keys that were not reported.
    fn config(&self) -> Config {
        let is_known = |algorithm: &&Algorithm| {
            self.keys.iter().any(|key| match (key.algorithm(), algorithm) {
                (Algorithm::Rsa { .. }, Algorithm::Rsa { hash }) => hash.is_some(),
                (known, offered) => known == **offered,
            })
        };
        let mut config = Config::default();
        config.keepalive_interval = Some(KEEPALIVE_INTERVAL);
        config.keepalive_max = MAX_MISSED_KEEPALIVES;
        config.preferred.key = config.preferred.key.iter().filter(is_known).cloned().collect();
        config
    }
}

impl Handler for HostKeyCheck {
    type Error = russh::Error;

    async fn check_server_key(&mut self, presented: &PublicKeyOrCertificate) -> std::result::Result<bool, Self::Error> {
        let PublicKeyOrCertificate::PublicKey { key, .. } = presented else { return Ok(false) };
        Ok(self.keys.iter().any(|known| known.key_data() == key.key_data()))
    }
}
