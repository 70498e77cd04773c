//! Negotiates a WebRTC connection, and moves its packets.
//!
//! A guest is behind NAT and accepts no inbound packets, so ICE can succeed in two ways. The guest's own checks reach
//! a peer with a public address, or with STUN one behind most NATs. Or the peer's checks arrive at a UDP port that the
//! bidder forwards.

use crate::{Certificate, Result, crypto, stun};
use address_guard::Network;
use std::collections::BTreeMap;
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::time::{Duration, Instant};
use str0m::change::{SdpAnswer, SdpOffer, SdpPendingOffer};
use str0m::net::{Protocol, Receive, Transmit};
use str0m::{Candidate, Event, Input, Output, Rtc};
use tokio::net::UdpSocket;
use tokio::sync::mpsc;

/// Stands for the host's own address in ICE (the dummy address of RFC 7600). The real one is private, so session
/// descriptions omit it.
const LOCAL_IP: Ipv4Addr = Ipv4Addr::new(192, 0, 0, 8);
const MAX_DATAGRAM_BYTES: usize = 1500;
const STUN_TIMEOUT: Duration = Duration::from_secs(3);
/// The number of unanswered ICE checks that ends a connection, which cannot resume. The checks are up to 3 s apart, so
/// the other end can be silent for about a minute, as it can in an SSH session.
const MAX_UNANSWERED_CHECKS: usize = 24;
/// The number of remote addresses that a guarded peer considers.
const MAX_GUARDED_ADDRESSES: usize = 32;
/// A DTLS record of this size has room for SCTP's acknowledgements and control chunks, but not for bulk data.
const MAX_CONTROL_DATAGRAM_BYTES: usize = 256;
/// The first byte of a DTLS 1.2 record with application data.
const APPLICATION_DATA: u8 = 23;

/// A datagram with the address of its remote end.
pub type Datagram = (SocketAddr, Vec<u8>);

/// A UDP port on another host, whose datagrams the caller carries.
pub struct ForwardedPort {
    address: SocketAddr,
    sender: mpsc::Sender<Datagram>,
    receiver: mpsc::Receiver<Datagram>,
}

impl ForwardedPort {
    /// Describes the port at `address`. It sends the datagrams of `sender`, and delivers others to `receiver`.
    pub fn new(address: SocketAddr, sender: mpsc::Sender<Datagram>, receiver: mpsc::Receiver<Datagram>) -> Self {
        Self { address, sender, receiver }
    }
}

/// The UDP socket of one connection.
pub struct Socket {
    udp: UdpSocket,
    /// The address of the socket's ICE candidate.
    address: SocketAddr,
    public: Option<SocketAddr>,
}

impl Socket {
    /// Binds a port on all interfaces. With the `HOST:PORT` of a STUN server, it also learns its public address.
    /// With `ip`, it binds only that address, and offers it to the other end.
    pub async fn bind(ip: Option<Ipv4Addr>, stun_server: Option<&str>) -> Result<Self> {
        let udp = UdpSocket::bind((ip.unwrap_or(Ipv4Addr::UNSPECIFIED), 0)).await?;
        let mut public = None;
        if let Some(server) = stun_server {
            public = tokio::time::timeout(STUN_TIMEOUT, stun::public_address(&udp, server)).await.ok().flatten();
            if public.is_none() {
                tracing::warn!(server, "the STUN server did not return an address");
            }
        }
        Ok(Self { address: (ip.unwrap_or(LOCAL_IP), udp.local_addr()?.port()).into(), udp, public })
    }

    /// Returns the address that the STUN server has reported.
    pub fn public_address(&self) -> Option<SocketAddr> {
        self.public
    }

    /// Uses a socket that is bound to a specific address, and offers that address to the other end.
    pub fn advertised(udp: UdpSocket) -> Result<Self> {
        Ok(Self { address: udp.local_addr()?, udp, public: None })
    }
}

/// One end of a WebRTC connection.
pub struct Peer {
    pub(crate) rtc: Rtc,
    socket: Socket,
    forwarded: Option<ForwardedPort>,
    guard: Option<Guard>,
    /// The number of bytes that the other end may still send, if there is a limit.
    receive_allowance: Option<usize>,
    /// Discards large packets of the data channels. SCTP retransmits them, so this slows the sender down.
    pub(crate) is_congested: bool,
}

