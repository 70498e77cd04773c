//! Runs real shells for a WebRTC peer on loopback.

use super::pty::Login;
use super::relay;
use super::shell::{self, ACK, Channel, DATA, ERROR, EXIT, RESIZE, WINDOW};
use super::transports::Transports;
use atproto::{Curve, Secret, SigningKey};
use data_channels::{ForwardedPort, Offer, Peer, Socket};
use ingress_relay::{ClientOptions, Server, ServerOptions, Visitor};
use market_protocol::terminal::{RELAY_NSID, RelayCipher, Sender};
use std::net::Ipv4Addr;
use std::time::Duration;
use test_support::WAIT_TIMEOUT;
use tokio::net::UdpSocket;
use tokio::sync::mpsc;

const START: [u8; 5] = [RESIZE, 0, 80, 0, 24];

async fn within<T>(work: impl Future<Output = T>) -> T {
    tokio::time::timeout(WAIT_TIMEOUT, work).await.expect("timed out")
}

async fn loopback_socket() -> UdpSocket {
    UdpSocket::bind("127.0.0.1:0").await.unwrap()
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
        let (pending, mut offer) =
            Offer::new(Socket::advertised(loopback_socket().await).unwrap(), "terminal").unwrap();
        let is_candidate = |line: &str| line.starts_with("a=candidate");
        if forwarded.is_some() {
            offer = offer.replace(" 127.0.0.1 ", " 0f9d1c3e-5b7a-4c2d-9e8f-1a2b3c4d5e6f.local ");
            assert!(offer.lines().any(|line| is_candidate(line) && line.contains(".local")));
        }

        let expected_candidates = usize::from(forwarded.is_some());
        let certificate = data_channels::generate_certificate().unwrap();
        let (guest, answer) =
            Peer::answer(&offer, certificate, Socket::bind(None, None).await.unwrap(), forwarded).unwrap();
        assert_eq!(answer.lines().filter(|line| is_candidate(line)).count(), expected_candidates);
        let mut transports = Transports::default();
        transports.add("failed", |_| async { Err("unreachable".into()) });
        transports.add("webrtc", |channel| guest.carry_messages(channel.sender, channel.receiver));
        tokio::spawn(async move { transports.serve(&login).await });

        let (client, transport) = Channel::pair();
        tokio::spawn(pending.accept(&answer).unwrap().carry_messages(transport.sender, transport.receiver));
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
    let port = ForwardedPort::new(address, sender, receiver);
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
async fn invalid_messages_are_refused_with_their_cause() {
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
}

#[test]
fn the_login_comes_from_roots_entry() {
    let login = |shell: &str, home: &str| Login { shell: shell.into(), home: home.into() };
    let passwd = "rooted:x:1:1::/a:/b\nroot:x:0:0:root:/root:/bin/bash\n";
    assert_eq!(Login::from_passwd(passwd), login("/bin/bash", "/root"));
    assert_eq!(Login::from_passwd("root:x:0:0:::"), login("/bin/sh", "/"));
}
