//! Records an archive of `fixtures/workloads` with the program of a release.

use super::{FIXTURES, Recorded, as_strs, backup_flags, run_with_command, site};
use crate::copies::restores::run_json;
use crate::issuers::mock::{Issuer, Product};
use crate::issuers::{self, IssuersFile};
use crate::pipelines::projects::{set_version, shop, write_project};
use anyhow::{Result, bail, ensure};
use e2e::gateway::{Credential, GatewayEnv, string};
use e2e::ingress::LISTEN_FLAG;
use e2e::market::{Launch, LinkRelay, Market, MarketOptions, Network, TENANT_HANDLE};
use e2e::{Artifacts, IMAGE, Mode, TestEnv, WAIT_TIMEOUT, until};
use jiff::Timestamp;
use serde_json::{Value, json};
use std::fs;
use std::net::Ipv4Addr;
use std::path::{Path, PathBuf};
use std::process::Command;

/// The directory with a debug build of the release's `socialweb-computer`. Its name becomes that of the archive.
const RECORDED_RELEASE: &str = "E2E_RECORDED_RELEASE";
/// The files of a state directory that only describe the running process.
const EXCLUDED_FILES: [&str; 9] = [
    "address",
    "admin.kubeconfig",
    "disk-reserve",
    "gateway-port",
    "gateway-url",
    "host.lock",
    "ingress-port",
    "vmm.json",
    "*.sock",
];

fn stopped_env(artifacts: &Artifacts, flags: &[String]) -> Result<TestEnv> {
    let mut env = TestEnv::without_server(artifacts.clone(), &as_strs(flags))?;
    env.set_mode(Mode::ChildProcess)?;
    Ok(env)
}

/// Starts a server that was restored from the backup of another one, and continues in its repository.
fn start_successor(artifacts: &Artifacts, directory: &Path, flags: &[String]) -> Result<GatewayEnv> {
    let predecessor = stopped_env(artifacts, &backup_flags(directory))?;
    predecessor.start()?;
    predecessor.cluster("origin", &[])?.run_ok(&["create", "configmap", "before-the-move"])?;
    predecessor.run(&["admin", "backup", "create"])?;

    let env = stopped_env(artifacts, &[flags, &backup_flags(directory)].concat())?;
    let key = env.directory().join("state/encryption.key");
    let predecessor_key = predecessor.directory().join("state/encryption.key");
    let from = format!("--from={}", directory.join("repository").display());
    env.run(&[
        "admin",
        "restore",
        "--replace",
        &from,
        &format!("--encryption-key-file={}", predecessor_key.display()),
    ])?;
    fs::copy(predecessor_key, key)?;
    predecessor.teardown()?;
    env.start()?;
    GatewayEnv::connect(env)
}

/// Deploys two releases of a private project, and lets it sleep. Returns its header secret.
fn record_project(env: &TestEnv) -> Result<String> {
    let directory = env.directory().join("checkout");
    let mut file = shop("1");
    for version in ["1", "2"] {
        set_version(&mut file, &["web"], version);
        write_project(&directory, &file, "page")?;
        env.run(&["deploy", &directory.display().to_string(), "--access=private"])?;
    }
    run_with_command(env, &["app", "exec", "db", "--cluster=shop"], &["sh", "-c", "echo kept > /data/row"])?;
    let secret = env.run(&["cluster", "access", "create-secret", "shop", "monitor"])?;
    env.run(&["cluster", "sleep", "shop"])?;
    Ok(secret.trim().to_owned())
}

fn record_suspended_cluster(env: &TestEnv) -> Result<()> {
    let deploy =
        ["deploy", IMAGE, "--from=registry", "--name=notes", "--port=80", "--volume=/data", "--sleep-mode=suspend"];
    run_with_command(env, &deploy, &["simulated-kv", "80", "/data"])?;
    site(env, "notes")?.put("/row", "kept")?;
    env.run(&["cluster", "sleep", "notes"])?;
    ensure!(env.directory().join("simulated/suspended").read_dir()?.count() == 1, "the node is not suspended");
    Ok(())
}

