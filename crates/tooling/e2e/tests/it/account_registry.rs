//! The container registry that the gateway serves for each account, with skopeo, Podman and the CLI as its clients.

mod clients;
mod extended;
mod operator;

use crate::copies::restores::{BackupDirectory, back_up};
use crate::remote_cli::Fixture;
use anyhow::{Context, Result, ensure};
use atproto::http::{Request, Response};
use clients::{Clients, create_archive};
use e2e::gateway::{Credential, GatewayEnv, send, string};
use e2e::{Artifacts, Mode, TestEnv, WAIT_TIMEOUT, until};
use gateway::OWN_REGISTRY_HOST;
use http::Method;
use serde_json::{Value, json};
use std::fs;
use std::io::{BufRead, BufReader, Write};
use std::net::TcpStream;
use std::path::PathBuf;

const MIB: u64 = 1 << 20;

/// Returns the `HOST:PORT` of the registry.
fn host(gateway: &GatewayEnv) -> &str {
    gateway.url.authority()
}

fn create_token(gateway: &GatewayEnv, owner: &Credential) -> Result<String> {
    string(&gateway.call(owner, "createRegistryToken", &json!({"name": atproto::random_token()}))?["token"])
}

/// Sends a request without a body. `path` follows `/v2/`.
fn request(gateway: &GatewayEnv, token: &str, method: Method, path: &str) -> Result<Response> {
    let request = Request::new(method, gateway.url.join(&format!("/v2/{path}"))?);
    send(gateway.authenticate(request, &Credential::Bearer(token.to_owned()), ""))
}

fn status(gateway: &GatewayEnv, token: &str, method: Method, path: &str) -> Result<u16> {
    Ok(request(gateway, token, method, path)?.status.as_u16())
}

fn used_bytes(gateway: &GatewayEnv, owner: &Credential) -> Result<u64> {
    gateway.call(owner, "getSession", &json!({}))?["usage"]["volumeBytes"].as_u64().context("no usage is reported")
}

/// Returns the sizes of the files in the `blobs` or `uploads` of all registries.
fn file_sizes(env: &TestEnv, directory: &str) -> Vec<u64> {
    let list = |path: PathBuf| fs::read_dir(path).into_iter().flatten().flatten();
    let accounts = list(env.directory().join("state/clusters"));
    let files = accounts.flat_map(|account| list(account.path().join("registry").join(directory)));
    files.filter_map(|file| Some(file.metadata().ok()?.len())).collect()
}

/// Sends only the headers of an upload of `length` bytes.
fn start_upload(gateway: &GatewayEnv, token: &str, length: u64) -> Result<TcpStream> {
    let response = request(gateway, token, Method::POST, "web/blobs/uploads/")?;
    let location = response.header("location").context("the upload has no URL")?;
    start_request(gateway, token, &format!("PATCH {location}"), length)
}

/// Sends the headers of a request with a body of `length` bytes.
fn start_request(gateway: &GatewayEnv, token: &str, method_and_path: &str, length: u64) -> Result<TcpStream> {
    let mut stream = TcpStream::connect(host(gateway))?;
    stream.set_read_timeout(Some(WAIT_TIMEOUT))?;
    let headers = format!("Host: {}\r\nAuthorization: Bearer {token}\r\nContent-Length: {length}", host(gateway));
    write!(stream, "{method_and_path} HTTP/1.1\r\n{headers}\r\nConnection: close\r\n\r\n")?;
    Ok(stream)
}

fn status_line(stream: TcpStream) -> Result<String> {
    Ok(BufReader::new(stream).lines().next().context("the server sent no response")??)
}

