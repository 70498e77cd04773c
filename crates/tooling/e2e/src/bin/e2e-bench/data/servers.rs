//! The servers that the benchmark runs on the host's loopback interface, in threads that end with the process.

use anyhow::Result;
use parking_lot::Mutex;
use std::io::{self, BufRead, BufReader, Read, Write};
use std::net::{Ipv4Addr, Shutdown, SocketAddr, TcpListener, TcpStream};
use std::sync::{Arc, mpsc};
use std::thread;
use std::time::{Duration, Instant};

/// The size of the response of the download server.
pub(super) const DOWNLOAD_BYTES: u64 = 32 << 20;
const CHUNK_BYTES: usize = 64 << 10;
/// Limits the memory of one direction of a delayed connection.
const MAX_DELAYED_CHUNKS: usize = 16_384;

/// Starts an HTTP server that stands for the world outside the cluster, and returns its port.
pub(super) fn start_download_server() -> Result<u16> {
    let respond = |mut client: TcpStream| {
        let _request_lines =
            BufReader::new(&client).lines().map_while(Result::ok).take_while(|line| !line.is_empty()).count();
        write!(client, "HTTP/1.0 200 OK\r\nContent-Length: {DOWNLOAD_BYTES}\r\n\r\n")?;
        (0..DOWNLOAD_BYTES).step_by(CHUNK_BYTES).try_for_each(|_| client.write_all(&[0; CHUNK_BYTES]))
    };
    Ok(listen(respond)?.port())
}

/// A TCP proxy in front of the link relay, which delays all data. Unlike `netem`, it needs no kernel module.
pub(super) struct DelayProxy {
    pub address: SocketAddr,
    delay: Arc<Mutex<Duration>>,
}

impl DelayProxy {
    pub(super) fn start(relay: SocketAddr) -> Result<Self> {
        let delay = Arc::new(Mutex::new(Duration::ZERO));
        let shared_delay = delay.clone();
        let address = listen(move |client| {
            let relay = TcpStream::connect(relay)?;
            start_delayed_copy(client.try_clone()?, relay.try_clone()?, shared_delay.clone())?;
            start_delayed_copy(relay, client, shared_delay.clone())
        })?;
        Ok(Self { address, delay })
    }

    /// Sets the time that is added to a round trip between two peers of the relay, which passes the proxy four times.
    pub(super) fn set_round_trip_time(&self, time: Duration) {
        *self.delay.lock() = time / 4;
    }
}

fn start_delayed_copy(mut from: TcpStream, mut to: TcpStream, delay: Arc<Mutex<Duration>>) -> io::Result<()> {
    to.set_nodelay(true)?;
    let (sender, chunks) = mpsc::sync_channel::<(Instant, Vec<u8>)>(MAX_DELAYED_CHUNKS);
    thread::spawn(move || {
        let mut buffer = vec![0; CHUNK_BYTES];
        while let Ok(length @ 1..) = from.read(&mut buffer) {
            let due_at = Instant::now() + *delay.lock();
            if sender.send((due_at, buffer[..length].to_vec())).is_err() {
                break;
            }
        }
    });
    thread::spawn(move || {
        for (due_at, chunk) in chunks {
            thread::sleep(due_at.saturating_duration_since(Instant::now()));
            to.write_all(&chunk)?;
        }
        to.shutdown(Shutdown::Write)
    });
    Ok(())
}

/// Handles the connections to a free port, one after another.
fn listen(handle: impl Fn(TcpStream) -> io::Result<()> + Send + 'static) -> Result<SocketAddr> {
    let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0))?;
    let address = listener.local_addr()?;
    // The client reports a connection that has failed.
    thread::spawn(move || listener.incoming().flatten().for_each(|client| drop(handle(client))));
    Ok(address)
}
