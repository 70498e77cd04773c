//! The costs of exports, imports and backups fall on their own account.

use super::bad_archives::{config_map, volume, write_archive};
use super::restores::{BackupDirectory, back_up, image};
use crate::remote_cli::Fixture;
use anyhow::{Context, Result, ensure};
use atproto::service_auth::Claims;
use backup::archive::Record;
use e2e::gateway::{GatewayEnv, User, lexicon};
use e2e::{Mode, WAIT_TIMEOUT, until};
use serde_json::{Value, json};
use std::fs::{self, File};
use std::io::{Read, Write};
use std::net::TcpStream;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::time::Duration;

const MIB: u64 = 1 << 20;
/// As many as the copies that may hold objects in memory.
const SLOW_ACCOUNTS: usize = 8;

fn random_bytes(length: u64) -> Result<Vec<u8>> {
    let mut bytes = Vec::new();
    File::open("/dev/urandom")?.take(length).read_to_end(&mut bytes)?;
    Ok(bytes)
}

fn write_random(path: &Path, length: u64) -> Result<()> {
    Ok(File::options().write(true).open(path)?.write_all_at(&random_bytes(length)?, MIB)?)
}

/// Creates the cluster `shop` with a volume of 32 MiB, and returns the volume's file.
fn create_cluster_with_volume(fixture: &Fixture) -> Result<PathBuf> {
    fixture.cli.output("cluster create shop")?;
    let kubectl = fixture.cli.kubectl("shop.kubeconfig", "shop")?;
    kubectl.apply(&crate::volumes::claim("data", "32Mi").to_string())?;
    kubectl.until("pvc/data", |claim| claim["status"]["phase"] == "Bound")?;
    image(&fixture.gateway.env, &fixture.cli.json("cluster get shop")?)
}

/// Sends the headers of a call with the parameter `name=shop`, and of a body of `length` bytes.
fn start_call(gateway: &GatewayEnv, owner: &User, verb: &str, method: &str, length: usize) -> Result<TcpStream> {
    let (nsid, _) = lexicon(method)?;
    let token = Claims::new(owner.did.clone(), &gateway.did, &nsid, Duration::from_secs(240)).sign(&owner.key);
    let authorization = format!("Bearer {}", token.expose());
    let host = gateway.url.authority();
    let mut stream = TcpStream::connect(host)?;
    stream.set_read_timeout(Some(WAIT_TIMEOUT))?;
    let headers = format!("Host: {host}\r\nAuthorization: {authorization}\r\nContent-Length: {length}");
    write!(stream, "{verb} /xrpc/{nsid}?name=shop HTTP/1.1\r\n{headers}\r\nConnection: close\r\n\r\n")?;
    Ok(stream)
}

fn used_bytes(gateway: &GatewayEnv, owner: &User) -> Result<u64> {
    gateway.call(&owner.tokens(), "getSession", &json!({}))?["usage"]["volumeBytes"]
        .as_u64()
        .context("no usage is reported")
}

#[test]
fn slow_imports_are_charged_and_do_not_block_the_copies_of_other_accounts() -> Result<()> {
    let handles: Vec<_> = (0..SLOW_ACCOUNTS).map(|index| format!("slow{index}.test")).collect();
    let fixture = Fixture::with_mode(Mode::InProcess, &[&format!("--allow-account={}", handles.join(","))])?;
    let Fixture { cli, gateway, .. } = &fixture;
    // The first block of the archive has two objects, and the second block a volume.
    let mut records = Vec::new();
    for name in ["a", "b"] {
        records.push(config_map("default", name, &data_encoding::HEXLOWER.encode(&random_bytes(300_000)?)));
    }
    records.extend([volume("a.img", MIB), Record::Data { offset: 0, bytes: random_bytes(4096)?.into() }]);
    let path = cli.home().join("slow.cluster").display().to_string();
    write_archive(&path, records)?;
    let archive = fs::read(path)?;
    let (start, rest) = archive.split_at(archive.len() - 1000);

    let mut imports = Vec::new();
    for handle in &handles {
        let owner = fixture.user(handle)?;
        let mut stream = start_call(gateway, &owner, "POST", "importCluster", archive.len())?;
        stream.write_all(start)?;
        imports.push((owner, stream));
    }
    for (owner, _) in &imports {
        until("the charge for the received objects", WAIT_TIMEOUT, || Ok(used_bytes(gateway, owner)? > 0))?;
    }
    cli.output("cluster create source")?;
    cli.output("cluster fork source fork")?;
    cli.output("cluster export source source.cluster")?;

    let (owner, mut stream) = imports.pop().context("no import")?;
    stream.write_all(rest)?;
    let response = std::io::read_to_string(stream)?;
    ensure!(response.starts_with("HTTP/1.1 200"), "{response}");
    assert_eq!(used_bytes(gateway, &owner)?, MIB);
    for (owner, stream) in imports {
        drop(stream);
        until("the end of the charge", WAIT_TIMEOUT, || Ok(used_bytes(gateway, &owner)? == 0))?;
    }
    fixture.gateway.env.teardown()
}

#[test]
fn an_account_at_its_limit_can_export_and_is_charged_until_its_client_stops() -> Result<()> {
    let fixture = Fixture::with_mode(Mode::InProcess, &["--account-max-volume-size=32Mi"])?;
    let gateway = &fixture.gateway;
    let owner = fixture.user("first.test")?;
    // The archive exceeds the buffers of the connection.
    write_random(&create_cluster_with_volume(&fixture)?, 30 * MIB)?;
    let mut export = start_call(gateway, &owner, "GET", "exportCluster", 0)?;
    let mut status_line = [0; 12];
    export.read_exact(&mut status_line)?;
    assert_eq!(&status_line, b"HTTP/1.1 200");
    let used = used_bytes(gateway, &owner)?;
    ensure!(used >= 62 * MIB, "the account uses {used} bytes");
    drop(export);
    until("the end of the charge", WAIT_TIMEOUT, || Ok(used_bytes(gateway, &owner)? == 32 * MIB))?;
    fixture.gateway.env.teardown()
}

#[test]
fn the_operator_sees_how_much_an_account_adds_to_the_backups() -> Result<()> {
    let directory = BackupDirectory::new()?;
    let fixture = Fixture::with_mode(Mode::InProcess, &[&directory.flag()])?;
    let env = &fixture.gateway.env;
    let volume = create_cluster_with_volume(&fixture)?;
    write_random(&volume, 2 * MIB)?;
    back_up(env)?;
    write_random(&volume, 2 * MIB)?;
    back_up(env)?;
    back_up(env)?;

    let report: Value = serde_json::from_str(&env.run(&["admin", "backup", "usage", "--output=json"])?)?;
    let account = &report["accounts"][0];
    let mebibytes = |field: &str| account[field].as_u64().map(|bytes| bytes / MIB);
    ensure!(account["handle"] == "first.test", "{report}");
    assert_eq!((mebibytes("fileBytes"), mebibytes("addedBytes")), (Some(2), Some(4)), "{report}");
    let table = env.run(&["admin", "backup", "usage"])?;
    ensure!(table.contains("first.test") && table.contains("ADDED"), "{table}");
    fixture.gateway.env.teardown()
}
