//! The share links and header secrets of members, and the members of a cluster that is deleted and restored.

use super::removal::member_session;
use crate::remote_cli::Fixture;
use anyhow::Result;
use e2e::gateway::{Credential, GatewayEnv, string};
use e2e::ingress::{LISTEN_FLAG, Site};
use e2e::{Mode, WAIT_TIMEOUT, until};
use serde_json::json;

/// Creates a header secret in the cluster `shop`, and returns its token.
fn create_secret(gateway: &GatewayEnv, author: &Credential, name: &str) -> Result<String> {
    let input = json!({"cluster": "shop", "kind": "secret", "name": name});
    string(&gateway.call(author, "createAccessCredential", &input)?["token"])
}

/// The cluster has no Ingress, so the proxy tells an admitted visitor that none matches.
fn wait_for_admission(site: &Site, secret: &str, is_admitted: bool) -> Result<()> {
    let expected = if is_admitted { "HTTP/1.1 404" } else { "HTTP/1.1 401" };
    until(expected, WAIT_TIMEOUT, || {
        let mut stream = std::net::TcpStream::connect(("127.0.0.1", site.port))?;
        stream.set_read_timeout(Some(WAIT_TIMEOUT))?;
        let headers = format!("Host: {}\r\nSocialweb-Access: {secret}\r\nConnection: close", site.host);
        std::io::Write::write_all(&mut stream, format!("GET / HTTP/1.1\r\n{headers}\r\n\r\n").as_bytes())?;
        Ok(std::io::read_to_string(stream)?.starts_with(expected))
    })
}

#[test]
fn the_secret_of_a_suspended_member_is_refused_until_the_suspension_ends() -> Result<()> {
    let fixture = Fixture::with_mode(Mode::InProcess, &[LISTEN_FLAG])?;
    let Fixture { cli, gateway, .. } = &fixture;
    let member = member_session(&fixture, "second.test")?;
    cli.output("cluster create shop --access private")?;
    cli.output("member add second.test --role admin --cluster shop")?;
    let site = Site::of_cluster(&cli.json("cluster get shop")?)?;
    let secret = create_secret(gateway, &member, "monitor")?;
    let owner_secret = create_secret(gateway, &fixture.user("first.test")?.tokens(), "own")?;

    gateway.env.run(&["admin", "account", "suspend", "second.test"])?;
    wait_for_admission(&site, &owner_secret, true)?;
    wait_for_admission(&site, &secret, false)?;
    gateway.env.run(&["admin", "account", "resume", "second.test"])?;
    wait_for_admission(&site, &secret, true)?;
    fixture.gateway.env.teardown()
}