/// The end that starts a connection, until it has the answer.
pub struct Offer {
    peer: Peer,
    pending: SdpPendingOffer,
}

impl Offer {
    /// Creates an offer with one data channel, and returns it with its session description.
    pub fn new(socket: Socket, label: &str) -> Result<(Self, String)> {
        let mut peer = Peer::new(crypto::generate_certificate()?, socket, None)?;
        let mut changes = peer.rtc.sdp_api();
        changes.add_channel(label.into());
        let (offer, pending) = changes.apply().ok_or("cannot create a session description")?;
        Ok((Self { peer, pending }, without_own_candidate(&offer.to_sdp_string())))
    }

    /// Limits the other end's addresses to the internet and the `allowed` networks.
    pub fn guarded(mut self, allowed: Vec<Network>) -> Self {
        self.peer = self.peer.guarded(allowed);
        self
    }

    /// Applies the answer. The other end must then present the certificate whose fingerprint is in it.
    pub fn accept(self, answer: &str) -> Result<Peer> {
        let Self { mut peer, pending } = self;
        let answer = SdpAnswer::from_sdp_string(answer).map_err(|_| "the answer is not a valid session description")?;
        peer.rtc.sdp_api().accept_answer(pending, answer)?;
        peer.start_checks()?;
        Ok(peer)
    }
}

/// The result of [`Peer::poll`].
pub(crate) enum Step {
    Event(Box<Event>),
    /// Nothing happens before this time, unless there is input.
    Idle(Instant),
}

impl Peer {
    fn new(certificate: Certificate, socket: Socket, forwarded: Option<ForwardedPort>) -> Result<Self> {
        let Socket { address, public, .. } = socket;
        let mut candidates = vec![Candidate::host(address, Protocol::Udp)?];
        candidates.extend(forwarded.as_ref().map(|port| Candidate::host(port.address, Protocol::Udp)).transpose()?);
        candidates.extend(public.and_then(|public| Candidate::server_reflexive(public, address, Protocol::Udp).ok()));
        let mut config = Rtc::builder().set_crypto_provider(crypto::provider()).set_dtls_cert(certificate);
        config.set_max_stun_retransmits(MAX_UNANSWERED_CHECKS);
        let mut rtc = config.build(Instant::now());
        for candidate in candidates {
            rtc.add_local_candidate(candidate);
        }
        Ok(Self { rtc, socket, forwarded, guard: None, receive_allowance: None, is_congested: false })
    }

    /// Accepts an offer, and returns the answer with all candidates.
    pub fn answer(
        offer: &str,
        certificate: Certificate,
        socket: Socket,
        forwarded: Option<ForwardedPort>,
    ) -> Result<(Self, String)> {
        // The parser's error quotes the offer, which must not reach a log.
        let offer = SdpOffer::from_sdp_string(offer).map_err(|_| "the offer is not a valid session description")?;
        if offer.to_sdp_string().lines().any(|line| line.starts_with("m=") && !line.starts_with("m=application ")) {
            return Err("the offer must have only a data channel".into());
        }
        let mut peer = Self::new(certificate, socket, forwarded)?;
        let answer = peer.rtc.sdp_api().accept_offer(offer)?.to_sdp_string();
        peer.start_checks()?;
        Ok((peer, without_own_candidate(&answer)))
    }

    /// ICE schedules no check until it has been told the time.
    fn start_checks(&mut self) -> Result<()> {
        self.handle(None)
    }

    /// Limits the other end's addresses to the internet and the `allowed` networks.
    pub fn guarded(mut self, allowed: Vec<Network>) -> Self {
        self.guard = Some(Guard { allowed, verdicts: BTreeMap::new() });
        self
    }

    /// Ends the connection when the other end's packets exceed `max_bytes` in total.
    pub fn with_receive_limit(mut self, max_bytes: usize) -> Self {
        self.receive_allowance = Some(max_bytes);
        self
    }

