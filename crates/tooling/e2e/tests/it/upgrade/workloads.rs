//! The state of a server and of a bidder that have run nodes opens, for each release in `fixtures/workloads`.

mod extended;

use super::expect_fields;
use super::recorded::{archives, launcher_at, unpack_into};
use crate::copies::restores::run_json;
use crate::issuers::IssuersFile;
use anyhow::{Context, Result, ensure};
use e2e::gateway::{Credential, GatewayEnv, PASSWORD, string};
use e2e::ingress::{LISTEN_FLAG, Site};
use e2e::market::{Bidder, Launch, LinkRelay, Network};
use e2e::{Artifacts, Cli, Mode, TestEnv, WAIT_TIMEOUT, until};
use jiff::Timestamp;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use std::fs;
use std::net::Ipv4Addr;
use std::path::Path;
use std::process::Command;

const FIXTURES: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/it/fixtures/workloads");
const BIDDER: &str = "bidder1.test";

/// The content of `recorded.json`.
#[derive(Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
struct Recorded {
    /// The time at which the servers were killed.
    time: Timestamp,
    /// The output of `app get web`.
    app: Value,
    /// The header secret of the private cluster `shop`.
    header_secret: String,
    /// The content of `--issuers-file`.
    issuers: String,
    issuer_session: String,
    issuer_did: String,
    tenant_session: String,
    /// The field `status.rentals` of the cluster `rented`.
    rentals: Value,
    /// The VMs in the output of `bidder status`.
    vms: Value,
    /// The output of `admin backup list`.
    backups: Value,
}

fn backup_flags(directory: &Path) -> [String; 2] {
    [format!("--backup-to={}", directory.join("repository").display()), "--backup-interval=0".to_owned()]
}

fn as_strs(words: &[String]) -> Vec<&str> {
    words.iter().map(String::as_str).collect()
}

/// Runs the program with a container's `command`, after which [`TestEnv::run`] would put its flags.
fn run_with_command(env: &TestEnv, arguments: &[&str], command: &[&str]) -> Result<String> {
    let mut program = Command::new(env.program());
    program.args(arguments).arg("--state").arg(env.directory().join("state")).arg("--").args(command);
    Cli::run_command(&mut program)?.ok()
}

fn site(env: &TestEnv, cluster: &str) -> Result<Site> {
    Site::of_cluster(&env.root_kubectl().get(&format!("cluster/{cluster}"))?)
}

/// Checks what expires, with the clock of the recording. No simulator runs, so the recorded machines stay as they were.
fn check_sessions_and_contract(mut env: TestEnv, recorded: &Recorded) -> Result<TestEnv> {
    let artifacts = Artifacts::from_environment()?;
    let directory = env.directory().to_owned();
    let network = Network::stored(&directory.join("atproto"))?;
    let relay = LinkRelay::start(&artifacts, Ipv4Addr::LOCALHOST.into(), &Launch::default())?;
    let launcher = launcher_at(recorded.time)?;
    let mut shared_flags = network.flags();
    shared_flags.push(format!("--link-relay={}", relay.url));

    fs::write(directory.join("password"), PASSWORD)?;
    let bidder_flags = vec![
        format!("--account={BIDDER}"),
        format!("--password-file={}", directory.join("password").display()),
        format!("--test-simulated-nodes={}", directory.join("bidder-machines").display()),
    ];
    let launch = Launch { launcher: launcher.to_vec(), flags: bidder_flags }.with_defaults(&shared_flags);
    let bidder = Bidder::new(&artifacts, network.account(BIDDER)?, &launch)?;
    fs::rename(directory.join("bidder"), bidder.state())?;
    bidder.start()?;
    expect_fields(&bidder.status()?["vms"], &recorded.vms)?;

    let issuers = IssuersFile::new(&recorded.issuers)?;
    let mut flags = shared_flags;
    flags.extend(["--gateway-listen=127.0.0.1:0", "--allow-anyone", "--no-prepare"].map(String::from));
    flags.push(issuers.flag());
    flags.push(format!("--test-simulated-nodes={}", directory.join("simulated").display()));
    env.set_flags(&as_strs(&flags));
    env.set_launcher(&as_strs(&launcher));
    env.start()?;
    let gateway = GatewayEnv::connect(env)?;

    let person = Credential::Bearer(recorded.issuer_session.clone());
    let session = gateway.call(&person, "getSession", &json!({}))?;
    expect_fields(&session, &json!({"did": recorded.issuer_did, "name": "corp:ann"}))?;
    gateway.call(&person, "getCluster", &json!({"name": "team"}))?;
    let tenant = Credential::Bearer(recorded.tenant_session.clone());
    let rented = gateway.call(&tenant, "getCluster", &json!({"name": "rented"}))?;
    let rental = &rented["cluster"]["status"]["rentals"][0];
    for field in ["node", "contract", "bids", "winner", "outcome"] {
        assert_eq!(rental[field], recorded.rentals[0][field], "{field}");
    }
    for (cluster, mode) in [("shop", Value::Null), ("notes", json!("suspend"))] {
        let object = gateway.env.root_kubectl().get(&format!("cluster/{cluster}"))?;
        expect_fields(&object, &json!({"spec": {"sleep": {"mode": mode}}, "status": {"sleep": {"phase": "Asleep"}}}))?;
    }

    let env = gateway.env;
    env.stop()?;
    bidder.stop()?;
    relay.teardown()?;
    Ok(env)
}

