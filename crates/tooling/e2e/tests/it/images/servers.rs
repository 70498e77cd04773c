//! A rate limiter and a proxy in front of a test's registry.

use anyhow::Result;
use std::io::{self, BufRead, BufReader, Write};
use std::net::{Shutdown, TcpListener, TcpStream};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::thread;

/// Forwards plain HTTP requests and authenticated `CONNECT` tunnels to one registry.
pub(super) struct Gateway {
    pub(super) address: String,
    /// While set, every request gets a 429 response.
    pub(super) throttled: AtomicBool,
    pub(super) tunnels: AtomicUsize,
    registry: String,
}

impl Gateway {
    pub(super) fn start(registry: &str) -> Result<Arc<Self>> {
        let listener = TcpListener::bind("127.0.0.1:0")?;
        let (address, registry) = (listener.local_addr()?.to_string(), registry.replace("localhost", "127.0.0.1"));
        let gateway = Arc::new(Self { address, throttled: false.into(), tunnels: 0.into(), registry });
        let server = gateway.clone();
        thread::spawn(move || {
            for client in listener.incoming().map_while(Result::ok) {
                let server = server.clone();
                thread::spawn(move || server.serve(&client));
            }
        });
        Ok(gateway)
    }

    pub(super) fn proxy_flag(&self) -> String {
        format!("--registry-proxy=http://u:p%40@{}", self.address)
    }

    fn serve(&self, mut client: &TcpStream) -> io::Result<()> {
        let (mut input, mut request) = (BufReader::new(client), String::new());
        while input.read_line(&mut request)? > "\r\n".len() {}
        if self.throttled.load(Ordering::SeqCst) {
            return client.write_all(b"HTTP/1.1 429 Too Many Requests\r\nretry-after: 1\r\ncontent-length: 0\r\n\r\n");
        }
        let mut registry = &TcpStream::connect(&self.registry)?;
        if !request.starts_with("CONNECT") {
            registry.write_all(request.as_bytes())?;
        } else if request.contains("Basic dTpwQA==") {
            self.tunnels.fetch_add(1, Ordering::SeqCst);
            client.write_all(b"HTTP/1.1 200 OK\r\n\r\n")?;
        } else {
            return client.write_all(b"HTTP/1.1 407 Proxy Authentication Required\r\n\r\n");
        }
        thread::scope(|scope| {
            scope.spawn(move || io::copy(&mut input, &mut registry).and(registry.shutdown(Shutdown::Both)));
            io::copy(&mut registry, &mut client).and(client.shutdown(Shutdown::Both))
        })
    }
}