    /// Sends the pending packets, and returns the next event.
    pub(crate) async fn poll(&mut self) -> Result<Step> {
        loop {
            match self.rtc.poll_output()? {
                Output::Timeout(deadline) => return Ok(Step::Idle(deadline)),
                Output::Transmit(packet) => self.transmit(packet).await,
                Output::Event(event) => return Ok(Step::Event(Box::new(event))),
            }
        }
    }

    /// Waits for a packet or until `deadline`. The caller passes the result to [`Self::handle`]. It is cancel safe.
    pub(crate) async fn wait(&mut self, deadline: Instant) -> Result<Option<Packet>> {
        let mut buffer = [0; MAX_DATAGRAM_BYTES];
        Ok(tokio::select! {
            () = tokio::time::sleep_until(deadline.into()) => None,
            received = self.socket.udp.recv_from(&mut buffer) => {
                let (length, source) = received?;
                Some(Packet { source, destination: self.socket.address, contents: buffer[..length].to_vec() })
            }
            packet = receive_forwarded(&mut self.forwarded) => Some(packet),
        })
    }

    /// Handles a packet, or else the passing of time.
    pub(crate) fn handle(&mut self, packet: Option<Packet>) -> Result<()> {
        let Some(Packet { source, destination, contents }) = packet else {
            return Ok(self.rtc.handle_input(Input::Timeout(Instant::now()))?);
        };
        // Acknowledgements must still arrive, because the slow reader may be waiting for its own writes.
        if self.is_congested && contents.len() > MAX_CONTROL_DATAGRAM_BYTES && contents[0] == APPLICATION_DATA {
            return Ok(());
        }
        if let Ok(packet) = Receive::new(Protocol::Udp, source, destination, &contents) {
            let input = Input::Receive(Instant::now(), packet);
            if self.rtc.accepts(&input) {
                if let Some(allowance) = &mut self.receive_allowance {
                    *allowance = allowance.checked_sub(contents.len()).ok_or("the other end has sent too much data")?;
                }
                self.rtc.handle_input(input)?;
            }
        }
        Ok(())
    }

    /// Tells the other end that the connection has closed.
    pub(crate) async fn close(&mut self) -> Result<()> {
        self.rtc.close()?;
        while let Step::Event(_) = self.poll().await? {}
        Ok(())
    }

    /// Returns an address of the other end that the guard has refused.
    pub(crate) fn refused_address(&self) -> Option<IpAddr> {
        self.guard.as_ref()?.verdicts.iter().find(|(_, is_allowed)| !**is_allowed).map(|(address, _)| *address)
    }

    /// Errors are ignored, because most candidates are unreachable and the protocols above UDP retransmit.
    async fn transmit(&mut self, packet: Transmit) {
        if self.guard.as_mut().is_some_and(|guard| !guard.allows(packet.destination.ip())) {
            return;
        }
        if packet.source == self.socket.address {
            let _ = self.socket.udp.send_to(&packet.contents, packet.destination).await;
        } else if let Some(port) = &self.forwarded {
            let _ = port.sender.try_send((packet.destination, packet.contents.into()));
        }
    }
}

/// A datagram that has arrived.
pub(crate) struct Packet {
    source: SocketAddr,
    destination: SocketAddr,
    contents: Vec<u8>,
}

/// The address guard, with a cache, because each check consults the routing table.
struct Guard {
    allowed: Vec<Network>,
    verdicts: BTreeMap<IpAddr, bool>,
}

impl Guard {
    fn allows(&mut self, address: IpAddr) -> bool {
        (self.verdicts.len() < MAX_GUARDED_ADDRESSES || self.verdicts.contains_key(&address))
            && *self.verdicts.entry(address).or_insert_with(|| address_guard::is_allowed(address, &self.allowed))
    }
}

fn without_own_candidate(description: &str) -> String {
    let own_candidate = format!(" {LOCAL_IP} ");
    description.split_inclusive('\n').filter(|line| !line.contains(&own_candidate)).collect()
}

/// Returns the port's next datagram. Never returns if there is no open port.
async fn receive_forwarded(port: &mut Option<ForwardedPort>) -> Packet {
    if let Some(port) = port
        && let Some((source, contents)) = port.receiver.recv().await
    {
        return Packet { source, destination: port.address, contents };
    }
    std::future::pending().await
}
