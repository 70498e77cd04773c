//! The end of a person's access, and the limits of such an account.

use super::mock::{Issuer, Product};
use super::{Fixture, did_of, expect_refusal, log_in, sign_in, try_sign_in};
use anyhow::Result;
use atproto::Did;
use e2e::gateway::{Credential, GatewayEnv, User, outcome, string};
use e2e::{Kubectl, WAIT_TIMEOUT, until};
use jiff::{SignedDuration, Timestamp};
use serde_json::json;

const FLAGS: &[&str] = &["--allow-account=first.test", "--tombstone-sweep-interval=1s"];

fn session_outcome(gateway: &GatewayEnv, credential: &Credential) -> Result<String> {
    gateway.outcome(credential, "getSession", &json!({}))
}

fn wait_for_outcome(gateway: &GatewayEnv, credential: &Credential, expected: &str) -> Result<()> {
    until(expected, WAIT_TIMEOUT, || Ok(session_outcome(gateway, credential)? == expected))
}

fn wait_for_revocation(kubectl: &Kubectl, resource: &str) -> Result<()> {
    until("the revocation", WAIT_TIMEOUT, || {
        Ok(kubectl.run(&["get", resource])?.errors.contains("You must be logged in"))
    })
}

/// Returns a command-line session that selects the account `owner`.
fn member_session(gateway: &GatewayEnv, browser: &Credential, owner: &str) -> Result<Credential> {
    let Credential::Bearer(token) = gateway.device_login(browser, &did_of(gateway, browser)?)? else {
        anyhow::bail!("the login has no bearer token");
    };
    Ok(Credential::Bearer(::gateway::select_account(&token, Some(&owner.parse()?))))
}

fn create_token(gateway: &GatewayEnv, creator: &Credential) -> Result<Credential> {
    let created = gateway.call(creator, "createToken", &json!({"name": "ci", "clusters": ["*"]}))?;
    Ok(Credential::Bearer(string(&created["token"])?))
}

mod long {
    use super::*;

    #[test]
    fn access_ends_with_the_age_of_the_sign_in_and_an_outage_stops_no_cluster() -> Result<()> {
        let issuer = Issuer::start(Product::Keycloak)?;
        let with = |lines: &str| issuer.table("corp") + lines;
        let fixture = Fixture::start(&with("max-age = '1h'"), FLAGS)?;
        let gateway = &fixture.gateway;
        User::create(&fixture.network, "first.test")?;
        let member = gateway.sign_in("first.test")?;
        let ann = sign_in(gateway, "corp", "ann")?;
        let did = did_of(gateway, &ann)?;
        let (cli, _) = log_in(gateway, &ann)?;
        gateway.cluster(&ann, "shop")?;
        gateway.call(&ann, "addMember", &json!({"member": "first.test", "role": "view"}))?;
        let token = create_token(gateway, &ann)?;
        let password = gateway.call(&ann, "createRegistryToken", &json!({"name": "pull"}))?;
        let password = Credential::Bearer(string(&password["token"])?);

        let deadline = Timestamp::now() + SignedDuration::from_hours(1);
        let workspace = gateway.call(&ann, "getWorkspaceKubeconfig", &json!({}))?;
        for issued in [&gateway.call(&ann, "getKubeconfig", &json!({"name": "shop"}))?, &workspace] {
            assert!(string(&issued["notAfter"])?.parse::<Timestamp>()? <= deadline, "{}", issued["notAfter"]);
        }
        assert!(string(&cli.json("whoami")?["expiresAt"])?.parse::<Timestamp>()? <= deadline);
        assert_eq!(
            gateway.outcome(&ann, "getKubeconfig", &json!({"name": "shop", "noExpiry": true}))?,
            "403 Forbidden"
        );
        let workspace = gateway.kubectl(&string(&workspace["kubeconfig"])?)?;

        issuer.state().is_down = true;
        fixture.restart_with(&with("max-age = '1s'"))?;
        wait_for_outcome(gateway, &ann, "401 Unauthorized")?;
        cli.run("whoami")?.expect_error("not logged in")?;
        assert_eq!(session_outcome(gateway, &token)?, "200");
        assert_eq!(gateway.get(&password, "/v2/")?.status, 200);
        workspace.run_ok(&["get", "clusters"])?;

        fixture.restart_with(&with("max-age = '1s'\ntoken-max-age = '1s'"))?;
        wait_for_outcome(gateway, &token, "403 Forbidden")?;
        assert_eq!(gateway.get(&password, "/v2/")?.status, 403);
        wait_for_revocation(&workspace, "clusters")?;
        assert_eq!(gateway.call(&member, "getCluster", &json!({"name": "shop", "account": did}))?["phase"], "Ready");
        assert!(gateway.env.run(&["admin", "account", "get", &did])?.contains("Active"));

        issuer.state().is_down = false;
        fixture.restart_with(&with(""))?;
        assert_eq!(did_of(gateway, &sign_in(gateway, "corp", "ann")?)?, did);
        assert_eq!(session_outcome(gateway, &token)?, "200");
        cli.output("cluster get shop")?;
        fixture.gateway.env.teardown()
    }

