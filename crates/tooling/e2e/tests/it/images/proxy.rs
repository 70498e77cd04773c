//! An HTTP proxy in front of a test's registry, which can also simulate rate limiting.

use anyhow::Result;
use std::io::{self, BufRead, BufReader, Write};
use std::net::{Shutdown, TcpListener, TcpStream};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::thread;

/// The credentials of [`RegistryProxy::proxy_flag`], in base64.
const EXPECTED_AUTHORIZATION: &str = "Basic dTpwQA==";

/// Forwards plain HTTP requests and authenticated `CONNECT` tunnels to one registry.
pub(super) struct RegistryProxy {
    pub(super) address: String,
    /// While set, every request gets a 429 response.
    pub(super) is_throttling: AtomicBool,
    /// The number of `CONNECT` requests that were accepted.
    pub(super) tunnel_count: AtomicUsize,
    registry_address: String,
}

impl RegistryProxy {
    pub(super) fn start(registry_address: &str) -> Result<Arc<Self>> {
        let listener = TcpListener::bind("127.0.0.1:0")?;
        let (address, registry_address) =
            (listener.local_addr()?.to_string(), registry_address.replace("localhost", "127.0.0.1"));
        let proxy = Arc::new(Self { address, is_throttling: false.into(), tunnel_count: 0.into(), registry_address });
        let server = proxy.clone();
        thread::spawn(move || {
            for client in listener.incoming().map_while(Result::ok) {
                let server = server.clone();
                thread::spawn(move || server.serve(&client));
            }
        });
        Ok(proxy)
    }

    /// The `serve` flag for this proxy. The password is `p@`, which tests percent-decoding.
    pub(super) fn proxy_flag(&self) -> String {
        format!("--registry-proxy=http://u:p%40@{}", self.address)
    }

    fn serve(&self, mut client: &TcpStream) -> io::Result<()> {
        let (mut reader, mut request_head) = (BufReader::new(client), String::new());
        // Read up to the empty line that ends the headers.
        while reader.read_line(&mut request_head)? > "\r\n".len() {}
        if self.is_throttling.load(Ordering::SeqCst) {
            return client.write_all(b"HTTP/1.1 429 Too Many Requests\r\nretry-after: 1\r\ncontent-length: 0\r\n\r\n");
        }
        let mut registry = &TcpStream::connect(&self.registry_address)?;
        if !request_head.starts_with("CONNECT") {
            registry.write_all(request_head.as_bytes())?;
        } else if request_head.contains(EXPECTED_AUTHORIZATION) {
            self.tunnel_count.fetch_add(1, Ordering::SeqCst);
            client.write_all(b"HTTP/1.1 200 OK\r\n\r\n")?;
        } else {
            return client.write_all(b"HTTP/1.1 407 Proxy Authentication Required\r\n\r\n");
        }
        thread::scope(|scope| {
            scope.spawn(move || io::copy(&mut reader, &mut registry).and(registry.shutdown(Shutdown::Both)));
            io::copy(&mut registry, &mut client).and(client.shutdown(Shutdown::Both))
        })
    }
}