/// Checks that `other` gets the same answers about the owner's `web:1` as about an image that no account has.
fn expect_private(gateway: &GatewayEnv, owner: &Credential, other: &Credential) -> Result<()> {
    let response = request(gateway, &create_token(gateway, owner)?, Method::GET, "web/manifests/1")?;
    let manifest_digest = response.header("docker-content-digest").context("the manifest has no digest")?;
    let manifest: Value = response.json().context("the manifest is not JSON")?;
    let layer_digest = string(&manifest["layers"][0]["digest"])?;
    let unknown_digest = format!("sha256:{}", "0".repeat(64));
    let token = create_token(gateway, other)?;
    for (method, path, digest, expected) in [
        (Method::GET, "NAME/manifests/1", manifest_digest, 404),
        (Method::GET, "NAME/manifests/DIGEST", manifest_digest, 404),
        (Method::DELETE, "NAME/manifests/DIGEST", manifest_digest, 404),
        (Method::GET, "NAME/tags/list", manifest_digest, 404),
        (Method::HEAD, "NAME/blobs/DIGEST", &layer_digest, 404),
        (Method::GET, "NAME/blobs/DIGEST", &layer_digest, 404),
        // 202 starts an upload, and 201 would be a mount.
        (Method::POST, "copy/blobs/uploads/?mount=DIGEST&from=NAME", &layer_digest, 202),
    ] {
        let answer = |name: &str, digest: &str| -> Result<(u16, String)> {
            let path = path.replace("NAME", name).replace("DIGEST", digest);
            let response = request(gateway, &token, method.clone(), &path)?;
            let body = String::from_utf8_lossy(&response.body).replace(digest, "DIGEST").replace(name, "NAME");
            Ok((response.status.as_u16(), body))
        };
        let about_private = answer("web", digest)?;
        assert_eq!(about_private, answer("xyz", &unknown_digest)?, "{method} {path}");
        assert_eq!(about_private.0, expected, "{method} {path}");
    }
    let mut put = start_request(gateway, &token, "PUT /v2/web/manifests/1", response.body.len() as u64)?;
    put.write_all(&response.body)?;
    let refusal = std::io::read_to_string(put)?;
    ensure!(refusal.contains("MANIFEST_BLOB_UNKNOWN"), "a manifest has claimed another account's layer: {refusal}");
    assert_eq!(request(gateway, &token, Method::GET, "_catalog")?.json(), Some(json!({"repositories": []})));
    assert_eq!(gateway.call(other, "listImages", &json!({}))?["images"], json!([]));
    assert_eq!(used_bytes(gateway, other)?, 0);
    Ok(())
}

#[test]
fn clients_push_and_pull_images_that_only_their_account_sees() -> Result<()> {
    let fixture = Fixture::with_mode(Mode::InProcess, &[])?;
    let Fixture { cli, gateway, .. } = &fixture;
    let (owner, other) = (fixture.user("first.test")?.tokens(), fixture.user("second.test")?.tokens());
    let (clients, host) = (Clients::new(cli, gateway), host(gateway));
    create_archive(&gateway.env, "web", 3)?;
    let push = format!("copy docker-archive:web.docker docker://{host}/web:1");
    clients.skopeo(&push).expect_error("auth")?;
    clients.install_helper()?;

    // A broken connection leaves no data, and the push can be repeated.
    let mut upload = start_upload(gateway, &create_token(gateway, &owner)?, 3 * MIB)?;
    upload.write_all(&vec![0; 2 * MIB as usize])?;
    until("a partial upload", WAIT_TIMEOUT, || Ok(used_bytes(gateway, &owner)? >= MIB))?;
    drop(upload);
    until("the end of the upload", WAIT_TIMEOUT, || Ok(used_bytes(gateway, &owner)? == 0))?;
    clients.skopeo(&push).ok()?;
    ensure!(used_bytes(gateway, &owner)? > 3 * MIB, "the image is not charged");
    expect_private(gateway, &owner, &other)?;

    clients.podman(&format!("pull --tls-verify=false {host}/web:1")).ok()?;
    clients.podman(&format!("push --tls-verify=false {host}/web:1 {host}/shop/podman:2")).ok()?;
    let pushed = cli.output(&format!("registry push {} cli", gateway.env.directory().join("web.docker").display()))?;
    ensure!(pushed.starts_with(&format!("{OWN_REGISTRY_HOST}/cli@sha256:")), "{pushed}");
    let on_gateway = pushed.trim().replace(OWN_REGISTRY_HOST, host);
    clients.skopeo(&format!("copy docker://{on_gateway} oci-archive:copy.oci")).ok()?;
    cli.output(&format!("registry push {} {host}/cli:oci", gateway.env.directory().join("copy.oci").display()))?;
    let listed = cli.output("registry list")?;
    for repository in ["web", "shop/podman", "cli"] {
        ensure!(listed.contains(&format!("{OWN_REGISTRY_HOST}/{repository} ")), "{listed}");
    }

    cli.run("registry remove web:2")?.expect_error("this account has no image web:2")?;
    cli.run("registry remove Web")?.expect_error("invalid repository name")?;
    clients.skopeo(&format!("delete --tls-verify=false docker://{host}/shop/podman:2")).ok()?;
    cli.output(&format!("registry remove {host}/web:1"))?;
    cli.output("registry remove cli")?;
    assert_eq!((used_bytes(gateway, &owner)?, file_sizes(&gateway.env, "blobs")), (0, Vec::new()));
    fixture.gateway.env.teardown()
}