    #[test]
    fn a_refused_sign_in_or_the_removal_of_the_issuer_ends_access_at_once() -> Result<()> {
        let issuer = Issuer::start(Product::Gitlab)?;
        let fixture = Fixture::start(&issuer.table("corp"), FLAGS)?;
        let gateway = &fixture.gateway;
        let owner = User::create(&fixture.network, "first.test")?;
        let owner_session = gateway.sign_in("first.test")?;
        let (owner_kubectl, _) = gateway.cluster(&owner_session, "shop")?;
        let bob = sign_in(gateway, "corp", "bob")?;
        gateway.call(&owner_session, "addMember", &json!({"member": did_of(gateway, &bob)?, "role": "admin"}))?;
        let as_member = member_session(gateway, &bob, owner.did.as_str())?;
        let (member_kubectl, _) = gateway.cluster(&as_member, "shop")?;
        let token = create_token(gateway, &as_member)?;
        assert_eq!(session_outcome(gateway, &token)?, "200");

        issuer.state().dropped.insert("bob".to_owned());
        expect_refusal(gateway, &try_sign_in(gateway, "corp", "bob")?, "not admitted")?;
        assert_eq!(session_outcome(gateway, &bob)?, "401 Unauthorized");
        assert_eq!(gateway.outcome(&as_member, "getCluster", &json!({"name": "shop"}))?, "401 Unauthorized");
        assert_eq!(session_outcome(gateway, &token)?, "403 Forbidden");
        wait_for_revocation(&member_kubectl, "namespaces")?;
        owner_kubectl.run_ok(&["get", "namespaces"])?;

        let ann = sign_in(gateway, "corp", "ann")?;
        let (kubectl, _) = gateway.cluster(&ann, "own")?;
        fixture.restart_with("")?;
        assert_eq!(session_outcome(gateway, &ann)?, "401 Unauthorized");
        wait_for_revocation(&kubectl, "namespaces")?;
        fixture.restart_with(&issuer.table("corp"))?;
        assert_eq!(session_outcome(gateway, &ann)?, "401 Unauthorized");
        gateway.call(&sign_in(gateway, "corp", "ann")?, "getCluster", &json!({"name": "own"}))?;
        fixture.gateway.env.teardown()
    }

    #[test]
    fn an_operator_from_an_issuer_suspends_an_account_that_cannot_use_the_market() -> Result<()> {
        let issuer = Issuer::start(Product::Keycloak)?;
        let operator_did = Did::from_issuer(&issuer.state().url, "ann");
        let fixture = Fixture::start(&issuer.table("corp"), &[&format!("--operator-account={operator_did}")])?;
        let gateway = &fixture.gateway;
        let operator = sign_in(gateway, "corp", "ann")?;
        let bob = sign_in(gateway, "corp", "bob")?;
        for method in ["listVms", "getTrust", "listBidders"] {
            let response = gateway.try_call(&bob, method, &json!({}))?;
            let body = String::from_utf8_lossy(&response.body);
            assert!(outcome(&response) == "403 Forbidden" && body.contains("need an atproto account"), "{body}");
        }

        let found = gateway.call(&operator, "listAccounts", &json!({"search": "corp:bob"}))?["accounts"][0].take();
        assert!(found["name"] == "corp:bob" && found["handle"].is_null(), "{found}");
        let subject = json!({"subject": found["did"], "suspended": true});
        assert_eq!(gateway.call(&operator, "getAccount", &subject)?["signIn"]["access"], "sessions");
        gateway.call(&operator, "updateAccount", &subject)?;
        assert_eq!(session_outcome(gateway, &bob)?, "403 IdentityRevoked");
        expect_refusal(gateway, &try_sign_in(gateway, "corp", "bob")?, "IdentityRevoked")?;

        issuer.state().dropped.insert("ann".to_owned());
        expect_refusal(gateway, &try_sign_in(gateway, "corp", "ann")?, "not admitted")?;
        assert_eq!(gateway.outcome(&operator, "listAccounts", &json!({}))?, "401 Unauthorized");
        fixture.gateway.env.teardown()
    }
}
