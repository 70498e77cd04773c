//! A mock of a service outside the clusters, on the host's loopback interface.

use anyhow::Result;
use e2e::WAIT_TIMEOUT;
use parking_lot::Mutex;
use std::io::{BufRead as _, BufReader, Write as _};
use std::net::{Ipv4Addr, TcpListener, TcpStream};
use std::sync::Arc;

/// Stops listening when it is dropped.
pub(super) struct OutsideService {
    pub(super) port: u16,
    /// The head of each request.
    requests: Arc<Mutex<Vec<String>>>,
}

impl OutsideService {
    pub(super) fn start() -> Result<Self> {
        let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0))?;
        let service = Self { port: listener.local_addr()?.port(), requests: Arc::default() };
        let requests = Arc::downgrade(&service.requests);
        std::thread::spawn(move || {
            for mut stream in listener.incoming().flatten() {
                let Some(requests) = requests.upgrade() else { return };
                // A node can be released at any time, so neither the read nor the write must succeed.
                let _ = stream.set_read_timeout(Some(WAIT_TIMEOUT));
                let lines = BufReader::new(&stream).lines().map_while(Result::ok);
                let head: Vec<String> = lines.take_while(|line| !line.is_empty()).collect();
                requests.lock().push(head.join("\n"));
                let _ = stream.write_all(b"HTTP/1.0 200 OK\r\n\r\n");
            }
        });
        Ok(service)
    }

    /// The address and the port at which a Pod reaches the service.
    pub(super) fn destination(&self) -> String {
        format!("10.0.2.2:{}", self.port)
    }

    /// A shell command that requests a path.
    pub(super) fn call(&self, path: &str) -> String {
        format!("wget -qO- http://{}{path}", self.destination())
    }

    /// The number of requests that contain `text`. Those of a simulated node contain its logical cluster.
    pub(super) fn count(&self, text: &str) -> usize {
        self.requests.lock().iter().filter(|request| request.contains(text)).count()
    }
}

impl Drop for OutsideService {
    fn drop(&mut self) {
        self.requests = Arc::default();
        // This ends the thread's wait for a connection.
        let _ = TcpStream::connect((Ipv4Addr::LOCALHOST, self.port));
    }
}
