//! Tests the delivery of secret files to a rented VM.

use super::requested_image::ServedImage;
use anyhow::{Result, ensure};
use atproto::xrpc::Call;
use e2e::gateway::{block_on, string};
use e2e::market::Account;
use e2e::rental::{RentalEnv, timeout};
use market_protocol::RecordType;
use market_protocol::records::guest::SecretsApplied;
use serde_json::{Value, json};

const SECRET: &str = "correct-horse-battery-staple";

/// Returns the records of all of an account's collections.
fn all_records(account: &Account) -> Result<Value> {
    let describe = Call::query("com.atproto.repo.describeRepo").param("repo", &account.did);
    let description: Value = block_on(account.pds.call(&describe))?;
    let mut records = json!({});
    for collection in description["collections"].as_array().into_iter().flatten() {
        let collection = string(collection)?;
        records[&collection] = account.records(&collection)?.into();
    }
    Ok(records)
}

mod long {
    use super::*;

    #[test]
    fn a_vm_has_its_secrets_before_its_commands_run_and_no_record_holds_them() -> Result<()> {
        let env = RentalEnv::start(&[])?;
        // The same VM tests requested images, which saves a boot.
        let image = ServedImage::start()?;
        image.check_wrong_digest_gets_no_bid(&env)?;
        let request = json!({
            "name": "secretive",
            "image": image.reference(),
            "readyTimeoutSeconds": timeout().as_secs(),
            "userData": "#cloud-config\nruncmd:\n- [cp, /etc/app/token, /root/copy]\n",
        });
        let secrets = json!([
            {"path": "/etc/app/token", "value": format!("{SECRET}\n"), "mode": "0400"},
            {"path": "/root/empty", "value": ""},
        ]);
        env.call("requestVm", &json!({"request": request, "secrets": secrets}))?;
        let vm = env.wait_for_phase("secretive", "Ready")?;
        image.check_booted(&env)?;
        let output = env.ssh("secretive", "stat -c %a /etc/app/token /root/empty; cat /root/copy")?.ok()?;
        assert_eq!(output.split_whitespace().collect::<Vec<_>>(), ["400", "600", SECRET]);

        let bidder = env.bidders.iter().find(|bidder| vm["bidder"] == bidder.did.as_str()).unwrap();
        let of_tenant = all_records(&env.tenant)?;
        let of_bidder = all_records(bidder)?;
        assert_eq!(of_bidder[SecretsApplied::NSID][0]["value"]["via"], "getSecrets");
        ensure!(!json!([of_tenant, of_bidder, vm]).to_string().contains(SECRET), "the secret is public");
        env.release("secretive")?;
        env.teardown()
    }
}
