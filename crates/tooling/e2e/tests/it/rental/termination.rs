//! Tests that the renter of a VM learns why it ended, from the VM's host (the *bidder*).

use anyhow::{Context, Result, ensure};
use e2e::gateway::{block_on, string};
use e2e::rental::{RentalEnv, timeout};
use e2e::{Machine, until};
use market_protocol::RecordType;
use market_protocol::records::{Rfp, Vm};
use serde_json::{Value, json};
use std::fs;
use std::io::Write;
use std::process::Command;

/// Runs a command in a ready VM with OpenSSH, which accepts only the published host key. Returns its output.
fn ssh(env: &RentalEnv, vm: &Value, command: &str) -> Result<String> {
    let ticket: links::Ticket = string(&vm["addresses"][0]["address"])?.parse()?;
    let options = links::Options { relays: ticket.relays().cloned().collect(), ..links::Options::default() };
    let endpoint = block_on(links::Endpoint::bind(links::SecretKey::generate(), options))?;
    let listener = block_on(tokio::net::TcpListener::bind("127.0.0.1:0"))?;
    let port = listener.local_addr()?.port().to_string();
    let mut proxy = tokio::task::JoinSet::new();
    block_on(async { proxy.spawn(links::dumbpipe::proxy(listener, endpoint.client(ticket))) });

    let (mut key_file, known_hosts) = (tempfile::NamedTempFile::new()?, tempfile::NamedTempFile::new()?);
    key_file.write_all(string(&env.call("getSshKey", &json!({"name": vm["name"]}))?["privateKey"])?.as_bytes())?;
    fs::write(&known_hosts, format!("* ssh-ed25519 {}\n", string(&vm["hostKeys"][0]["publicKey"])?))?;
    let mut ssh = Command::new("timeout");
    ssh.args([&timeout().as_secs().to_string(), "ssh", "-F/dev/null", "-oBatchMode=yes", "-oIdentitiesOnly=yes"]);
    ssh.args(["-oStrictHostKeyChecking=yes", &format!("-oUserKnownHostsFile={}", known_hosts.path().display())]);
    let output = ssh.arg("-i").arg(key_file.path()).args(["-p", &port, "root@127.0.0.1", command]).output()?;
    ensure!(output.status.success(), "`{command}` failed: {}", String::from_utf8_lossy(&output.stderr));
    Ok(String::from_utf8(output.stdout)?)
}

/// Requests a VM, and returns it as soon as its VMM runs.
fn start_vm(env: &RentalEnv, name: &str) -> Result<Machine> {
    env.call("requestVm", &json!({"request": {"name": name}, "secrets": []}))?;
    env.wait_for_phase(name, "Starting")?;
    let running = || Ok::<_, anyhow::Error>(env.machines()?.pop().filter(|vm| matches!(vm.process(), Ok(Some(_)))));
    until("the VMM", timeout(), || Ok(running()?.is_some()))?;
    running()?.context("the VM is gone")
}

fn wait_for_reason(env: &RentalEnv, name: &str) -> Result<String> {
    let vm = env.wait_for_phase(name, "Ended")?;
    env.wait_for_no_machines()?;
    string(&vm["end"]["termination"]).with_context(|| format!("the rental is {vm}"))
}

mod long {
    use super::*;

    #[test]
    fn a_power_off_and_a_killed_vmm_reach_the_requester() -> Result<()> {
        let env = RentalEnv::start(&[])?;
        let invalid = json!({"request": {"name": "invalid", "userData": "#cloud-config\nruncmd: {"}, "secrets": []});
        let error = format!("{:#}", env.call("requestVm", &invalid).unwrap_err());
        ensure!(error.contains("not a valid cloud-config"), "{error}");
        ensure!(env.vm("invalid").is_err(), "the request was stored");
        for collection in [Rfp::NSID, Vm::NSID] {
            ensure!(env.tenant.records(collection)?.is_empty(), "a {collection} record was written");
        }

        let user_data =
            "#cloud-config\nwrite_files: [{path: /etc/socialweb-computer/guest-tools/socialweb-computer}]\n";
        let vm = env.rent(json!({"name": "polite", "vmName": "polite-1", "userData": user_data}))?;
        let script = "hostname; test -x /usr/local/bin/socialweb-computer && \
                      guest-login.sh token $(jq -r .audience /etc/socialweb-guest-agent/bidder.json) | tr -cd .";
        // A JWT has two dots.
        let output = ssh(&env, &vm, &format!("PATH=/usr/local/bin:$PATH; {script}"))?;
        assert_eq!(output, "polite-1\n..");
        let bidder = env.bidders.iter().find(|bidder| vm["bidder"] == bidder.did.as_str()).context("no such bidder")?;
        let state_dir = env.cli().state().join("dev").join(&bidder.handle);
        let status =
            env.run(&["bidder", "status", "--output=json", "--state-dir", &state_dir.to_string_lossy()], b"")?;
        let status: Value = serde_json::from_str(&status.ok()?)?;
        let listed = &status["vms"][0];
        ensure!(listed["kind"] == "General" && listed["memoryMib"] == 1024 && listed["diskMib"] == 10240, "{status}");
        // The connection may end before the command does.
        let power_off = ssh(&env, &vm, "systemctl poweroff");
        assert_eq!(wait_for_reason(&env, "polite").with_context(|| format!("{power_off:?}"))?, "guest_poweroff");

        start_vm(&env, "killed")?.kill()?;
        assert_eq!(wait_for_reason(&env, "killed")?, "vmm_exited");

        // Under `dev up`, the bidders run in the gateway's process.
        let machine = start_vm(&env, "unobserved")?;
        env.crash_gateway()?;
        machine.kill()?;
        env.restart_gateway()?;
        assert_eq!(wait_for_reason(&env, "unobserved")?, "vmm_exited");
        env.teardown()
    }
}
