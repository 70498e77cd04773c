//! Answers a WebRTC offer, and carries the messages of its data channel.
//!
//! A guest is behind NAT and accepts no inbound packets, so ICE can succeed in two ways. The guest's own checks reach
//! a browser with a public address, or with STUN one behind most NATs. Or the browser's checks arrive at a UDP port
//! that the bidder forwards.

use super::crypto;
use super::shell::Channel;
use runtime::BoxError;
use std::net::{Ipv4Addr, SocketAddr};
use std::time::Instant;
use str0m::change::SdpOffer;
use str0m::channel::ChannelId;
use str0m::config::DtlsCert;
use str0m::net::{Protocol, Receive, Transmit};
use str0m::{Candidate, Event, IceConnectionState, Input, Output, Rtc};
use tokio::net::UdpSocket;
use tokio::sync::mpsc;

/// Stands for the guest's own address in ICE (the dummy address of RFC 7600). The real one is private to the VM's
/// network, so the answer omits it.
const LOCAL_IP: Ipv4Addr = Ipv4Addr::new(192, 0, 0, 8);
const MAX_DATAGRAM_BYTES: usize = 1500;

type Result<T> = std::result::Result<T, BoxError>;

/// A datagram with the address of its remote end.
pub(super) type Datagram = (SocketAddr, Vec<u8>);

/// A UDP port on the bidder's host.
pub(super) struct ForwardedPort {
    pub address: SocketAddr,
    pub sender: mpsc::Sender<Datagram>,
    pub receiver: mpsc::Receiver<Datagram>,
}

/// One end of a WebRTC connection.
pub(super) struct Peer {
    pub rtc: Rtc,
    pub socket: UdpSocket,
    /// The address of the ICE candidate for `socket`.
    pub address: SocketAddr,
    pub forwarded: Option<ForwardedPort>,
}

impl Peer {
    /// Accepts an offer, and returns the answer with all candidates. `public` is the address of `socket` from STUN.
    pub(super) async fn answer(
        offer: &str,
        certificate: DtlsCert,
        socket: UdpSocket,
        public: Option<SocketAddr>,
        forwarded: Option<ForwardedPort>,
    ) -> Result<(Self, String)> {
        // The parser's error quotes the offer, which must not reach a log.
        let offer = SdpOffer::from_sdp_string(offer).map_err(|_| "the offer is not a valid session description")?;
        if offer.to_sdp_string().lines().any(|line| line.starts_with("m=") && !line.starts_with("m=application ")) {
            return Err("the offer must have only a data channel".into());
        }
        let address = SocketAddr::from((LOCAL_IP, socket.local_addr()?.port()));
        let mut candidates = vec![Candidate::host(address, Protocol::Udp)?];
        candidates.extend(forwarded.as_ref().map(|port| Candidate::host(port.address, Protocol::Udp)).transpose()?);
        candidates.extend(public.and_then(|public| Candidate::server_reflexive(public, address, Protocol::Udp).ok()));
        let config = Rtc::builder().set_crypto_provider(crypto::provider()).set_dtls_cert(certificate);
        let mut rtc = config.build(Instant::now());
        for candidate in candidates {
            rtc.add_local_candidate(candidate);
        }
        let answer = rtc.sdp_api().accept_offer(offer)?.to_sdp_string();
        let own_candidate = format!(" {LOCAL_IP} ");
        let answer = answer.split_inclusive('\n').filter(|line| !line.contains(&own_candidate)).collect();
        Ok((Self { rtc, socket, address, forwarded }, answer))
    }

    /// Connects `channel` to the first data channel, until either of them closes.
    pub(super) async fn run(mut self, mut channel: Channel) -> Result<()> {
        let mut data_channel: Option<ChannelId> = None;
        let mut unsent: Option<Vec<u8>> = None;
        let mut buffer = [0; MAX_DATAGRAM_BYTES];
        loop {
            let deadline = match self.rtc.poll_output()? {
                Output::Timeout(deadline) => deadline,
                Output::Transmit(packet) => {
                    self.transmit(packet).await;
                    continue;
                }
                Output::Event(event) => {
                    match event {
                        Event::ChannelOpen(id, _) => data_channel = data_channel.or(Some(id)),
                        Event::ChannelData(message) if Some(message.id) == data_channel => {
                            channel.sender.try_send(message.data).map_err(|_| "the peer exceeded its window")?;
                            // One packet can hold more messages than the channel.
                            tokio::task::yield_now().await;
                        }
                        Event::ChannelClose(_) | Event::Closed => return Ok(()),
                        // Until the connection is up, a check from the browser can still create a candidate pair.
                        Event::IceConnectionStateChange(IceConnectionState::Disconnected) if data_channel.is_some() => {
                            return Ok(());
                        }
                        _ => {}
                    }
                    continue;
                }
            };
            if let Some(message) = &unsent
                && let Some(mut writer) = data_channel.and_then(|id| self.rtc.channel(id))
                && writer.write(true, message)?
            {
                unsent = None;
                continue;
            }
            tokio::select! {
                () = tokio::time::sleep_until(deadline.into()) => self.rtc.handle_input(Input::Timeout(Instant::now()))?,
                received = self.socket.recv_from(&mut buffer) => {
                    let (length, source) = received?;
                    self.receive(source, self.address, &buffer[..length])?;
                }
                (destination, (source, packet)) = receive_forwarded(&mut self.forwarded) => {
                    self.receive(source, destination, &packet)?;
                }
                message = channel.receiver.recv(), if unsent.is_none() => match message {
                    Some(message) => unsent = Some(message),
                    None => break,
                },
            }
        }
        self.rtc.close()?;
        while let Output::Transmit(packet) = self.rtc.poll_output()? {
            self.transmit(packet).await;
        }
        Ok(())
    }

    fn receive(&mut self, source: SocketAddr, destination: SocketAddr, packet: &[u8]) -> Result<()> {
        if let Ok(packet) = Receive::new(Protocol::Udp, source, destination, packet) {
            let input = Input::Receive(Instant::now(), packet);
            if self.rtc.accepts(&input) {
                self.rtc.handle_input(input)?;
            }
        }
        Ok(())
    }

    /// Errors are ignored, because most candidates are unreachable and the protocols above UDP retransmit.
    async fn transmit(&mut self, packet: Transmit) {
        if packet.source == self.address {
            let _ = self.socket.send_to(&packet.contents, packet.destination).await;
        } else if let Some(port) = &self.forwarded {
            let _ = port.sender.try_send((packet.destination, packet.contents.into()));
        }
    }
}

/// Returns the port's address and its next datagram. Never returns if there is no open port.
async fn receive_forwarded(port: &mut Option<ForwardedPort>) -> (SocketAddr, Datagram) {
    if let Some(port) = port
        && let Some(datagram) = port.receiver.recv().await
    {
        return (port.address, datagram);
    }
    std::future::pending().await
}
