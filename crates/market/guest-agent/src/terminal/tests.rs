//! Runs real shells for a WebRTC peer on loopback.

use super::pty::Login;
use super::sessions::{Admission, MAX_SESSIONS, Sessions, Transports};
use super::shell::{self, ACK, Channel, DATA, ERROR, EXIT, RESIZE, WINDOW};
use super::webrtc::{ForwardedPort, Peer};
use super::{crypto, relay, stun};
use atproto::{Curve, Secret, SigningKey};
use ingress_relay::{ClientOptions, Server, ServerOptions, Visitor};
use market_protocol::terminal::{Offer, RELAY_NSID, RelayCipher, Sender};
use std::net::Ipv4Addr;
use std::time::{Duration, Instant};
use str0m::change::SdpAnswer;
use str0m::media::{Direction, MediaKind};
use str0m::net::Protocol;
use str0m::{Candidate, Rtc};
use tokio::net::UdpSocket;
use tokio::sync::{mpsc, oneshot};

const WAIT_TIMEOUT: Duration = Duration::from_secs(120);
const START: [u8; 5] = [RESIZE, 0, 80, 0, 24];

async fn within<T>(work: impl Future<Output = T>) -> T {
    tokio::time::timeout(WAIT_TIMEOUT, work).await.expect("timed out")
}

async fn loopback_socket() -> UdpSocket {
    UdpSocket::bind("127.0.0.1:0").await.unwrap()
}

fn new_rtc() -> Rtc {
    Rtc::builder().set_crypto_provider(crypto::provider()).build(Instant::now())
}

fn login(home: &tempfile::TempDir) -> Login {
    Login { shell: "/bin/sh".into(), home: home.path().into() }
}

/// The browser's end of a shell.
struct Client(Channel);

impl Client {
    /// Starts a shell without a transport.
    fn direct(login: Login, first: &'static [u8]) -> Self {
        let (client, server) = Channel::pair();
        tokio::spawn(async move { shell::serve(&login, first, server).await });
        Self(client)
    }

    /// Starts a shell over WebRTC. With a forwarded port, the offer hides its address behind mDNS, as a browser does.
    async fn webrtc(login: Login, forwarded: Option<ForwardedPort>) -> Self {
        let (mut rtc, socket) = (new_rtc(), loopback_socket().await);
        let address = socket.local_addr().unwrap();
        rtc.add_local_candidate(Candidate::host(address, Protocol::Udp).unwrap());
        let mut changes = rtc.sdp_api();
        changes.add_channel("terminal".into());
        let (offer, pending) = changes.apply().unwrap();
        let is_candidate = |line: &str| line.starts_with("a=candidate");
        let mut offer = offer.to_sdp_string();
        if forwarded.is_some() {
            offer = offer.replace(" 127.0.0.1 ", " 0f9d1c3e-5b7a-4c2d-9e8f-1a2b3c4d5e6f.local ");
            assert!(offer.lines().any(|line| is_candidate(line) && line.contains(".local")));
        }

        let expected_candidates = usize::from(forwarded.is_some());
        let certificate = crypto::generate_certificate().unwrap();
        let (guest, answer) =
            Peer::answer(&offer, certificate, loopback_socket().await, None, forwarded).await.unwrap();
        assert_eq!(answer.lines().filter(|line| is_candidate(line)).count(), expected_candidates);
        let mut transports = Transports::default();
        transports.add("failed", |_| async { Err("unreachable".into()) });
        transports.add("webrtc", |channel| guest.run(channel));
        tokio::spawn(async move { transports.serve(&login).await });

        rtc.sdp_api().accept_answer(pending, SdpAnswer::from_sdp_string(&answer).unwrap()).unwrap();
        let (client, transport) = Channel::pair();
        tokio::spawn(Peer { rtc, socket, address, forwarded: None }.run(transport));
        client.sender.send(START.into()).await.unwrap();
        Self(client)
    }

    async fn send(&self, message: &[u8]) {
        self.0.sender.send(message.into()).await.unwrap();
    }

    async fn type_line(&self, line: &str) {
        self.send(&[&[DATA], line.as_bytes(), b"\n"].concat()).await;
    }

    async fn receive(&mut self) -> Vec<u8> {
        within(self.0.receiver.recv()).await.expect("the connection has closed")
    }