#[test]
fn ending_the_other_sessions_can_revoke_the_registry_tokens() -> Result<()> {
    let fixture = Fixture::with_mode(Mode::InProcess, &[])?;
    let Fixture { cli, gateway, .. } = &fixture;
    let is_accepted = |token: &str| Ok::<_, anyhow::Error>(status(gateway, token, Method::GET, "")? == 200);
    let lost_device = gateway.sign_in("first.test")?;
    let token = create_token(gateway, &lost_device)?;
    let foreign_token = create_token(gateway, &fixture.user("second.test")?.tokens())?;
    let helper = cli.run_with_input("registry credential-helper get", host(gateway).as_bytes())?.ok()?;
    let helper_token = string(&serde_json::from_str::<Value>(&helper)?["Secret"])?;

    cli.run("logout --registry-tokens")?.expect_error("--others")?;
    ensure!(cli.output("logout --others")?.contains("add --registry-tokens"), "the command does not offer the flag");
    assert_eq!(gateway.outcome(&lost_device, "getSession", &json!({}))?, "401 Unauthorized");
    let upload = start_upload(gateway, &token, MIB)?;
    assert_eq!(cli.json("logout --others --registry-tokens")?["revokedRegistryTokens"], 1);
    ensure!(status_line(upload)?.contains(" 40") && !is_accepted(&token)?, "the revoked token still works");
    ensure!(is_accepted(&helper_token)? && is_accepted(&foreign_token)?, "another token was revoked");
    fixture.gateway.env.teardown()
}

#[test]
fn tokens_are_limited_to_the_registry_and_can_be_revoked() -> Result<()> {
    let fixture = Fixture::with_mode(Mode::InProcess, &[])?;
    let Fixture { cli, gateway, .. } = &fixture;
    let owner = fixture.user("first.test")?.tokens();
    let create = |arguments: &str| {
        Ok::<_, anyhow::Error>(cli.output(&format!("registry token create {arguments}"))?.trim().to_owned())
    };
    let (ci, reader, lasting) = (create("ci")?, create("reader --pull-only")?, create("lasting")?);
    cli.run("registry token create short --lifetime 1s")?.expect_error("--lifetime must be from 1m")?;
    cli.run("registry token create ci")?.expect_error("a registry token has this name")?;
    let long_lived = json!({"name": "service", "ttlSeconds": 2 * 86_400});
    assert_eq!(gateway.outcome(&owner, "createRegistryToken", &long_lived)?, "400 InvalidRequest");
    let is_accepted = |token: &str| Ok::<_, anyhow::Error>(status(gateway, token, Method::GET, "")? == 200);
    ensure!(is_accepted(&reader)? && !is_accepted("swr_wrong")?, "the wrong token is accepted");
    assert_eq!(status(gateway, &reader, Method::POST, "web/blobs/uploads/")?, 403);
    assert_eq!(gateway.outcome(&Credential::Bearer(ci.clone()), "listClusters", &json!({}))?, "401 Unauthorized");
    assert_eq!(gateway.get(&gateway.sign_in("first.test")?, "/v2/")?.status, 401);

    let upload = start_upload(gateway, &ci, MIB)?;
    cli.output("registry token revoke ci")?;
    let ended = status_line(upload)?;
    ensure!(ended.contains(" 40") && !is_accepted(&ci)?, "the revoked token still works: {ended}");

    let helper_token = || -> Result<String> {
        let output = cli.run_with_input("registry credential-helper get", host(gateway).as_bytes())?.ok()?;
        string(&serde_json::from_str::<Value>(&output)?["Secret"])
    };
    let first = helper_token()?;
    ensure!(first.starts_with("swr_") && helper_token()? == first, "the helper does not reuse a registry token");
    let id = string(&cli.json("registry token list")?[2]["id"])?;
    cli.output(&format!("registry token revoke {id}"))?;
    let second = helper_token()?;
    ensure!(is_accepted(&second)? && !is_accepted(&first)?, "the helper did not replace its revoked token");
    let unknown = cli.run_with_input("registry credential-helper get", b"other.invalid")?;
    assert_eq!((unknown.status.code(), unknown.output.trim()), (Some(1), "credentials not found in native keychain"));

    cli.output("logout")?;
    ensure!(!is_accepted(&second)? && is_accepted(&lasting)?, "a logout must end only the helper's token");
    gateway.call(&owner, "revokeAllAccess", &json!({}))?;
    gateway.sign_in("first.test")?;
    ensure!(!is_accepted(&lasting)?, "a token has outlasted the revocation of the account's credentials");
    fixture.gateway.env.teardown()
}

