//! The datagrams of a front: each client's go to one instance, and that instance's answers back to the client.
//!
//! Whoever sends datagrams has no connection that could outlive the endpoint, and no port is free for others while it still
//! answers. So a withdrawal ends these clients at once, where connections are served to the end.

use super::Limits;
use super::passing::Lead;
use std::collections::HashMap;
use std::convert::Infallible;
use std::io;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;
use tokio::net::UdpSocket;
use tokio::sync::{mpsc, watch};
use tokio::task::JoinHandle;
use tokio::time::{Instant, MissedTickBehavior};

/// The longest datagram there is.
const MOST_BYTES: usize = 1 << 16;

/// Answers that wait to be sent.
const MOST_ANSWERS: usize = 256;

/// Looks for clients to forget, in the time after which one is.
const LOOKS: u32 = 12;

/// When there are too many clients, one of so many parts is forgotten at a time, so that few new ones cost a look at all.
const PARTS: usize = 16;

/// After the system failed.
const PAUSE: Duration = Duration::from_millis(10);

/// Of a datagram that the instance did not answer before it ended, as much goes to the next one.
const MOST_KEPT: usize = 2048;

/// A client, and the instance that it began with.
struct Flow {
    instance: Arc<UdpSocket>,
    address: SocketAddr,
    /// Hears the instance, and ends when that no longer listens.
    hearing: JoinHandle<()>,
    last: Instant,
    /// Since when the route leads elsewhere.
    left: Option<Instant>,
    /// The last datagram of the client, until there is an answer.
    unanswered: Vec<u8>,
}

impl Drop for Flow {
    fn drop(&mut self) {
        self.hearing.abort();
    }
}

/// What an instance said to a client; nothing when it has ended.
type Heard = (SocketAddr, Option<Vec<u8>>);

impl Flow {
    async fn begin(client: SocketAddr, address: SocketAddr, to: mpsc::Sender<Heard>) -> io::Result<Self> {
        let any = if address.is_ipv4() { IpAddr::V4(Ipv4Addr::UNSPECIFIED) } else { Ipv6Addr::UNSPECIFIED.into() };
        let instance = Arc::new(UdpSocket::bind((any, 0)).await?);
        instance.connect(address).await?;
        let from = Arc::clone(&instance);
        let hearing = runtime::spawn(async move {
            while let Ok(answer) = hear(&from).await {
                if to.send((client, Some(answer))).await.is_err() {
                    return;
                }
            }
            let _ = to.send((client, None)).await;
        });
        let unanswered = Vec::new();
        Ok(Self { instance, address, hearing, last: Instant::now(), left: None, unanswered })
    }

    fn is_over(&self, limits: Limits) -> bool {
        let drained = self.left.is_some_and(|left| left.elapsed() >= limits.drain);
        drained || self.hearing.is_finished() || self.last.elapsed() >= limits.idle
    }
}

async fn hear(instance: &UdpSocket) -> io::Result<Vec<u8>> {
    loop {
        instance.readable().await?;
        let mut answer = vec![0; MOST_BYTES];
        match instance.try_recv(&mut answer) {
            Ok(count) => {
                answer.truncate(count);
                // Many may wait, and few are that long.
                answer.shrink_to_fit();
                return Ok(answer);
            }
            Err(error) if error.kind() == io::ErrorKind::WouldBlock => {}
            Err(error) => return Err(error),
        }
    }
}

/// Passes datagrams on. Only this has the endpoint, which is free as soon as this is dropped.
pub(super) async fn relay(endpoint: UdpSocket, mut lead: watch::Receiver<Lead>, limits: Limits) -> Infallible {
    let (to, mut heard) = mpsc::channel(MOST_ANSWERS);
    let mut flows = Flows { known: HashMap::new(), to, limits };
    let mut buffer = vec![0; MOST_BYTES];
    // It goes on whatever else happens: under traffic, too, clients are forgotten.
    let mut tidy = tokio::time::interval((limits.idle / LOOKS).max(PAUSE));
    tidy.set_missed_tick_behavior(MissedTickBehavior::Delay);
    loop {
        tokio::select! {
            received = endpoint.recv_from(&mut buffer) => {
                let address = lead.borrow().address();
                match received {
                    // What cannot be passed on is lost, as datagrams may be; the next is led anew.
                    Ok((count, client)) => _ = flows.pass(client, &buffer[..count], address).await,
                    Err(_) => tokio::time::sleep(PAUSE).await,
                }
            }
            Some((client, said)) = heard.recv() => match said {
                Some(answer) => {
                    flows.answered(client);
                    let _ = endpoint.send_to(&answer, client).await;
                }
                None => {
                    let address = lead.borrow().address();
                    flows.ended(client, address).await;
                }
            },
            Ok(()) = lead.changed() => {
                let address = lead.borrow_and_update().address();
                for flow in flows.known.values_mut() {
                    flow.left = if Some(flow.address) == address { None } else { flow.left.or(Some(Instant::now())) };
                }
            }
            _ = tidy.tick(), if !flows.known.is_empty() => {
                flows.known.retain(|_, flow| !flow.is_over(limits));
            }
        }
    }
}

struct Flows {
    known: HashMap<SocketAddr, Flow>,
    to: mpsc::Sender<Heard>,
    limits: Limits,
}

impl Flows {
    /// To the instance that the client has, as long as that may last, or else to the one that the route leads to.
    async fn pass(&mut self, client: SocketAddr, datagram: &[u8], lead: Option<SocketAddr>) -> io::Result<()> {
        if self.known.get(&client).is_none_or(|flow| flow.is_over(self.limits)) {
            self.known.remove(&client);
            let address = lead.ok_or(io::ErrorKind::NotConnected)?;
            if self.known.len() >= self.limits.most_connections as usize {
                self.forget_oldest();
            }
            let flow = match Flow::begin(client, address, self.to.clone()).await {
                Ok(flow) => flow,
                // The system may have no more descriptors.
                Err(_) => {
                    self.forget_oldest();
                    Flow::begin(client, address, self.to.clone()).await?
                }
            };
            self.known.insert(client, flow);
        }
        let Some(flow) = self.known.get_mut(&client) else { return Ok(()) };
        flow.last = Instant::now();
        flow.unanswered.clear();
        if datagram.len() <= MOST_KEPT {
            flow.unanswered.extend_from_slice(datagram);
        }
        flow.instance.send(datagram).await.map(drop)
    }

    /// Forgets those who said and heard nothing for longest: one part of all, and at least one.
    fn forget_oldest(&mut self) {
        let mut last: Vec<Instant> = self.known.values().map(|flow| flow.last).collect();
        if !last.is_empty() {
            let part = last.len() / PARTS;
            let (_, newest, _) = last.select_nth_unstable(part);
            self.known.retain(|_, flow| flow.last > *newest);
        }
    }

    fn answered(&mut self, client: SocketAddr) {
        if let Some(flow) = self.known.get_mut(&client) {
            flow.last = Instant::now();
            flow.unanswered.clear();
        }
    }

    /// What the ended instance of a client did not answer goes to the next, if there is one.
    async fn ended(&mut self, client: SocketAddr, lead: Option<SocketAddr>) {
        // The client may have another by now.
        if self.known.get(&client).is_none_or(|flow| !flow.hearing.is_finished()) {
            return;
        }
        let flow = self.known.remove(&client).filter(|flow| lead.is_some_and(|lead| lead != flow.address));
        if let Some(flow) = flow.filter(|flow| !flow.unanswered.is_empty()) {
            let _ = self.pass(client, &flow.unanswered, lead).await;
        }
    }
}