    /// Reads and acknowledges output until it contains `marker`, or until the last message, which it also returns.
    async fn read(&mut self, marker: Option<&str>) -> (String, Vec<u8>) {
        let mut output = String::new();
        while !marker.is_some_and(|marker| output.contains(marker)) {
            match self.receive().await.as_slice() {
                [DATA, data @ ..] => {
                    output += &String::from_utf8_lossy(data);
                    self.send(&[ACK]).await;
                }
                [ACK] => {}
                last => {
                    assert_eq!(marker, None, "{output}{}", String::from_utf8_lossy(last));
                    return (output, last.into());
                }
            }
        }
        (output, Vec::new())
    }
}

#[tokio::test]
async fn the_guests_own_checks_connect_a_shell_that_resizes_and_reports_its_status() {
    let home = tempfile::tempdir().unwrap();
    let mut client = Client::webrtc(login(&home), None).await;
    client.type_line("stty size </dev/tty").await;
    client.read(Some("24 80")).await;
    client.send(&[RESIZE, 1, 4, 0, 50]).await;
    client.type_line("stty size").await;
    client.read(Some("50 260")).await;
    // The output is several windows long, and the shell exits right after it.
    client.type_line("head -c 300000 /dev/zero | tr '\\0' '\\100'; exit 7").await;
    let (output, last) = client.read(None).await;
    assert_eq!((output.matches('@').count(), last), (300_000, vec![EXIT, 7]));
}

#[tokio::test]
async fn a_peer_that_hides_its_address_connects_through_a_forwarded_port() {
    let socket = loopback_socket().await;
    let address = socket.local_addr().unwrap();
    let ((sender, mut outgoing), (incoming, receiver)) = (mpsc::channel(64), mpsc::channel(64));
    let port = ForwardedPort { address, sender, receiver };
    tokio::spawn(async move {
        let mut buffer = [0; 1500];
        loop {
            tokio::select! {
                Ok((length, peer)) = socket.recv_from(&mut buffer) => drop(incoming.try_send((peer, buffer[..length].to_vec()))),
                Some((peer, packet)) = outgoing.recv() => drop(socket.send_to(&packet, peer).await),
            }
        }
    });
    let home = tempfile::tempdir().unwrap();
    let mut client = Client::webrtc(login(&home), Some(port)).await;
    client.type_line("kill -KILL $$").await;
    assert_eq!(client.read(None).await.1, [EXIT, 137]);
}

#[tokio::test]
async fn only_a_visitor_with_the_secret_opens_a_shell_through_the_relay() {
    let server = Server::start(ServerOptions::new((Ipv4Addr::LOCALHOST, 0).into())).await.unwrap();
    let (key, secret, home) = (SigningKey::generate(Curve::K256), Secret::new("secret"), tempfile::tempdir().unwrap());
    let (public_key, login) = (key.public_key(), login(&home));
    let options = ClientOptions::new(server.url().clone(), key, (Ipv4Addr::LOCALHOST, 0).into());
    let mut transports = Transports::default();
    transports.add("relay", |channel| relay::run(options, secret.clone(), channel));
    tokio::spawn(async move { transports.serve(&login).await });
    let connect = async || loop {
        match Visitor::connect(server.url(), &public_key, RELAY_NSID).await.unwrap() {
            Some(visitor) => break visitor,
            None => tokio::time::sleep(Duration::from_millis(20)).await,
        }
    };

    for first in [START.into(), RelayCipher::new(&Secret::new("guess"), Sender::Requester).encrypt(START.into())] {
        let mut stranger = within(connect()).await;
        stranger.send(first).await.unwrap();
        assert_eq!(within(stranger.receive()).await, None);
    }
    let mut owner = within(connect()).await;
    let [mut outgoing, mut incoming] = [Sender::Requester, Sender::Guest].map(|side| RelayCipher::new(&secret, side));
    for message in [START.into(), [&[DATA], &b"exit 5\n"[..]].concat()] {
        owner.send(outgoing.encrypt(message)).await.unwrap();
    }
    loop {
        match incoming.decrypt(within(owner.receive()).await.unwrap()).unwrap().as_slice() {
            [DATA, ..] => owner.send(outgoing.encrypt(vec![ACK])).await.unwrap(),
            [ACK] => {}
            last => break assert_eq!(last, [EXIT, 5]),
        }
    }
}

