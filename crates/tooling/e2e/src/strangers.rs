//! Peers that are not nodes, and occupy a test gateway's link endpoint.

use crate::gateway::{block_on, string};
use crate::{Kubectl, WAIT_TIMEOUT, until};
use anyhow::Result;
use links::{Endpoint, Options, SecretKey, Ticket, Udp};
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;
use tokio::task::JoinSet;

/// Lets strangers have [`FULL_SHARE`] connections.
pub const CONNECTION_LIMIT_FLAG: &str = "--link-max-connections=96";
const FULL_SHARE: usize = 72;
/// The others keep dialing.
const COUNT: usize = FULL_SHARE + 24;
const REQUEST_INTERVAL: Duration = Duration::from_secs(2);

/// They dial, and keep their connections in use, until this is dropped.
#[derive(Debug)]
pub struct Strangers {
    _tasks: JoinSet<()>,
    /// The number of those whose last request got a response.
    connected: Arc<AtomicUsize>,
}

impl Strangers {
    /// Starts to dial `ticket` through its relays, each stranger with a key of its own.
    pub fn start(ticket: &Ticket, relay_ca_pem: Option<String>) -> Result<Self> {
        let options =
            Options { relays: ticket.relays().cloned().collect(), relay_ca_pem, udp: Udp::Off, ..Options::default() };
        let connected = Arc::new(AtomicUsize::new(0));
        block_on(async {
            let mut tasks = JoinSet::new();
            for _ in 0..COUNT {
                let endpoint = Endpoint::bind(SecretKey::generate(), options.clone()).await?;
                tasks.spawn(keep_connected(endpoint.client(ticket.clone()), connected.clone()));
            }
            Ok(Self { _tasks: tasks, connected })
        })
    }

    /// Takes all connections that a gateway with [`CONNECTION_LIMIT_FLAG`] gives to strangers. `root` is the operator's.
    pub fn fill(root: &Kubectl) -> Result<Self> {
        let strangers = Self::start(&read_ticket(root)?, None)?;
        until("the connections of the strangers", WAIT_TIMEOUT, || Ok(strangers.connected() >= FULL_SHARE))?;
        Ok(strangers)
    }

    fn connected(&self) -> usize {
        self.connected.load(Ordering::Relaxed)
    }
}

/// Waits until a gateway has published its ticket. `root` is the operator's.
pub fn read_ticket(root: &Kubectl) -> Result<Ticket> {
    let mut ticket = String::new();
    until("the gateway's ticket", WAIT_TIMEOUT, || {
        ticket = string(&root.get("clusterlink/apiserver")?["status"]["ticket"]).unwrap_or_default();
        Ok(!ticket.is_empty())
    })?;
    Ok(ticket.parse()?)
}

async fn keep_connected(client: links::Client, connected: Arc<AtomicUsize>) {
    let mut was_connected = false;
    loop {
        let request = http::Request::default();
        let is_connected = links::http::send(&client, links::http::ALPN, request, 1 << 16).await.is_ok();
        if is_connected && !was_connected {
            connected.fetch_add(1, Ordering::Relaxed);
        } else if was_connected && !is_connected {
            connected.fetch_sub(1, Ordering::Relaxed);
        }
        was_connected = is_connected;
        tokio::time::sleep(REQUEST_INTERVAL).await;
    }
}