/// A claim that is provisioned without a Pod.
const CLAIM: &str = "
apiVersion: v1
kind: PersistentVolumeClaim
metadata: {name: data}
spec: {accessModes: [ReadWriteOnce], resources: {requests: {storage: 16Mi}}}
";

#[test]
fn images_and_tokens_are_in_backups_and_end_with_the_account() -> Result<()> {
    let network = e2e::gateway::local_network()?;
    let owner = e2e::gateway::User::create(&network, "first.test")?.tokens();
    let mut gateway = GatewayEnv::simulated(&network, &["--allow-anyone"])?;
    let (token, cli) = (create_token(&gateway, &owner)?, e2e::Cli::new(Artifacts::from_environment()?)?);
    create_archive(&gateway.env, "web", 1)?;
    let push = format!("copy --dest-creds=any:{token} docker-archive:web.docker docker://{}/web:1", host(&gateway));
    Clients::new(&cli, &gateway).skopeo(&push).ok()?;
    let images = gateway.call(&owner, "listImages", &json!({}))?["images"].take();
    assert_eq!(status(&gateway, &token, Method::POST, "web/blobs/uploads/")?, 202);

    let file = |name: &str| gateway.env.directory().join(name).display().to_string();
    let (backup, key_flag) = (file("server.backup"), format!("--encryption-key-file={}", file("state/encryption.key")));
    gateway.env.run(&["admin", "backup", &backup])?;
    let (plc_flag, resolver_flag) =
        (format!("--plc-url={}", network.plc_url()), format!("--handle-resolver={}", network.pds_url()));
    let flags = [
        "--gateway-listen=127.0.0.1:0",
        "--atproto-allow-network=127.0.0.0/8",
        "--atproto-allow-network=::1/128",
        "--allow-anyone",
        "--no-prepare",
        &plc_flag,
        &resolver_flag,
        &key_flag,
    ];
    let copy = TestEnv::without_server(Artifacts::from_environment()?, &flags)?;
    copy.run(&["admin", "restore", "--replace", &backup, &key_flag])?;
    copy.start()?;
    let original = std::mem::replace(&mut gateway, GatewayEnv::connect(copy)?);

    assert_eq!(gateway.call(&owner, "listImages", &json!({}))?["images"], images);
    assert_eq!(file_sizes(&gateway.env, "uploads"), [0; 0]);
    let clients = Clients::new(&cli, &gateway);
    let image = format!("docker://{}/web", host(&gateway));
    clients.skopeo(&format!("copy --src-creds=any:{token} {image}:1 oci:restored")).ok()?;
    clients.skopeo(&format!("copy --dest-creds=any:{token} oci:restored {image}:2")).ok()?;

    // The original has lost a blob.
    let clusters = std::fs::read_dir(original.env.directory().join("state/clusters"))?;
    let blobs = clusters.flatten().find_map(|entry| std::fs::read_dir(entry.path().join("registry/blobs")).ok());
    let blob = blobs.into_iter().flatten().next().context("no blob")??;
    std::fs::remove_file(blob.path())?;
    let error =
        original.env.run(&["admin", "backup", &format!("{backup}.2")]).err().context("the backup is complete")?;
    let omission = format!("registry/blobs/{}: the file is missing", blob.file_name().display());
    ensure!(format!("{error:#}").contains(&omission), "{error:#}");

    gateway.env.root_kubectl().run_ok(&["delete", "workspaces", "--all"])?;
    assert_eq!(file_sizes(&gateway.env, "blobs"), [0; 0]);
    assert_eq!(status(&gateway, &token, Method::GET, "")?, 401);
    gateway.env.teardown()?;
    original.env.teardown()
}

