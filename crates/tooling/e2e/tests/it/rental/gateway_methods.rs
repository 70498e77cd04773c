//! Tests the limits that the gateway puts on rentals: ownership, the number of VMs, expiry and suspension.
//!
//! No test waits for a VM to boot.

use anyhow::{Result, ensure};
use atproto::xrpc::Call;
use e2e::gateway::{outcome, output, string};
use e2e::rental::RentalEnv;
use e2e::{Artifacts, Kubectl};
use jiff::{SignedDuration, Timestamp};
use serde_json::{Value, json};
use std::path::Path;

fn request(env: &RentalEnv, name: &str) -> Result<Value> {
    env.call("requestVm", &json!({"request": {"name": name, "memory": "256M"}}))
}

fn assert_refused(result: Result<Value>, expected: &str) {
    let error = format!("{:#}", result.unwrap_err());
    assert!(error.contains(expected), "{error}");
}

#[test]
fn rentals_are_private_limited_and_end_at_expiry_or_suspension() -> Result<()> {
    let env = RentalEnv::start(&["--account-max-vms=1"])?;
    let id = string(&request(&env, "web")?["id"])?;
    assert_refused(request(&env, "web"), "a VM named web already exists");
    assert_refused(request(&env, "other"), "limit of 1 VMs");

    let (stranger, nsid) = (env.sign_in("second.test")?, |method| format!("computer.socialweb.vm.{method}"));
    let input = json!({"name": "web", "id": id});
    let procedures = ["releaseVm", "renewVm", "getSshKey", "connectTunnel", "startService"]
        .map(|method| Call::procedure(&nsid(method)).json(&input));
    for call in procedures.into_iter().chain([Call::query(&nsid("getVm")).param("name", "web").param("id", &id)]) {
        assert_eq!(outcome(&env.send_as(&stranger, &call)?), "404 NotFound");
    }
    assert_eq!(output(&env.send_as(&stranger, &Call::query(&nsid("listVms")))?)?["vms"], json!([]));

    let renew = |time: Timestamp| env.call("renewVm", &json!({"name": "web", "expiresAt": time}));
    assert_refused(renew(Timestamp::UNIX_EPOCH), "in the past");
    assert_refused(renew(Timestamp::now() + SignedDuration::from_hours(31 * 24)), "the VM's contract ends at");
    renew(Timestamp::now() + SignedDuration::from_secs(5))?;
    assert_eq!(env.wait_for_phase("web", "Ended")?["end"]["expired"], true);
    assert_refused(env.call("getSshKey", &input), "has ended");

    // The name and the place in the limit are free again.
    ensure!(request(&env, "web")?["id"] != id.as_str(), "the ID was reused");
    let has_vm = || Ok(env.vm("web")?["receipt"].is_string() && !env.machines()?.is_empty());
    e2e::until("the VM", e2e::rental::timeout(), has_vm)?;

    // The operator deletes the contracts of the ended and of the running VM.
    let state = string(&env.cli().json("dev status")?["state"])?;
    let kubeconfig = Path::new(&state).join("admin.kubeconfig");
    let operator = Kubectl::new(&Artifacts::from_environment()?.kubectl, env.cli().home(), kubeconfig);
    operator.run_ok(&["delete", "computecontracts", "--all"])?;
    assert_eq!(env.machines()?.len(), 0);
    let list = || output(&env.send_as(&env.cookie, &Call::query(&nsid("listVms")))?);
    e2e::until("an empty list", e2e::rental::timeout(), || Ok(list()?["vms"] == json!([])))?;

    request(&env, "web")?;
    e2e::until("the VM", e2e::rental::timeout(), has_vm)?;
    env.run(&["admin", "account", "suspend", env.tenant.did.as_str(), "--state", &state], b"")?.ok()?;
    env.teardown()
}
