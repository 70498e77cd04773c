//! A gateway offers the client at `/download`.

use anyhow::{Context, Result, ensure};
use e2e::gateway::{Credential, GatewayEnv, local_network, outcome};
use e2e::ingress::Site;
use e2e::{WAIT_TIMEOUT, until};
use oci::Digest;
use std::fs;
use std::io::Read as _;
use test_artifacts::{ClientArchive, Target};

const SERVE_FLAGS: [&str; 2] = ["--allow-anyone", "--no-prepare"];
/// A transfer of this size does not fit into the buffers of a socket.
const LARGE_FILE_BYTES: u64 = 64 << 20;

fn get_text(gateway: &GatewayEnv, path: &str) -> Result<String> {
    let response = gateway.get(&Credential::Anonymous, path)?;
    assert_eq!(outcome(&response), "200", "{path}");
    Ok(String::from_utf8(response.body.to_vec())?)
}

#[test]
fn the_gateway_offers_the_archives_that_the_operator_adds() -> Result<()> {
    let network = local_network()?;
    let gateway = GatewayEnv::simulated(&network, &SERVE_FLAGS)?;
    let page = get_text(&gateway, "/download")?;
    ensure!(page.contains("no client to download") && page.contains("cargo install"), "{page}");

    let work_dir = gateway.env.directory();
    let directory = work_dir.join("state/downloads");
    fs::create_dir(&directory)?;
    let program = directory.join("program");
    // The last archive replaces the first.
    for triple in ["x86_64-pc-windows-gnu", "aarch64-apple-darwin", "x86_64-pc-windows-msvc"] {
        fs::write(&program, triple)?;
        let archive = ClientArchive::for_triple(triple)?;
        archive.pack(&program, 1, &directory)?;
        let name = archive.file_name();
        let body = gateway.get(&Credential::Anonymous, &format!("/download/{name}"))?.body;
        let checksum = format!("{}  {name}\n", Digest::of(&body).hex());
        ensure!(get_text(&gateway, "/download/SHA256SUMS")?.contains(&checksum), "{name} has another checksum");
        let page = get_text(&gateway, "/download")?;
        ensure!(page.contains(&format!("href=\"/download/{name}\"")) && !page.contains("linux.tar.gz"), "{page}");
        fs::write(work_dir.join(&name), body)?;
        assert_eq!(fs::read_to_string(archive.unpack(&work_dir.join(name), work_dir)?)?, triple);
    }

    fs::remove_file(directory.join("socialweb-aarch64-macos.tar.gz"))?;
    assert_eq!(get_text(&gateway, "/download/SHA256SUMS")?.lines().count(), 1);
    for name in ["socialweb-aarch64-macos.tar.gz", "program", "..%2Fgateway-url"] {
        assert_eq!(outcome(&gateway.get(&Credential::Anonymous, &format!("/download/{name}"))?), "404 NotFound");
    }
    gateway.env.teardown()
}

#[test]
fn a_download_counts_against_the_limit_until_its_connection_closes() -> Result<()> {
    let network = local_network()?;
    let gateway = GatewayEnv::simulated(&network, &SERVE_FLAGS)?;
    let directory = gateway.env.directory().join("state/downloads");
    fs::create_dir(&directory)?;
    let name = ClientArchive::linux(Target::NATIVE).file_name();
    fs::File::create(directory.join(&name))?.set_len(LARGE_FILE_BYTES)?;
    let path = format!("/download/{name}");
    let site = Site { host: gateway.url.authority().to_owned(), port: gateway.url.port().context("no port")? };
    let start_download = || -> Result<_> {
        let mut connection = site.send(&path)?;
        let mut status_line = [0; "HTTP/1.0 200".len()];
        connection.read_exact(&mut status_line)?;
        if status_line.ends_with(b"200") { Ok(Some(connection)) } else { Ok(None) }
    };
    let mut connections = Vec::new();
    for _ in 0..::gateway::Limits::default().downloads_per_address {
        connections.push(start_download()?.context("a download below the limit was refused")?);
    }
    site.expect(&path, 429, "too many concurrent downloads")?;
    get_text(&gateway, "/download")?;
    drop(connections);
    until("another download", WAIT_TIMEOUT, || Ok(start_download()?.is_some()))?;
    gateway.env.teardown()
}

mod long {
    use super::*;
    use crate::tutorials::code_blocks;
    use e2e::service::{Candidate, ServiceHost};
    use e2e::{Artifacts, Cli};
    use std::process::Command;

    /// Installs the client as the guide for pipelines does, and runs it.
    fn download_and_run(gateway_url: &str) -> Result<()> {
        let mut scripts = code_blocks(crate::pipelines::GUIDE, "sh");
        let script = scripts.find(|block| block.contains("SHA256SUMS")).context("the guide has changed")?;
        let home = tempfile::tempdir()?;
        let mut shell = Command::new("bash");
        shell.args(["-euo", "pipefail", "-c", &format!("{script}\nsocialweb --version")]).current_dir(home.path());
        shell.env_clear().env("PATH", "/usr/bin:/bin").env("HOME", home.path()).env("SOCIALWEB_GATEWAY", gateway_url);
        let output = Cli::run_command(&mut shell)?.ok()?;
        ensure!(output.contains(concat!("socialweb ", env!("CARGO_PKG_VERSION"))), "{output}");
        Ok(())
    }

    #[test]
    fn a_packaged_gateway_offers_its_client_also_as_a_service_and_after_an_upgrade() -> Result<()> {
        let network = local_network()?;
        let gateway = GatewayEnv::installed(&network, &SERVE_FLAGS)?;
        download_and_run(&atproto::http::origin(&gateway.url))?;

        let program = gateway.env.program().to_owned();
        let host = ServiceHost::staged_in_place(Artifacts { program, ..Artifacts::from_environment()? })?;
        crate::service::install_gateway(&host)?;
        let site = host.site("gateway-url")?;
        let service_url = format!("http://{}", site.host);
        download_and_run(&service_url)?;

        let next_package = tempfile::tempdir()?;
        let next_downloads = next_package.path().join("share/socialweb-computer/downloads");
        let name = ClientArchive::linux(Target::NATIVE).file_name();
        fs::create_dir_all(&next_downloads)?;
        fs::write(next_downloads.join(&name), "the next client")?;
        fs::create_dir(next_package.path().join("bin"))?;
        let next = host.next_release()?;
        let without_package = host.run(&next.upgrade())?;
        ensure!(without_package.errors.contains("no client for /download"), "{}", without_package.errors);
        without_package.ok()?;
        let path = next_package.path().join("bin/socialweb-computer");
        fs::rename(&next.path, &path)?;
        host.run(&Candidate { path, ..next }.upgrade())?.ok()?;
        site.expect(&format!("/download/{name}"), 200, "the next client")?;

        host.run("service rollback")?.ok()?;
        download_and_run(&service_url)?;
        host.run("service uninstall gateway --purge")?.ok()?;
        gateway.env.teardown()
    }
}
