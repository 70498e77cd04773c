//! The share links and header secrets of members, and the members of a cluster that is deleted and restored.

use super::removal::{member_session, names};
use crate::remote_cli::Fixture;
use crate::volumes::claim;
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

#[test]
fn a_deleted_cluster_returns_with_the_members_and_secrets_that_were_not_revoked() -> Result<()> {
    let flags = [LISTEN_FLAG, "--allow-account=third.test", "--tombstone-sweep-interval=1s"];
    let fixture = Fixture::with_mode(Mode::InProcess, &flags)?;
    let Fixture { cli, gateway, .. } = &fixture;
    let owner = fixture.user("first.test")?.tokens();
    let staying = member_session(&fixture, "second.test")?;
    let leaving = member_session(&fixture, "third.test")?;
    cli.output("cluster create blog")?;
    cli.output("cluster create shop --access private")?;
    let kubectl = cli.kubectl("owner", "shop")?;
    kubectl.apply(&claim("data", "16Mi").to_string())?;
    kubectl.until("pvc/data", |claim| claim["status"]["phase"] == "Bound")?;
    cli.output("member add second.test --role admin --cluster shop")?;
    cli.output("member add third.test --role admin --cluster shop")?;
    create_secret(gateway, &owner, "own")?;
    create_secret(gateway, &leaving, "leaving")?;
    let secret = create_secret(gateway, &staying, "staying")?;
    let shop = json!({"name": "shop"});

    cli.output("cluster delete shop")?;
    assert_eq!(gateway.outcome(&staying, "listClusters", &json!({}))?, "403 Forbidden");
    cli.output("member add second.test --role view --cluster blog")?;
    cli.output("member remove third.test")?;
    cli.output("cluster restore shop")?;
    gateway.call(&staying, "getCluster", &shop)?;
    assert_eq!(gateway.outcome(&leaving, "getCluster", &shop)?, "403 Forbidden");
    let access = gateway.call(&owner, "getClusterAccess", &json!({"cluster": "shop"}))?;
    assert_eq!(names(&access["credentials"]), ["own", "staying"]);
    wait_for_admission(&Site::of_cluster(&cli.json("cluster get shop")?)?, &secret, true)?;

    cli.output("cluster delete shop")?;
    gateway.call(&gateway.sign_in("first.test")?, "revokeAllAccess", &json!({}))?;
    let owner = gateway.sign_in("first.test")?;
    gateway.call(&owner, "restoreCluster", &json!({"source": "shop"}))?;
    assert_eq!(gateway.call(&owner, "listMembers", &json!({}))?["members"], json!([]));
    let access = gateway.call(&owner, "getClusterAccess", &json!({"cluster": "shop"}))?;
    assert_eq!(names(&access["credentials"]), [""; 0]);
    fixture.gateway.env.teardown()
}

mod long {
    use super::*;
    use crate::gateway::server_log;
    use std::fs;

    #[test]
    fn an_unmounted_disk_changes_nothing_in_the_access_with_which_a_cluster_returns() -> Result<()> {
        let flags = [LISTEN_FLAG, "--allow-account=third.test", "--tombstone-sweep-interval=1s"];
        let fixture = Fixture::with_mode(Mode::ChildProcess, &flags)?;
        let Fixture { cli, gateway, .. } = &fixture;
        let owner = fixture.user("first.test")?.tokens();
        let staying = member_session(&fixture, "second.test")?;
        let leaving = member_session(&fixture, "third.test")?;
        for name in ["blog", "shop"] {
            cli.output(&format!("cluster create {name} --access private"))?;
            let kubectl = cli.kubectl(name, name)?;
            kubectl.apply(&claim("data", "16Mi").to_string())?;
            kubectl.until("pvc/data", |claim| claim["status"]["phase"] == "Bound")?;
        }
        cli.output("member add second.test --role admin --cluster shop")?;
        cli.output("member add third.test --role admin --cluster shop")?;
        create_secret(gateway, &staying, "staying")?;
        create_secret(gateway, &leaving, "leaving")?;
        cli.output("cluster delete shop")?;

        let mount_point = gateway.env.directory().join("state/clusters");
        let disk = gateway.env.directory().join("disk");
        fs::rename(&mount_point, &disk)?;
        fs::create_dir(&mount_point)?;
        until("a sweep", WAIT_TIMEOUT, || {
            let log = server_log(&gateway.env)?;
            Ok(log.lines().any(|line| line.contains("the sweep skips") && line.contains("is not mounted")))
        })?;
        cli.output("member remove third.test")?;
        // This deletion waits for the disk.
        gateway.call(&owner, "deleteCluster", &json!({"name": "blog"}))?;
        let change = json!({"cluster": "blog", "exemptPaths": []});
        assert_eq!(gateway.outcome(&owner, "updateClusterAccess", &change)?, "409 ClusterDraining");

        fs::rename(&disk, &mount_point)?;
        cli.output("cluster restore shop")?;
        gateway.call(&staying, "getCluster", &json!({"name": "shop"}))?;
        let access = gateway.call(&owner, "getClusterAccess", &json!({"cluster": "shop"}))?;
        assert_eq!(names(&access["credentials"]), ["staying"]);
        fixture.gateway.env.teardown()
    }
}
