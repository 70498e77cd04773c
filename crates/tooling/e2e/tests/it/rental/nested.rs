//! Tests that a rented VM can rent further VMs as its owner's agent, and that they end with it.

use anyhow::{Context, Result, ensure};
use atproto::Url;
use atproto::http::Request;
use e2e::gateway::{send, string};
use e2e::rental::{RentalEnv, is_debian, timeout};
use e2e::{Machine, until};
use market_protocol::RecordType;
use market_protocol::records::guest::R2Released;
use market_protocol::records::{Accept, Association, Endorsement};
use serde_json::Value;

/// Rents the VM `outer`, which rents the VM `inner`. Returns the former.
fn rent_nested(env: &RentalEnv) -> Result<Machine> {
    env.run(&["vm", "run", "--name=outer", "--hold", "--expires-in=2h", "--allow-renting"], b"")?.ok()?;
    let outer = env.machines()?.pop().context("there is no VM")?;
    let output = env.ssh("outer", "socialweb-computer vm run --name=inner --hold -- 'echo $((6 * 7))'")?.ok()?;
    assert_eq!(output.trim(), "42");
    assert_eq!(env.machines()?.len(), 2);

    // The owner has one contract, and the association is limited to it.
    let associations = env.tenant.records(Association::NSID)?;
    assert_eq!((associations.len(), env.tenant.records(Accept::NSID)?.len()), (1, 1));
    let text = associations[0].to_string();
    ensure!(text.contains(Accept::NSID) && text.contains("expiresAt"), "{text}");
    Ok(outer)
}

fn wait_for_no_association(env: &RentalEnv) -> Result<()> {
    until("the deletion of the association", timeout(), || {
        Ok(env.tenant.records(Association::NSID)?.is_empty() && env.tenant.records(Endorsement::NSID)?.is_empty())
    })
}

mod long {
    use super::*;

    #[test]
    fn releasing_a_vm_releases_the_vms_that_it_rented() -> Result<()> {
        let env = RentalEnv::start(&[])?;
        rent_nested(&env)?;
        let agent = string(&env.tenant.records(Association::NSID)?[0]["value"]["agent"])?;
        let plc_url: Url = string(&env.cli().json("dev status")?["network"]["plc"])?.parse()?;
        env.release("outer")?;
        let status = send(Request::get(plc_url.join(&format!("/{agent}"))?))?.status;
        ensure!(status == 410, "the VM's DID is not tombstoned: {status}");
        let replies = env.bidders.iter().map(|bidder| bidder.records(R2Released::NSID)).collect::<Result<Vec<_>>>()?;
        let replies = Value::from(replies.concat()).to_string();
        ensure!(replies.contains(r#""ok":true"#), "the VM did not report that it released its VMs: {replies}");
        env.wait_for_no_machines()?;
        wait_for_no_association(&env)?;

        // Waiting for the bidder's next poll is slow. The tests of market-protocol cover the same decision.
        if is_debian() {
            rent_nested(&env)?.kill()?;
            env.wait_for_no_machines()?;
            wait_for_no_association(&env)?;
        }
        env.teardown()
    }
}