fn device_token(gateway: &GatewayEnv, session: &Credential, input: &Value) -> Result<String> {
    let login = gateway.call(&Credential::Anonymous, "startDeviceLogin", input)?;
    gateway.call(session, "approveDeviceLogin", &json!({"userCode": login["userCode"]}))?;
    let poll = gateway.call(&Credential::Anonymous, "pollDeviceLogin", &json!({"deviceCode": login["deviceCode"]}))?;
    string(&poll["token"])
}

fn copy(source: &Path, target: &Path) -> Result<()> {
    ensure!(Command::new("cp").arg("-a").arg(source).arg(target).status()?.success());
    Ok(())
}

#[test]
fn record_the_workloads_of_a_release() -> Result<()> {
    let Some(release) = std::env::var_os(RECORDED_RELEASE).map(PathBuf::from) else {
        test_support::skip!("{RECORDED_RELEASE} does not name the directory of a release");
    };
    let Some(name) = release.file_name() else { bail!("{RECORDED_RELEASE} has no name") };
    let archive = Path::new(FIXTURES).join(name).with_added_extension("tar.xz");
    ensure!(!archive.exists(), "{} exists, and a released fixture is never regenerated", archive.display());
    let artifacts = Artifacts { program: release.join("socialweb-computer"), ..Artifacts::from_environment()? };
    let staging = tempfile::tempdir()?;
    let directory = staging.path();

    let issuer = Issuer::start(Product::Keycloak)?;
    let issuers_file = IssuersFile::new(&issuer.table("corp"))?;
    let mut options = MarketOptions::with_mode(Mode::ChildProcess, 1);
    options.gateway = Launch::with_flags(&[LISTEN_FLAG, &issuers_file.flag()]);
    let network = Network::stored(&directory.join("atproto"))?;
    let relay = LinkRelay::start(&artifacts, Ipv4Addr::LOCALHOST.into(), &Launch::default())?;
    let start_gateway = |launch: &Launch| start_successor(&artifacts, directory, &launch.flags);
    let market = Market::start_with_gateway(artifacts.clone(), network, relay, options, start_gateway)?;
    let gateway = &market.gateway;
    let env = &gateway.env;
    let bidder = &market.bidders[0];

    let header_secret = record_project(env)?;
    record_suspended_cluster(env)?;
    let person = issuers::sign_in(gateway, "corp", "ann")?;
    gateway.cluster(&person, "team")?;
    let rented = market.cluster("rented", &[])?;
    rented.run_ok(&["run", "worker", "--image", IMAGE])?;
    rented.until("pod/worker", |pod| pod["status"]["phase"] == "Running")?;
    let rentals = || {
        let mut output = gateway.call(&market.session, "getCluster", &json!({"name": "rented"}))?;
        anyhow::Ok(output["cluster"]["status"]["rentals"].take())
    };
    until("the rental", WAIT_TIMEOUT, || Ok(rentals()?[0]["winner"].is_string()))?;
    env.run(&["admin", "backup", "create"])?;

    let recorded = Recorded {
        app: run_json(env, &["app", "get", "web", "--cluster=shop"])?,
        header_secret,
        issuers: issuer.table("corp"),
        issuer_session: device_token(gateway, &person, &json!({}))?,
        issuer_did: issuers::did_of(gateway, &person)?,
        tenant_session: device_token(gateway, &market.session, &json!({"handle": TENANT_HANDLE}))?,
        rentals: rentals()?,
        vms: bidder.status()?["vms"].take(),
        backups: run_json(env, &["admin", "backup", "list"])?,
        time: Timestamp::now(),
    };
    ensure!(recorded.rentals[0].is_object() && recorded.vms[0].is_object(), "no contract is live");
    env.crash();
    bidder.crash();
    fs::write(directory.join("recorded.json"), serde_json::to_vec_pretty(&recorded)?)?;
    copy(&env.directory().join("state"), &directory.join("state"))?;
    copy(&env.directory().join("simulated"), &directory.join("simulated"))?;
    copy(&bidder.state(), &directory.join("bidder"))?;
    copy(&bidder.state().with_file_name("simulated"), &directory.join("bidder-machines"))?;

    let mut tar = Command::new("tar");
    tar.args(["--sparse", "--owner=0", "--group=0"]).args(EXCLUDED_FILES.map(|name| format!("--exclude={name}")));
    ensure!(tar.arg("-cJf").arg(&archive).arg("-C").arg(directory).arg(".").status()?.success());
    Ok(())
}
