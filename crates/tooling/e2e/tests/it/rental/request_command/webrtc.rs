//! Checks the WebRTC tunnels of a VM that was rented with [`FLAGS`].

use super::Requests;
use super::background::Background;
use anyhow::{Context, Result, ensure};
use e2e::rental::timeout;
use std::io::{Read, Write};
use std::net::TcpStream;

/// The requester adds the tunnel to port 22.
pub(super) const FLAGS: &str = "--transport webrtc --tunnel web:8000:webrtc";

/// Runs a command with the built-in client, and another with OpenSSH.
pub(super) fn check_ssh(requests: &Requests, name: &str) -> Result<()> {
    let input = "0123456789".repeat(20_000);
    let output = requests.run(&format!("ssh --transport webrtc {name}"), &["cat"], input.as_bytes())?.ok()?;
    ensure!(output == input, "{} bytes came back", output.len());
    let config = requests.output(&format!("ssh-config {name} --transport webrtc"))?;
    ensure!(config.contains("--transport=webrtc"), "{config}");
    std::fs::write(requests.env.cli().home().join("webrtc.config"), config + "  BatchMode yes\n")?;
    let result = requests.shell(&format!("ssh -F webrtc.config {name} exit 9"))?;
    ensure!(result.0 == Some(9), "{result:?}");
    Ok(())
}

/// Reaches a port that is closed at first, and then has a web server.
pub(super) fn check_port_forward(requests: &Requests, name: &str) -> Result<()> {
    requests.expect_exit(&format!("port-forward {name} db"), 2, "no WebRTC tunnel with the tag db; it has web, ssh")?;
    let forward = Background::start(requests.command(&format!("port-forward {name} web"), &[]))?;
    forward.wait_for_output("is at 127.0.0.1:")?;
    let output = forward.output();
    let address = output.split_whitespace().last().context("no address")?;
    let exchange = |request: &str| -> Result<String> {
        let (mut stream, mut response) = (TcpStream::connect(address)?, String::new());
        stream.set_read_timeout(Some(timeout()))?;
        stream.write_all(request.as_bytes())?;
        stream.read_to_string(&mut response)?;
        Ok(response)
    };
    assert_eq!(exchange("")?, "");
    let serve = "mkdir -p /srv; echo hello > /srv/index.html; busybox httpd -p 127.0.0.1:8000 -h /srv";
    requests.run(&format!("ssh {name}"), &[serve], b"")?.ok()?;
    for _ in 0..2 {
        let response = exchange("GET / HTTP/1.0\r\n\r\n")?;
        ensure!(response.ends_with("\r\n\r\nhello\n"), "{response}");
    }
    Ok(())
}
