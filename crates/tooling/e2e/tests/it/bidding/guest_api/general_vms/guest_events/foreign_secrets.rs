//! Tests secrets between this program and other implementations, whose guests fetch them with a script. The script and
//! the guest agent signal each other with files.

use super::{Fixture, Guest, Running, SECRET, SECRET_PATH};
use anyhow::{Context, Result, ensure};
use e2e::gateway::{block_on, send};
use e2e::{WAIT_TIMEOUT, until};
use market_protocol::RecordType;
use market_protocol::records::WorkloadIdentity;
use market_protocol::records::guest::{Secrets, SecretsSource};
use rental::Request;
use runtime::{Shutdown, TaskSet};
use serde_json::{Value, json};
use std::fs::{self, Permissions};
use std::os::unix::fs::PermissionsExt;

const CONFIG_PATH: &str = "/etc/socialweb-guest-agent/secrets.json";
const READY_PATH: &str = "/run/socialweb-guest-agent/secrets.ready";
const REQUEST_PATH: &str = "/run/socialweb-guest-agent/secrets.request";

impl Guest {
    fn edit_config(&self, edit: impl FnOnce(&mut Value)) -> Result<()> {
        let mut config = serde_json::from_slice(&fs::read(self.root.path(CONFIG_PATH))?)?;
        edit(&mut config);
        self.root.write(CONFIG_PATH, &config.to_string())
    }

    fn write_with_mode(&self, path: &str, content: &str, mode: u32) -> Result<()> {
        self.root.write(path, content)?;
        Ok(fs::set_permissions(self.root.path(path), Permissions::from_mode(mode))?)
    }
}

fn sealed_request(name: &str) -> Request {
    let mut request = Request::new(name);
    request.sealed_secrets = true;
    request
}

#[test]
fn our_agent_serves_another_requesters_configuration() -> Result<()> {
    let (fixture, mut tasks) = (Fixture::new()?, TaskSet::new(Shutdown::new()));
    let (_bidder, rentals) = (fixture.start_bidder()?, fixture.start_requester(false, &mut tasks)?);
    let mut rent = |name: &str, has_script: bool| -> Result<Guest> {
        let guest = fixture.rent_without_agent(&rentals, sealed_request(name))?;
        guest.edit_config(|config| *config = json!({"fallback": "sealed", "getSecrets": has_script}))?;
        block_on(async { guest_agent::start_service(&guest.agent, &mut tasks) });
        Ok(guest)
    };
    let (succeeding, failing) = (rent("succeeding", true)?, rent("failing", true)?);
    let mut waiting_unit = Running(succeeding.root.command(&["socialweb-guest-agent", "wait-secrets"]).spawn()?);
    fixture.expect_secret(&rentals, &rent("scriptless", false)?, SecretsSource::Sealed)?;
    ensure!(waiting_unit.0.try_wait()?.is_none(), "wait-secrets has not waited");
    assert_eq!(fixture.tenant.records(Secrets::NSID)?.len(), 1, "an agent has not waited for the script");

    succeeding.write_with_mode(SECRET_PATH, SECRET, 0o400)?;
    succeeding.root.write("/run/ready.part", "getSecrets 1\n")?;
    fs::rename(succeeding.root.path("/run/ready.part"), succeeding.root.path(READY_PATH))?;
    fixture.expect_secret(&rentals, &succeeding, SecretsSource::GetSecrets)?;
    until("wait-secrets", WAIT_TIMEOUT, || Ok(waiting_unit.0.try_wait()?.is_some_and(|status| status.success())))?;

    failing.root.write(REQUEST_PATH, "")?;
    fixture.expect_secret(&rentals, &failing, SecretsSource::Sealed)?;
    assert_eq!(fs::read_to_string(failing.root.path(READY_PATH))?, "sealed 1\n");

    // Such a requester fetches the keys of the bid's issuer with an ordinary HTTP client.
    let identities = fixture.host.account.records(WorkloadIdentity::NSID)?;
    let issuer = identities[0]["value"]["issuer_uri"].as_str().context("no issuer")?;
    let keys = send(atproto::http::Request::get(format!("{issuer}/.well-known/keys").parse()?))?;
    let key: atproto::keys::Jwk = serde_json::from_value(keys.json::<Value>().context("no JSON")?["keys"][0].take())?;
    let token = super::wait(failing.agent.control_plane().token(&failing.agent.config().audience))??;
    let token = atproto::jwt::Unverified::<Value>::parse(token.expose()).context("no JWT")?;
    ensure!(token.is_signed_by(&key.public_key()?) && token.claims["iss"] == issuer);
    fixture.relay.teardown()
}

#[test]
fn our_script_serves_another_bidders_guest_without_a_public_url() -> Result<()> {
    let (fixture, mut tasks) = (Fixture::new()?, TaskSet::new(Shutdown::new()));
    let (_bidder, rentals) = (fixture.start_bidder()?, fixture.start_requester(true, &mut tasks)?);
    let guest = fixture.rent_without_agent(&rentals, Request::new("ticket"))?;
    guest.edit_config(|config| config["url"] = Value::Null)?;
    let _script = guest.run_fetch_script()?;
    fixture.expect_secret(&rentals, &guest, SecretsSource::GetSecrets)?;
    assert_eq!(fs::read_to_string(guest.root.path(READY_PATH))?, "getSecrets 1\n");

    // The call fails, and each reading of this guest's clock is 100 seconds later.
    let guest = fixture.rent_without_agent(&rentals, sealed_request("unreachable"))?;
    guest.edit_config(|config| config["url"] = format!("{}-missing", config["url"].as_str().unwrap()).into())?;
    let clock = "#!/bin/sh\necho >> \"$0.calls\"\necho $(($(wc -l < \"$0.calls\") * 100))\n";
    guest.write_with_mode("/usr/local/bin/date", clock, 0o755)?;
    let _script = guest.run_fetch_script()?;
    until("the request for sealed secrets", WAIT_TIMEOUT, || Ok(guest.root.path(REQUEST_PATH).exists()))?;
    ensure!(!guest.root.path(READY_PATH).exists());
    fixture.relay.teardown()
}
