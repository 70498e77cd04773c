//! The vendors' own clients against the simulated cloud, and the example for EC2 against moto.

use anyhow::{Context, Result, ensure};
use cloud::{Driver, DriverOptions};
use e2e::gateway::block_on;
use e2e::ingress::free_port;
use e2e::{WAIT_TIMEOUT, until};
use serde_json::json;
use simulated_cloud::{REGION, SimulatedCloud, TOKEN};
use std::fs;
use std::net::{Ipv4Addr, TcpStream};
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use test_support::ProcessGuard;

const WORKSPACE: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../../..");
/// The AWS account that publishes Debian's images.
const DEBIAN_ACCOUNT: &str = "136693071363";

/// The directory of the Python packages.
fn packages() -> Result<PathBuf> {
    let directory = std::env::var_os("E2E_CLOUD_CLIENTS");
    Ok(directory.context("E2E_CLOUD_CLIENTS is not set: run `cargo xtask e2e cloud`")?.into())
}

/// Returns a Python without the proxies and the credentials of this environment.
fn python() -> Result<Command> {
    let executable = Command::new("python3").args(["-c", "import sys; print(sys.executable)"]).output()?.stdout;
    let mut command = Command::new(String::from_utf8(executable)?.trim());
    command.env_clear().env("PYTHONPATH", packages()?).env("AWS_EC2_METADATA_DISABLED", "true");
    Ok(command)
}

#[test]
fn the_vendors_clients_work_with_the_simulated_cloud() -> Result<()> {
    for client in ["hcloud", "pydo"] {
        let cloud = SimulatedCloud::start(None)?;
        cloud.set_sold_out(&["large"]);
        let script = Path::new(WORKSPACE).join("tests/interop/cloud_clients.py");
        ensure!(
            python()?.arg(script).args([client, cloud.url(), TOKEN, REGION]).status()?.success(),
            "{client} failed"
        );
        assert!(cloud.history().iter().all(|vm| vm.is_firewalled));
        assert_eq!((cloud.history().len(), cloud.vms().len()), (4, 0));
    }
    Ok(())
}

fn write_script(path: &Path, body: &str) -> Result<()> {
    fs::write(path, format!("#!/bin/sh\n{body}\n"))?;
    Ok(fs::set_permissions(path, fs::Permissions::from_mode(0o755))?)
}

#[test]
fn the_example_for_ec2_conforms() -> Result<()> {
    let directory = tempfile::tempdir()?;
    let images = directory.path().join("images.json");
    let image = json!({
        "ami_id": "ami-0123456789abcdef0", "name": "debian-13-amd64-20260101-1", "owner_id": DEBIAN_ACCOUNT,
        "architecture": "x86_64", "state": "available", "public": true, "root_device_name": "/dev/xvda",
    });
    fs::write(&images, json!([image]).to_string())?;
    let port = free_port()?;
    let mut moto = python()?;
    moto.args(["-m", "moto.server", "-H", "127.0.0.1", "-p", &port.to_string()]).stderr(Stdio::null());
    moto.env("MOTO_AMIS_PATH", images).env("MOTO_EC2_ENABLE_INSTANCE_TYPE_VALIDATION", "true");
    let _moto = ProcessGuard::spawn(&mut moto);
    until("moto", WAIT_TIMEOUT, || Ok(TcpStream::connect((Ipv4Addr::LOCALHOST, port)).is_ok()))?;

    // This `aws` knows only moto.
    let home = directory.path().display();
    let aws = directory.path().join("aws");
    let variables = format!(
        "HOME='{home}' PYTHONPATH='{}' AWS_EC2_METADATA_DISABLED=true AWS_ACCESS_KEY_ID=dummy AWS_SECRET_ACCESS_KEY=dummy",
        packages()?.display()
    );
    let interpreter = python()?.get_program().display().to_string();
    write_script(
        &aws,
        &format!(r#"exec env -i {variables} '{interpreter}' -m awscli --endpoint-url http://127.0.0.1:{port} "$@""#),
    )?;
    let program = directory.path().join("ec2");
    write_script(&program, &format!(r#"PATH='{home}':$PATH exec '{WORKSPACE}/examples/cloud/ec2.sh' "$@""#))?;
    let mut options = DriverOptions::new(Driver::Command);
    options.program = Some(program);
    options.region = Some("us-east-1".to_owned());
    block_on(cloud::conformance::run(&*options.open(None).map_err(anyhow::Error::msg)?));

    let query = |arguments: &str| -> Result<serde_json::Value> {
        let output = Command::new(&aws)
            .args(["ec2", "--region=us-east-1", "--output=json"])
            .args(arguments.split(' '))
            .output()?;
        Ok(serde_json::from_slice(&output.stdout)?)
    };
    let groups = query("describe-security-groups --group-names socialweb-computer-nodes")?;
    assert_eq!(groups["SecurityGroups"][0]["IpPermissions"], json!([]));
    let instance = query("describe-instances")?["Reservations"][0]["Instances"][0].take();
    assert_eq!(instance["SecurityGroups"][0]["GroupName"], "socialweb-computer-nodes");
    assert!(instance["IamInstanceProfile"].is_null());
    let id = e2e::gateway::string(&instance["InstanceId"])?;
    let attribute = query(&format!("describe-instance-attribute --attribute userData --instance-id {id}"))?;
    assert_eq!(attribute["UserData"]["Value"], data_encoding::BASE64.encode(cloud::conformance::USER_DATA.as_bytes()));
    Ok(())
}
