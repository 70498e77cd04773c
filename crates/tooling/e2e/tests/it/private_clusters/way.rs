//! A way into a cluster: one of its host names, at one replica. A visitor is a text with one header on each line.

use super::PAGE;
use anyhow::{Context, Result, ensure};
use api::access::{LINK_PATH, SECRET_HEADER};
use atproto::Url;
use e2e::gateway::{Credential, GatewayEnv};
use e2e::ingress::Site;
use e2e::{Cli, WAIT_TIMEOUT, until};
use std::io::{Read as _, Write as _};
use std::net::{Ipv4Addr, TcpStream};
use std::process::Command;

#[derive(Clone, Debug)]
pub(super) struct Way {
    pub(super) name: &'static str,
    pub(super) site: Site,
    /// The loopback address of the replica.
    pub(super) ip: Ipv4Addr,
}

#[derive(Debug)]
pub(super) struct Reply {
    pub(super) status: u16,
    head: String,
    pub(super) body: String,
}

impl Reply {
    fn header(&self, name: &str) -> Result<&str> {
        let mut fields = self.head.lines().filter_map(|line| line.split_once(": "));
        let field = fields.find(|(field, _)| field.eq_ignore_ascii_case(name));
        Ok(field.with_context(|| format!("{name} is not in {self:?}"))?.1)
    }

    /// Returns the header with which a browser sends back the first cookie.
    fn cookie(&self) -> Result<String> {
        Ok(format!("Cookie: {}", self.header("set-cookie")?.split(';').next().unwrap_or_default()))
    }

    /// Requires the status, and that only a success has the page.
    pub(super) fn expect(&self, status: u16) -> Result<()> {
        ensure!(self.status == status && self.body.contains(PAGE) == (status == 200), "expected {status}: {self:?}");
        Ok(())
    }
}

pub(super) fn secret_header(secret: &str) -> String {
    format!("{SECRET_HEADER}: {}", secret.trim())
}

/// Sends a request over TLS to a server of the test. The status is 0 if there is no response.
pub(super) fn curl(arguments: &[&str]) -> Result<Reply> {
    let mut command = Command::new("curl");
    command.args(["--silent", "--insecure", "--max-time", "120", "--noproxy", "*", "--write-out", "\n%{http_code}"]);
    let output = Cli::run_command(command.args(arguments))?.output;
    let (body, status) = output.rsplit_once('\n').context("curl has printed no status")?;
    Ok(Reply { status: status.parse()?, head: String::new(), body: body.to_owned() })
}

impl Way {
    pub(super) fn to(name: &'static str, site: Site) -> Self {
        Self { name, site, ip: Ipv4Addr::LOCALHOST }
    }

    pub(super) fn origin(&self) -> String {
        format!("http://{}:{}", self.site.host, self.site.port)
    }

    pub(super) fn get(&self, path: &str, headers: &str) -> Result<Reply> {
        self.send(path, &format!("Connection: close\n{headers}"))
    }

    /// A simulated Pod answers the handshake with its page.
    pub(super) fn open_websocket(&self, headers: &str) -> Result<Reply> {
        let handshake = "Connection: Upgrade, close\nUpgrade: websocket\nSec-WebSocket-Version: 13\n\
                         Sec-WebSocket-Key: AAAAAAAAAAAAAAAAAAAAAA==";
        self.send("/", &format!("{handshake}\n{headers}"))
    }

    fn send(&self, path: &str, headers: &str) -> Result<Reply> {
        let mut request = format!("GET {path} HTTP/1.1\r\nHost: {}:{}\r\n", self.site.host, self.site.port);
        for line in headers.lines().filter(|line| !line.is_empty()) {
            request.push_str(line);
            request.push_str("\r\n");
        }
        request.push_str("\r\n");
        let mut socket = TcpStream::connect((self.ip, self.site.port))?;
        socket.set_read_timeout(Some(WAIT_TIMEOUT))?;
        socket.write_all(request.as_bytes())?;
        let mut response = Vec::new();
        let mut chunk = [0; 4096];
        loop {
            let length = socket.read(&mut chunk)?;
            response.extend_from_slice(&chunk[..length]);
            if let Some(reply) = parse_reply(&String::from_utf8_lossy(&response), length == 0) {
                return Ok(reply);
            }
            ensure!(length > 0, "{} has closed the connection without a response", self.name);
        }
    }

    pub(super) fn expect(&self, headers: &str, status: u16) -> Result<()> {
        self.get("/", headers)?.expect(status).with_context(|| format!("{self:?}"))
    }

    /// Repeats [`Self::expect`] until it succeeds.
    pub(super) fn wait_for(&self, headers: &str, status: u16) -> Result<()> {
        let attempt = || self.expect(headers, status);
        // After a timeout, a last attempt provides the error message.
        until(self.name, WAIT_TIMEOUT, || Ok(attempt().is_ok())).or_else(|_| attempt())
    }

    pub(super) fn try_link(&self, token: &str) -> Result<Reply> {
        self.get(&format!("{LINK_PATH}?token={token}"), "")
    }

    /// Waits until the proxy knows a share link, and returns its cookie.
    pub(super) fn open_link(&self, token: &str) -> Result<String> {
        until("the share link", WAIT_TIMEOUT, || Ok(self.try_link(token)?.status == 303))?;
        self.try_link(token)?.cookie()
    }

    /// Follows the redirects as a browser does. Returns the site's cookie, or `None` if the gateway refuses the session.
    pub(super) fn sign_in(&self, gateway: &GatewayEnv, session: &Credential) -> Result<Option<String>> {
        let start = self.get("/a/page", "Accept: text/html")?;
        let decision = gateway.get(session, start.header("location")?)?;
        if decision.status == http::StatusCode::FORBIDDEN {
            return Ok(None);
        }
        let body = String::from_utf8_lossy(&decision.body);
        let callback: Url = decision.header("location").with_context(|| format!("no callback: {body}"))?.parse()?;
        ensure!(atproto::http::origin(&callback) == self.origin(), "the callback is {callback}");
        let path = format!("{}?{}", callback.path(), callback.query().unwrap_or_default());
        let end = self.get(&path, &start.cookie()?)?;
        ensure!(end.header("location")? == "/a/page", "{end:?}");
        end.cookie().map(Some)
    }
}

/// Returns `None` while the response is incomplete.
fn parse_reply(text: &str, is_closed: bool) -> Option<Reply> {
    let (head, body) = text.split_once("\r\n\r\n")?;
    let reply = Reply { status: head.split(' ').nth(1)?.parse().ok()?, head: head.to_owned(), body: body.to_owned() };
    let has_whole_body = reply.header("content-length").is_ok_and(|length| length.parse::<usize>() == Ok(body.len()));
    (is_closed || has_whole_body).then_some(reply)
}
