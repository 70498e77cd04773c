//! Rents VMs by writing Infra and EphemeralInfra records to the reference PDS with the official client.

use super::infra_sync::{COLLECTION, EPHEMERAL, INFRA, wait_for_record, workspace_kubectl};
use anyhow::{Result, ensure};
use e2e::gateway::string;
use e2e::interop::run_script;
use e2e::rental::{RentalEnv, timeout};
use e2e::{WAIT_TIMEOUT, until};
use jiff::{SignedDuration, Timestamp};
use serde_json::{Value, json};

fn write_records(env: &RentalEnv, writes: Value) -> Result<String> {
    let pds_url = env.market()?.network.pds_url();
    let input = json!({"pdsUrl": pds_url, "handle": env.tenant.handle, "password": env.password, "writes": writes});
    run_script("write-infra.ts", &input)
}

fn contracts(state: &str) -> Value {
    let (seconds, tunnels) = (timeout().as_secs(), json!([{"tag": "ssh", "port": 22, "transport": "webrtc"}]));
    json!([{"name": "web", "state": state, "vmReadyTimeoutSec": seconds, "tunnels": tunnels, "note": "kept"}])
}

mod long {
    use super::*;

    #[test]
    fn records_start_and_release_vms_and_a_time_limit_survives_a_crash() -> Result<()> {
        let env = RentalEnv::on_reference_pds(&[])?;
        let (kubectl, tenant) = (workspace_kubectl(env.market()?)?, &env.tenant);
        kubectl.apply(COLLECTION)?;
        kubectl.wait(&["infracollection/self"], "--for=condition=Ready")?;

        // The time limit counts from `createdAt`, so an old record can expire sooner than the minimum of a minute.
        let created_at = Timestamp::from_second(Timestamp::now().as_second() - 60)?;
        let job = json!({"contracts": contracts("requested"), "ttlSeconds": 7200, "createdAt": created_at});
        let writes = json!([
            {"collection": INFRA, "rkey": "shop", "fields": {"contracts": contracts("requested")}},
            {"collection": EPHEMERAL, "rkey": "job", "fields": job},
        ]);
        write_records(&env, writes)?;
        let is_deployed = |record: &Value| record["status"]["phase"] == "deployed";
        until("two deployed records", timeout(), || {
            let records = [tenant.records(INFRA)?, tenant.records(EPHEMERAL)?].concat();
            Ok(records.iter().filter(|record| is_deployed(&record["value"])).count() == 2)
        })?;
        let (shop, vm) = (wait_for_record(tenant, INFRA, "shop", is_deployed)?, env.vm("shop-web")?);
        let expected =
            json!({"name": "web", "phase": "deployed", "winner": env.bidders[0].did, "receipt": vm["receipt"]});
        ensure!(shop["status"]["contracts"] == json!([expected]) && shop["contracts"][0]["note"] == "kept", "{shop}");
        kubectl
            .until("infra/shop", |object| object["status"]["contracts"][0]["addresses"][0]["address"].is_string())?;
        ensure!(kubectl.get("infra/shop")?["status"]["contracts"][0]["expiresAt"] == string(&vm["expiresAt"])?);
        ensure!(env.machines()?.len() == 2 && env.cli().output("vm list")?.contains("job-web"));
        let login =
            ["vm", "ssh", "--transport=webrtc", "--atproto-allow-network=127.0.0.0/8", "shop-web", "--", "true"];
        env.run(&login, b"")?.ok()?;

        // A deadline after the end of the contract keeps the VM until that end.
        let patch = json!({"spec": {"ttlSeconds": 60 * 24 * 3600}}).to_string();
        kubectl.run_ok(&["patch", "ephemeralinfra/job", "--type=merge", "-p", &patch])?;
        until("an expiry in 30 days", WAIT_TIMEOUT, || {
            let expiry: Timestamp = string(&env.vm("job-web")?["expiresAt"])?.parse()?;
            Ok(Timestamp::now().duration_until(expiry).as_hours() / 24 == 29)
        })?;

        let ttl_seconds = created_at.duration_until(Timestamp::now()).as_secs() + 5;
        let deadline = created_at + SignedDuration::from_secs(ttl_seconds);
        let patch = json!({"spec": {"ttlSeconds": ttl_seconds}}).to_string();
        kubectl.run_ok(&["patch", "ephemeralinfra/job", "--type=merge", "-p", &patch])?;
        kubectl.until("ephemeralinfra/job", |object| object["status"]["expiresAt"] == json!(deadline))?;
        env.crash_gateway()?;
        until("the deadline", WAIT_TIMEOUT, || Ok(Timestamp::now() > deadline))?;
        env.restart_gateway()?;
        let job = wait_for_record(tenant, EPHEMERAL, "job", |record| record["status"]["phase"] == "ended")?;
        ensure!(job["status"]["endReason"] == "deadline", "{job}");
        until("the release of the expired VM", timeout(), || Ok(env.machines()?.len() == 1))?;
        wait_for_record(tenant, INFRA, "self", |record| record["index"]["recentEnded"][0]["rkey"] == "job")?;
        ensure!(env.vm("shop-web")?["id"] == vm["id"], "the restart has replaced the other VM");

        let writes = json!([{"collection": INFRA, "rkey": "shop", "fields": {"contracts": contracts("released")}}]);
        assert_eq!(write_records(&env, writes)?.trim(), "validated 3 records");
        env.wait_for_no_machines()?;
        wait_for_record(tenant, INFRA, "shop", |record| record["status"]["phase"] == "released")?;

        // Deleting the account does not wait for the finalizers of its objects, and still releases their VMs.
        let patch = json!([{"op": "replace", "path": "/spec/contracts/0/state", "value": "Requested"}]).to_string();
        kubectl.run_ok(&["patch", "infra/shop", "--type=json", "-p", &patch])?;
        env.market()?.wait_for_winner()?;
        let server = &env.market()?.gateway.env;
        server.run(&["admin", "account", "delete", tenant.did.as_str(), "--yes"])?;
        until("the removal of the account", WAIT_TIMEOUT, || {
            Ok(server.root_kubectl().names(&["workspaces"])?.is_empty())
        })?;
        env.teardown()
    }
}
