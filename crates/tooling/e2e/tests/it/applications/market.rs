//! MarketBidder and MarketRequester objects govern the two parties to the rental of a VM.
//!
//! A *bidder* rents out VMs, and advertises itself with a public *offering* record. The *requester* is the part of the
//! cluster server that rents them.

use super::*;
use crate::FAST_SCALE_DOWN;
use e2e::market::{Bidder, Market};
use std::process::Command;
use store::{KeyRange, Op, Txn};

const OFFERING: &str = "com.publicdomainrelay.temp.market.offering";
const RFP: &str = "com.publicdomainrelay.temp.market.rfp";

/// Runs `kubectl edit` with sed as the editor.
fn edit(kubectl: &Kubectl, object: &str, sed_script: &str) -> Result<()> {
    let home = tempfile::tempdir()?;
    let mut command = Command::new(kubectl.program());
    command.args(["edit", object]).env("KUBECONFIG", kubectl.kubeconfig()).env("HOME", home.path());
    let output = command.env("KUBE_EDITOR", format!("sed -i {sed_script}")).output()?;
    ensure!(String::from_utf8_lossy(&output.stdout).contains("edited"), "{output:?}");
    Ok(())
}

fn offering(bidder: &Bidder) -> Result<Value> {
    Ok(bidder.account.records(OFFERING)?[0]["value"].clone())
}

fn wait_for_offering(bidder: &Bidder, field: &str, expected: Value) -> Result<()> {
    until(&format!("an offering with {field} {expected}"), WAIT_TIMEOUT, || Ok(offering(bidder)?[field] == expected))
}

/// Removes the objects of the API group from the store of a stopped bidder.
fn delete_application_objects(bidder: &Bidder) -> Result<()> {
    let encryption =
        vault::Encryption::new(bidder.state().join("store"), bidder.state().join("encryption.key"), &["vault/"]);
    e2e::gateway::block_on(async {
        let (store, range) = (encryption.open()?, KeyRange::prefix("r/apps.socialweb.computer/"));
        ensure!(store.count(&range, None).await? > 0, "the store has no application objects");
        store.commit(Txn { conditions: Vec::new(), ops: vec![Op::DeleteRange { range }] }).await?;
        Ok(())
    })
}

mod long {
    use super::*;

    #[test]
    fn edits_suspend_both_parties_while_the_vm_runs_on() -> Result<()> {
        let market = Market::simulated(1, &[])?;
        let (bidder, root) = (&market.bidders[0], market.gateway.env.root_kubectl());
        let (api, tenant) = (bidder.kubectl(), market.cluster("app", FAST_SCALE_DOWN)?);
        create_pod(&tenant)?;
        tenant.wait(&["pod/sleeper"], "--for=condition=Ready")?;
        let machine_ids = || anyhow::Ok(bidder.machines()?.iter().map(e2e::Machine::id).collect::<Vec<_>>());
        let vm = machine_ids()?;

        edit(&api, BIDDER, "/^..suspend:/s/false/true/")?;
        api.wait(&[BIDDER], "--for=condition=Suspended")?;
        assert_eq!(bidder.status()?["suspended"], true);
        wait_for_offering(bidder, "appliesTo", json!([]))?;

        // Deleted children and a deleted root return.
        for (object, reason, text) in [
            ("component/bidder", "ChildRestored", "Component bidder"),
            ("componentlink/bidder-to-vault", "ChildRestored", "ComponentLink bidder-to-vault"),
            (BIDDER, "RootRestored", "Recreated"),
        ] {
            let uid = api.get(object)?["metadata"]["uid"].clone();
            api.run_ok(&["delete", object, "--wait=false"])?;
            wait_for(&api, object, |restored| restored["metadata"]["uid"] != uid)?;
            wait_for_event(&api, reason, text)?;
        }
        wait_for_phase(&api, BIDDER, "Suspended")?;

        // Without its link, the bidder cannot publish that it has resumed.
        patch(&api, BIDDER, json!({"disabledLinks": ["bidder-to-repository"], "suspend": false}))?;
        let denial = "no ComponentLink allows bidder to call repository";
        wait_for_event(&api, "LinkDenied", denial)?;
        until("the denial in `bidder status`", WAIT_TIMEOUT, || {
            Ok(string(&bidder.status()?["message"])?.contains(denial))
        })?;
        assert_eq!(offering(bidder)?["appliesTo"], json!([]));
        patch(&api, BIDDER, json!({"disabledLinks": []}))?;
        wait_for_phase(&api, BIDDER, "Running")?;
        until("a new offering", WAIT_TIMEOUT, || Ok(offering(bidder)?["appliesTo"] != json!([])))?;

        patch(&root, REQUESTER, json!({"suspend": true, "gracePeriodSeconds": 600}))?;
        wait_for_phase(&root, REQUESTER, "Suspended")?;
        assert_eq!(root.get("component/requester")?["spec"]["requester"]["gracePeriodSeconds"], 600);
        try_patch(&root, REQUESTER, json!({"profile": {"bidWindowSeconds": 1}}))?
            .expect_error("--market-bid-window")?;
        let (requests, waiting) = (market.tenant.records(RFP)?, market.cluster("waiting", &[])?);
        create_pod(&waiting)?;
        wait_for_event(&waiting, "NotTriggerScaleUp", "spec.suspend of the MarketRequester")?;
        ensure!(market.tenant.records(RFP)?.iter().all(|request| requests.contains(request)));

        tenant.run_ok(&["exec", "sleeper", "--", "true"])?;
        assert_eq!(machine_ids()?, vm);
        // The suspended requester still releases the VM.
        tenant.run_ok(&["delete", "pod/sleeper"])?;
        market.teardown()
    }

    #[test]
    fn a_bidders_edits_apply_at_once_and_last_until_their_flag_changes() -> Result<()> {
        let market = Market::simulated(1, &[])?;
        let (bidder, api) = (&market.bidders[0], market.bidders[0].kubectl());
        let settings = || {
            let status = bidder.status()?;
            anyhow::Ok(json!([
                status["capacity"]["cpus"],
                status["capacity"]["memoryMib"],
                status["policy"],
                status["suspended"]
            ]))
        };
        try_patch(&api, BIDDER, json!({"capacity": {"cpus": 0}}))?.expect_error("must be from 1 to 4096")?;
        try_patch(&api, BIDDER, json!({"policy": {"name": "missing"}}))?.expect_error("unknown policy")?;
        patch(&api, BIDDER, json!({"capacity": {"cpus": 9, "memoryMiB": 2048}, "policy": {"name": "open"}}))?;
        wait_for_phase(&api, BIDDER, "Running")?;
        wait_for_offering(bidder, "maxCpus", json!(9))?;

        bidder.run("bidder suspend")?.ok()?;
        assert_eq!(api.get(BIDDER)?["spec"]["suspend"], true);
        assert_eq!(settings()?, json!([9, 2048, "open", true]));
        bidder.stop()?;
        bidder.start_with(&["--cpus=6"])?;
        assert_eq!(settings()?, json!([6, 2048, "open", true]));

        // An older version stored no application objects, and kept the suspension in the MarketIdentity.
        bidder.stop()?;
        delete_application_objects(bidder)?;
        bidder.start()?;
        assert_eq!(settings()?, json!([4, 4096, "bidder-tangled-vouch", true]));
        assert_eq!(api.get(BIDDER)?["spec"]["suspend"], true);
        bidder.run("bidder resume")?.ok()?;
        assert_eq!((&api.get(BIDDER)?["spec"]["suspend"], &settings()?[3]), (&json!(false), &json!(false)));
        market.teardown()
    }
}
