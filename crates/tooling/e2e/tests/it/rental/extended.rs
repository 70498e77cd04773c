//! Tests that need the Debian guest image. Part of `cargo xtask e2e extended`.

use super::host_vms::Host;
use anyhow::{Context, Result, ensure};
use compute_api::VmProvider;
use e2e::gateway::block_on;
use e2e::rental::{RentalEnv, timeout};
use std::fs;
use std::process::Command;
use std::time::{Duration, Instant};

/// The time that renting may add to the boot of the image.
const TARGET_OVERHEAD: Duration = Duration::from_secs(2);

/// Serves an apt repository with the package `greeting` on loopback, and returns its port.
#[expect(clippy::disallowed_methods, reason = "a peer of the code under test")]
fn serve_repository() -> Result<u16> {
    let dir = tempfile::tempdir()?;
    let control = "Package: greeting\nVersion: 1\nArchitecture: all\nMaintainer: Tests\nDescription: A test\n";
    for (path, content) in [("DEBIAN/control", control), ("etc/greeting", "hello")] {
        let path = dir.path().join("tree").join(path);
        fs::create_dir_all(path.parent().context("no parent")?)?;
        fs::write(path, content)?;
    }
    let script = "dpkg-deb --root-owner-group -b tree greeting.deb >&2 && sha256sum greeting.deb | cut -c -64";
    let digest = String::from_utf8(Command::new("sh").args(["-c", script]).current_dir(&dir).output()?.stdout)?;
    let package = fs::read(dir.path().join("greeting.deb"))?;
    let index = format!("{control}Filename: greeting.deb\nSize: {}\nSHA256: {digest}", package.len());
    let router = axum::Router::new()
        .route("/flat/Packages", axum::routing::get(move || async move { index }))
        .route("/greeting.deb", axum::routing::get(move || async move { package }));
    block_on(async {
        let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await?;
        let port = listener.local_addr()?.port();
        runtime::spawn(async move { axum::serve(listener, router).await });
        Ok(port)
    })
}

#[test]
fn cloud_init_installs_packages_and_users_and_systemd_shuts_down() -> Result<()> {
    let (host, port) = (Host::new()?, serve_repository()?);
    let provider = block_on(host.open_provider())?;
    let user_data = format!(
        r#"
write_files: [{{path: /etc/apt/sources.list, content: "deb [trusted=yes] http://10.0.2.2:{port} flat/"}}]
packages: [greeting]
users: [{{name: alice, shell: /bin/bash, sudo: "ALL=(ALL) NOPASSWD:ALL"}}]
runcmd: [[su, alice, -c, "sudo cp /etc/greeting /root/copy"]]"#
    );
    let (mut request, guest) = host.prepare("debian", &user_data)?;
    request.allowed_urls.push(format!("http://127.0.0.1:{port}"));
    block_on(provider.start_vm(&request))?;
    assert_eq!(guest.run("cat /root/copy")?, "hello");
    ensure!(guest.run("cloud-init status --wait")?.ends_with("status: done"));
    assert_eq!(guest.run("systemctl is-system-running --wait || systemctl --failed")?, "running");
    guest.run("systemctl is-active ssh; test ! -e /usr/sbin/policy-rc.d; modprobe tun; bash -c 'curl -V; jq -V'")?;
    println!("{}", guest.run("systemd-analyze blame | head; systemd-analyze critical-chain ssh.service")?);
    block_on(provider.stop_vm(&request.id, timeout())).map_err(anyhow::Error::msg)?;
    ensure!(guest.has_shut_down()?);
    Ok(())
}

/// Other implementations of the market write the cloud-config themselves, and rely on the bidder's files and units.
#[test]
fn a_foreign_cloud_config_finds_what_the_protocol_promises() -> Result<()> {
    let env = RentalEnv::start(&[])?;
    env.rent(serde_json::json!({"name": "foreign", "userData": include_str!("foreign-cloud-config.yaml")}))?;
    let output = env.ssh("foreign", "cat /root/probe")?.ok()?;
    assert_eq!(output, "bootcmd\ncom.publicdomainrelay.temp.market.accept\n/usr/local/bin/dumbpipe\n3\n");
    env.release("foreign")?;
    env.teardown()
}

/// Prints the time from a request to the first byte of its command, and the time that the image alone takes to boot.
#[test]
fn the_time_to_the_first_byte_is_measured_against_the_boot() -> Result<()> {
    let host = Host::new()?;
    let provider = block_on(host.open_provider())?;
    // A background process reports as soon as sshd accepts connections.
    let (mut request, guest) = host.prepare("alone", "{}")?;
    let mut config = market_protocol::cloud_config::CloudConfig::parse(request.user_data.expose())?;
    let report = format!("echo > /dev/tcp/10.0.2.2/{}", guest.port()?);
    let script = format!("until : < /dev/tcp/127.0.0.1/22; do sleep 0.25; done; {report}");
    config.merge(market_protocol::cloud_config::CloudConfig::parse(&format!(
        "#cloud-config\nbootcmd: [[setsid, -f, bash, -c, 'exec &> /dev/null; {script}']]"
    ))?);
    request.user_data = compute_api::Secret::new(config.render());
    (request.memory_mib, request.disk_mib) = (1 << 10, 10 << 10);
    let started = Instant::now();
    block_on(provider.start_vm(&request))?;
    guest.accept()?;
    let boot = started.elapsed();
    block_on(provider.stop_vm(&request.id, Duration::ZERO)).map_err(anyhow::Error::msg)?;

    let env = RentalEnv::start(&[])?;
    let started = Instant::now();
    let command = env.cli().stream("vm run --quiet --ready-timeout 15m -- echo first-byte")?;
    command.wait_for_output("first-byte", timeout())?;
    let first_byte = started.elapsed();
    ensure!(command.wait(timeout())?.0.success());
    let verdict = if first_byte <= boot + TARGET_OVERHEAD { "met" } else { "missed" };
    println!(
        "boot to sshd: {boot:.1?}; request to first byte: {first_byte:.1?}; target of +{TARGET_OVERHEAD:?} {verdict}"
    );
    env.teardown()
}