#[tokio::test]
async fn a_stun_server_adds_the_public_address_to_the_answer() {
    let server = loopback_socket().await;
    let server_address = server.local_addr().unwrap().to_string();
    tokio::spawn(async move {
        let mut request = [0; 20];
        while let Ok((_, client)) = server.recv_from(&mut request).await {
            // XOR-MAPPED-ADDRESS of 198.51.100.7:40000.
            let attribute = [0, 0x20, 0, 8, 0, 1, 0xbd, 0x52, 0xe7, 0x21, 0xc0, 0x45];
            server.send_to(&[&[1, 1, 0, 12], &request[4..], &attribute].concat(), client).await.unwrap();
        }
    });
    let mut rtc = new_rtc();
    let mut changes = rtc.sdp_api();
    changes.add_channel("terminal".into());
    let (offer, certificate) = (changes.apply().unwrap().0.to_sdp_string(), crypto::generate_certificate().unwrap());
    let socket = loopback_socket().await;
    let public = within(stun::public_address(&socket, &server_address)).await;
    let (_, answer) = Peer::answer(&offer, certificate, socket, public, None).await.unwrap();
    let candidates: Vec<_> = answer.lines().filter(|line| line.starts_with("a=candidate")).collect();
    assert!(matches!(candidates[..], [only] if only.contains("198.51.100.7 40000 typ srflx")), "{answer}");
}

#[tokio::test]
async fn output_stops_at_the_window_and_a_disconnect_hangs_up_the_shell() {
    let home = tempfile::tempdir().unwrap();
    let mut client = Client::direct(login(&home), &START);
    client.type_line("exec sh -c 'trap \"touch hangup; exit\" HUP; while :; do echo y; done'").await;
    client.read(Some("y\r\ny\r\n")).await;
    let mut received = 0;
    while received < WINDOW {
        received += usize::from(client.receive().await[0] == DATA);
    }
    // The shell still accepts input. Further output would arrive before the acknowledgement.
    client.send(&[DATA, b' ']).await;
    assert_eq!(client.receive().await, [ACK]);
    drop(client);
    within(async {
        while !home.path().join("hangup").exists() {
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
    })
    .await;
}

#[tokio::test]
async fn invalid_messages_and_offers_are_refused_with_their_cause() {
    let home = tempfile::tempdir().unwrap();
    let error = async |mut client: Client| {
        let (_, last) = client.read(None).await;
        assert_eq!(last[0], ERROR);
        String::from_utf8(last[1..].into()).unwrap()
    };
    assert!(error(Client::direct(login(&home), &[DATA, b'a'])).await.contains("first message"));
    for message in [&[][..], &[9], &[RESIZE, 1], &[DATA], &[DATA; 4098]] {
        let client = Client::direct(login(&home), &START);
        client.send(message).await;
        assert!(error(client).await.contains("invalid message"));
    }

    let mut rtc = new_rtc();
    let mut changes = rtc.sdp_api();
    changes.add_media(MediaKind::Audio, Direction::SendRecv, None, None, None);
    let audio = changes.apply().unwrap().0.to_sdp_string();
    for (offer, cause) in [("v=1", "not a valid session description"), (&audio, "only a data channel")] {
        let certificate = crypto::generate_certificate().unwrap();
        let result = Peer::answer(offer, certificate, loopback_socket().await, None, None).await;
        assert!(result.err().unwrap().to_string().contains(cause));
    }
}

#[tokio::test]
async fn an_offer_opens_one_session_and_the_number_of_sessions_is_limited() {
    let offer = |id: usize, close| Offer { reply_to: id.to_string(), close, ..Offer::default() };
    let mut sessions = Sessions::default();
    let mut ended = Vec::new();
    for id in 0..MAX_SESSIONS {
        assert_eq!(sessions.admit(&offer(id, false)), Admission::Open);
        let (running, receiver) = oneshot::channel::<()>();
        sessions.spawn(id.to_string(), async move {
            let _running = running;
            std::future::pending().await
        });
        ended.push(receiver);
    }
    assert!(
        matches!(sessions.admit(&offer(100, false)), Admission::Refuse(reason) if reason.contains("already has 8"))
    );
    assert_eq!(sessions.admit(&offer(0, true)), Admission::Closed);
    within(ended.remove(0)).await.unwrap_err();
    // There is room again, but not for an offer that was served, refused or closed in advance.
    assert_eq!(sessions.admit(&offer(101, true)), Admission::Closed);
    for id in [0, 1, 100, 101] {
        assert_eq!(sessions.admit(&offer(id, false)), Admission::Replay);
    }
    assert_eq!(sessions.admit(&offer(102, false)), Admission::Open);
}

#[test]
fn the_login_comes_from_roots_entry() {
    let login = |shell: &str, home: &str| Login { shell: shell.into(), home: home.into() };
    let passwd = "rooted:x:1:1::/a:/b\nroot:x:0:0:root:/root:/bin/bash\n";
    assert_eq!(Login::from_passwd(passwd), login("/bin/bash", "/root"));
    assert_eq!(Login::from_passwd("root:x:0:0:::"), login("/bin/sh", "/"));
}
