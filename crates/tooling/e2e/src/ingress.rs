//! A client for the Ingresses and LoadBalancer Services of a test server. It connects only to the loopback address.

use crate::{Kubectl, TestEnv, WAIT_TIMEOUT, until};
use anyhow::{Context, Result, ensure};
use api::access::SECRET_HEADER;
use serde_json::Value;
use std::io::{Read, Write};
use std::net::{Ipv4Addr, TcpStream};

/// The `serve` flag that enables Ingresses on a free port.
pub const LISTEN_FLAG: &str = "--ingress-listen=127.0.0.1:0";

/// Returns a `serve` flag with a LoadBalancer range of one port, which is reserved for this process.
pub fn single_port_flag() -> Result<String> {
    Ok(format!("--load-balancer-ports={}", free_port()?))
}

/// Returns a free loopback port, which is reserved for this process.
pub fn free_port() -> Result<u16> {
    Ok(test_support::reserve_ports(1))
}

/// Waits until one of the operator's clusters is asleep and has no nodes.
pub fn wait_until_asleep(env: &TestEnv, cluster: &str) -> Result<()> {
    let is_asleep = |status: &Value| status["sleep"]["phase"] == "Asleep" && status["nodes"] == 0;
    env.root_kubectl().until(&format!("cluster/{cluster}"), |cluster| is_asleep(&cluster["status"]))
}

/// The public address of an application.
#[derive(Clone, Debug)]
pub struct Site {
    /// The value of the `Host` header.
    pub host: String,
    /// The port on 127.0.0.1.
    pub port: u16,
}

impl Site {
    /// Reads the ingress address from the status of a Cluster object.
    pub fn of_cluster(cluster: &Value) -> Result<Self> {
        let url: http::Uri = cluster["status"]["ingressUrl"].as_str().context("no ingress URL")?.parse()?;
        Ok(Self { host: url.host().context("no host")?.to_owned(), port: url.port_u16().context("no port")? })
    }

    /// Waits until a LoadBalancer Service has an address, and returns that of its first port.
    pub fn of_service(kubectl: &Kubectl, name: &str) -> Result<Self> {
        let resource = format!("service/{name}");
        kubectl.until(&resource, |service| service["status"]["loadBalancer"]["ingress"].is_array())?;
        let address = &kubectl.get(&resource)?["status"]["loadBalancer"]["ingress"][0];
        let port = address["ports"][0]["port"].as_u64().context("no port")?.try_into()?;
        Ok(Self { host: address["hostname"].as_str().context("no host")?.to_owned(), port })
    }

    /// Sends a GET request, and returns the connection without reading from it.
    pub fn send(&self, path: &str) -> Result<TcpStream> {
        self.send_text(&format!("GET {path} HTTP/1.0\r\nHost: {}\r\n\r\n", self.host))
    }

    fn send_text(&self, request: &str) -> Result<TcpStream> {
        let mut socket = TcpStream::connect((Ipv4Addr::LOCALHOST, self.port))?;
        socket.set_read_timeout(Some(2 * WAIT_TIMEOUT))?;
        socket.write_all(request.as_bytes())?;
        Ok(socket)
    }

    /// Sends a GET request, and requires a status code and a text in the body.
    pub fn expect(&self, path: &str, status: u16, text: &str) -> Result<()> {
        self.expect_response(self.send(path)?, path, status, text)
    }

    /// Requests `/` of a private cluster with a header secret or a visit token, and requires a text in the body.
    pub fn expect_with_secret(&self, secret: &str, text: &str) -> Result<()> {
        let request = format!("GET / HTTP/1.0\r\nHost: {}\r\n{SECRET_HEADER}: {secret}\r\n\r\n", self.host);
        self.expect_response(self.send_text(&request)?, "/", 200, text)
    }

    /// Sends a PUT request, and requires the status 200.
    pub fn put(&self, path: &str, body: &str) -> Result<()> {
        let head = format!("PUT {path} HTTP/1.0\r\nHost: {}\r\nContent-Length: {}", self.host, body.len());
        self.expect_response(self.send_text(&format!("{head}\r\n\r\n{body}"))?, path, 200, "")
    }

    fn expect_response(&self, mut socket: TcpStream, path: &str, status: u16, text: &str) -> Result<()> {
        let mut response = String::new();
        socket.read_to_string(&mut response)?;
        let (head, body) = response.split_once("\r\n\r\n").unwrap_or_default();
        let matches = head.split(' ').nth(1) == Some(&status.to_string()) && body.contains(text);
        ensure!(matches, "expected {status} with {text:?} from {}{path}, got {response:?}", self.host);
        Ok(())
    }

    /// Repeats [`Self::expect`] until it succeeds.
    pub fn wait_for(&self, path: &str, status: u16, text: &str) -> Result<()> {
        let attempt = || self.expect(path, status, text);
        // After a timeout, a last attempt provides the error message.
        until(text, WAIT_TIMEOUT, || Ok(attempt().is_ok())).or_else(|_| attempt())
    }
}
