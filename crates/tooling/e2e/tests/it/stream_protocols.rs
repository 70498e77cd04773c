//! Tests two features of the API server that kubectl itself does not use:
//!
//! - The older WebSocket subprotocols of a Pod's `exec` and `log` subresources.
//! - Rewriting the links in an HTML page that is fetched through a Pod's `proxy` subresource.

use crate::{WEB, test_env};
use anyhow::{Result, ensure};
use e2e::WAIT_TIMEOUT;
use std::io::{Read, Write};
use std::net::TcpStream;
use tokio_tungstenite::tungstenite::protocol::{Message, Role, WebSocket};

/// Opens a WebSocket, and returns the messages that the server sends before it closes the connection.
fn receive_all(address: &str, path: &str, subprotocol: &str) -> Result<Vec<String>> {
    let mut stream = TcpStream::connect(address)?;
    stream.set_read_timeout(Some(WAIT_TIMEOUT))?;
    write!(
        stream,
        "GET {path} HTTP/1.1\r\nHost: localhost\r\nConnection: Upgrade\r\nUpgrade: websocket\r\nSec-WebSocket-Version: 13\r\n\
         Sec-WebSocket-Key: AAAAAAAAAAAAAAAAAAAAAA==\r\nSec-WebSocket-Protocol: {subprotocol}\r\n\r\n"
    )?;
    let mut response_head = String::new();
    while !response_head.ends_with("\r\n\r\n") {
        ensure!((&stream).take(1).read_to_string(&mut response_head)? == 1, "incomplete response: {response_head}");
    }
    ensure!(response_head.starts_with("HTTP/1.1 101") && response_head.contains(subprotocol), "{response_head}");
    let (mut socket, mut messages) = (WebSocket::from_raw_socket(stream, Role::Client, None), Vec::new());
    loop {
        match socket.read()? {
            Message::Close(_) => return Ok(messages),
            message => messages.push(message.into_text()?.to_string()),
        }
    }
}

mod long {
    use super::*;

    #[test]
    fn older_websocket_protocols_work_and_proxied_links_are_rewritten() -> Result<()> {
        let env = test_env()?;
        let kubectl = env.cluster("dev", &[])?;
        kubectl.apply(&WEB.replace("a page from a ConfigMap", r#"<a href="/x">link</a>"#))?;
        kubectl.wait(&["deployment/web"], "--for=condition=Available")?;
        let pod_path = format!("/api/v1/namespaces/default/{}", kubectl.names(&["pods"])?[0].replace("pod/", "pods/"));
        let page = kubectl.output(&["get", "--raw", &format!("{pod_path}:8080/proxy/")])?;
        ensure!(page.contains(&format!(r#"{pod_path}:8080/proxy/x">link"#)), "the link was not rewritten: {page}");

        // `kubectl proxy` adds TLS and the credentials.
        let proxy = kubectl.stream(&["proxy", "--port=0", "--reject-paths=^$"])?;
        let address = &proxy.wait_for_rest_of_line("Starting to serve on ", WAIT_TIMEOUT)?;
        let receive =
            |request: &str, subprotocol: &str| receive_all(address, &format!("{pod_path}/{request}"), subprotocol);

        // The first character of a message is the channel: 1 is standard output, and 3 is the result.
        let print_hi = "exec?stdout=1&stderr=1&command=printf&command=hi";
        assert_eq!(receive(print_hi, "channel.k8s.io")?, ["\x01hi"]);
        assert_eq!(receive(print_hi, "base64.channel.k8s.io")?, ["1aGk="]);
        assert_eq!(receive(&format!("{print_hi}&tty=1"), "channel.k8s.io")?, ["\x01hi"]);
        let failure = receive("exec?stdout=1&command=false", "channel.k8s.io")?.concat();
        ensure!(failure.starts_with("\x03command terminated with non-zero exit code"), "{failure:?}");
        assert_eq!(receive("log?limitBytes=9", "binary.k8s.io")?.concat(), "listening");

        env.run(&["cluster", "delete", "dev"])?;
        env.teardown()
    }
}