/// Wakes the sleeping clusters, and returns the project to its first release.
fn check_workloads(env: &TestEnv, recorded: &Recorded) -> Result<()> {
    let app = run_json(env, &["app", "get", "web", "--cluster=shop"])?;
    // The server has another port now, so it adds releases that have the new URL.
    let releases = app["releases"].as_array().context("the app has no releases")?;
    for index in 0..2 {
        let expected = &recorded.app["releases"][index];
        let release = releases.iter().find(|release| release["revision"] == expected["revision"]);
        let release = release.with_context(|| format!("{app} lacks {expected}"))?;
        for field in ["image", "outcome", "deployedAt"] {
            assert_eq!(release[field], expected[field], "{field}");
        }
    }
    // The status of each cluster has the recorded port until its controller has run.
    until("the new URL", WAIT_TIMEOUT, || Ok(site(env, "shop")?.expect("/", 401, "").is_ok()))?;
    let shop = site(env, "shop")?;
    shop.expect_with_secret(&recorded.header_secret, "V=2")?;
    assert_eq!(run_with_command(env, &["app", "exec", "db", "--cluster=shop"], &["cat", "/data/row"])?, "kept\n");
    env.run(&["app", "rollback", "web", "--cluster=shop", "--to=1", "--with-secrets", "--no-wait"])?;
    until("the first release", WAIT_TIMEOUT, || Ok(shop.expect_with_secret(&recorded.header_secret, "V=1").is_ok()))?;

    // The memory of a simulated node is not stored, so this wake starts the Pod again.
    site(env, "notes")?.wait_for("/row", 200, "kept")
}

fn check_lineage(env: &TestEnv, recorded: &Recorded) -> Result<()> {
    let listing = run_json(env, &["admin", "backup", "list"])?;
    for field in ["server", "replacedServers"] {
        assert_eq!(listing[field], recorded.backups[field], "{field}");
    }
    ensure!(listing["replacedServers"][0].is_string(), "{listing}");
    let predecessor_backup = string(&recorded.backups["backups"][0]["id"])?;
    env.run(&["cluster", "restore", "origin", "--as=copy", "--backup", &predecessor_backup])?;
    env.kubectl("copy")?.get("configmap/before-the-move")?;
    env.run(&["admin", "backup", "create"]).map(drop)
}

fn check_release(archive: &Path) -> Result<()> {
    let open = || -> Result<(TestEnv, Recorded)> {
        let env = TestEnv::without_server(Artifacts::from_environment()?, &[])?;
        unpack_into(archive, env.directory())?;
        let recorded = serde_json::from_slice(&fs::read(env.directory().join("recorded.json"))?)?;
        Ok((env, recorded))
    };
    let (env, recorded) = open()?;
    check_sessions_and_contract(env, &recorded)?.discard()?;

    let (mut env, recorded) = open()?;
    let mut flags = backup_flags(env.directory()).to_vec();
    flags.push(LISTEN_FLAG.to_owned());
    env.set_flags(&as_strs(&flags));
    env.set_mode(Mode::InProcess)?;
    env.start()?;
    check_workloads(&env, &recorded)?;
    check_lineage(&env, &recorded)?;
    env.discard()
}

#[test]
fn the_projects_sleeping_clusters_and_contracts_of_each_release_open() -> Result<()> {
    for archive in archives(FIXTURES)? {
        check_release(&archive).with_context(|| archive.display().to_string())?;
    }
    Ok(())
}

mod long {
    use super::*;

    #[test]
    fn the_console_shows_the_clusters_and_apps_of_each_release() -> Result<()> {
        for archive in archives(FIXTURES)? {
            let mut env = TestEnv::without_server(Artifacts::from_environment()?, &[])?;
            unpack_into(&archive, env.directory())?;
            env.set_mode(Mode::InProcess)?;
            env.start()?;
            let gateway = GatewayEnv::connect(env)?;
            let input = json!({"signInLink": crate::operator_console::sign_in_link(&gateway.env)?});
            crate::console::run_on("upgraded-state", &gateway, input).with_context(|| archive.display().to_string())?;
            gateway.env.discard()?;
        }
        Ok(())
    }
}