#[test]
fn the_restore_of_a_cluster_returns_the_removed_images_that_it_needs() -> Result<()> {
    let backups = BackupDirectory::new()?;
    let fixture = Fixture::with_mode(Mode::InProcess, &[&backups.flag(), "--backup-interval=0"])?;
    let Fixture { cli, gateway, .. } = &fixture;
    let archive = create_archive(&gateway.env, "web", 1)?;
    for name in ["web:1", "unused:1"] {
        cli.output(&format!("registry push {} {name}", archive.display()))?;
    }
    cli.output("cluster create shop")?;
    let image_flag = format!("--image={}/web:1", host(gateway));
    cli.kubectl("kubeconfig", "shop")?.run_ok(&["create", "deployment", "web", &image_flag, "--replicas=0"])?;
    back_up(&gateway.env)?;
    let blob_count = file_sizes(&gateway.env, "blobs").len();

    cli.output("cluster delete shop")?;
    cli.output("registry remove web")?;
    cli.output("registry remove unused")?;
    assert_eq!(file_sizes(&gateway.env, "blobs"), [0; 0]);
    cli.output("cluster restore shop --in-place")?;
    let listed = cli.output("registry list")?;
    ensure!(listed.contains("/web ") && !listed.contains("/unused "), "{listed}");
    assert_eq!(file_sizes(&gateway.env, "blobs").len(), blob_count);

    // The server keeps a deleted cluster that has a volume, and no backup may have its images.
    let kubectl = cli.kubectl("returned.kubeconfig", "shop")?;
    kubectl.apply(&crate::volumes::claim("data", "16Mi").to_string())?;
    kubectl.until("pvc/data", |claim| claim["status"]["phase"] == "Bound")?;
    cli.output("cluster delete shop")?;
    cli.run("registry remove web")?.expect_error("the deleted cluster")?;
    cli.output("cluster purge shop")?;
    cli.output("registry remove web")?;
    fixture.gateway.env.teardown()
}

mod long {
    use super::*;

    #[test]
    fn images_and_volumes_share_a_limit_and_a_refused_push_leaves_nothing() -> Result<()> {
        let fixture = Fixture::with_mode(Mode::InProcess, &["--account-max-volume-size=32Mi"])?;
        let Fixture { cli, gateway, .. } = &fixture;
        let (owner, clients) = (fixture.user("first.test")?.tokens(), Clients::new(cli, gateway));
        clients.install_helper()?;

        let refusal = status_line(start_upload(gateway, &create_token(gateway, &owner)?, 450 * MIB)?)?;
        ensure!(refusal.contains(" 413 "), "the server did not refuse the upload before its body: {refusal}");
        let large = create_archive(&gateway.env, "large", 48)?;
        let message = "exceeds the account's storage limit of 32 MiB";
        clients
            .skopeo(&format!("copy docker-archive:large.docker docker://{}/large", host(gateway)))
            .expect_error(message)?;
        cli.run(&format!("registry push {} large", large.display()))?.expect_error(message)?;
        assert_eq!([file_sizes(&gateway.env, "blobs"), file_sizes(&gateway.env, "uploads")], [[0; 0]; 2]);

        cli.output(&format!("registry push {} web", create_archive(&gateway.env, "web", 18)?.display()))?;
        let (kubectl, _) = gateway.cluster(&owner, "app")?;
        kubectl.apply(CLAIM)?;
        crate::renting::wait_for_event(&kubectl, "ProvisioningFailed", "would exceed the account's volume limit")?;
        cli.output("registry remove web")?;
        kubectl.until("pvc/data", |claim| claim["status"]["phase"] == "Bound")?;
        fixture.gateway.env.teardown()
    }
}
