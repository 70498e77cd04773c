//! Each kind of credential ends with its creator's role, and outlasts a suspension or a sign-out of its account.

use super::issuer::Issuer;
use super::removal::{member_session, names, start_webhook};
use crate::remote_cli::Fixture;
use anyhow::{Result, ensure};
use e2e::Mode;
use e2e::gateway::{Credential, GatewayEnv, output, string};
use rand::rngs::StdRng;
use rand::{RngExt as _, SeedableRng as _};
use serde_json::{Value, json};

const FLAGS: &[&str] = &["--allow-account=third.test", "--gateway-rate-limit=10000"];
const ALL_KINDS: [&str; 7] = ["Token", "Rule", "RegistryToken", "Invitation", "Webhook", "ShareLink", "HeaderSecret"];
const NO_KINDS: [&str; 0] = [];

/// Starts a gateway on which `first.test` has the private cluster `shop`. Also returns that owner's service tokens.
fn start() -> Result<(Fixture, Credential)> {
    let fixture = Fixture::with_mode(Mode::InProcess, FLAGS)?;
    let owner = fixture.user("first.test")?.tokens();
    fixture.gateway.call(&owner, "createCluster", &json!({"name": "shop", "access": "private"}))?;
    Ok((fixture, owner))
}

fn create_token(gateway: &GatewayEnv, author: &Credential, name: &str) -> Result<Credential> {
    let created = gateway.call(author, "createToken", &json!({"name": name, "clusters": ["*"]}))?;
    Ok(Credential::Bearer(string(&created["token"])?))
}

fn is_accepted(gateway: &GatewayEnv, credential: &Credential) -> Result<bool> {
    Ok(gateway.try_call(credential, "listClusters", &json!({}))?.status.is_success())
}

fn link_names(gateway: &GatewayEnv, owner: &Credential) -> Result<Vec<String>> {
    let access = gateway.call(owner, "getClusterAccess", &json!({"cluster": "shop"}))?;
    Ok(names(&access["credentials"]).into_iter().map(str::to_owned).collect())
}

/// One credential of each kind.
struct Credentials {
    token: Credential,
    issuer: Issuer,
    audience: String,
    registry_token: Credential,
    invitation: Value,
    invitee: Credential,
}

impl Credentials {
    fn create(fixture: &Fixture, author: &Credential) -> Result<Self> {
        let gateway = &fixture.gateway;
        let issuer = Issuer::start()?;
        let oidc = json!({"issuer": issuer.url, "claims": {"repository_id": "7"}});
        let rule = gateway.call(author, "createToken", &json!({"name": "rule", "clusters": ["*"], "oidc": oidc}))?;
        let registry_token = gateway.call(author, "createRegistryToken", &json!({"name": "laptop"}))?;
        let link = string(&gateway.call(author, "createInvitation", &json!({"role": "view"}))?["url"])?;
        gateway.call(author, "putWebhook", &json!({"url": start_webhook()?}))?;
        for kind in ["link", "secret"] {
            gateway.call(author, "createAccessCredential", &json!({"cluster": "shop", "kind": kind, "name": kind}))?;
        }
        Ok(Self {
            token: create_token(gateway, author, "ci")?,
            issuer,
            audience: string(&rule["audience"])?,
            registry_token: Credential::Bearer(string(&registry_token["token"])?),
            invitation: json!({"invitation": link.rsplit('/').next()}),
            invitee: fixture.user("third.test")?.tokens(),
        })
    }

    /// Returns the kinds that the gateway accepts from their holders.
    fn accepted(&self, gateway: &GatewayEnv) -> Result<Vec<&'static str>> {
        let oidc_token = self.issuer.sign_claims(&self.audience, json!({"repository_id": "7"}));
        let exchange = gateway.try_call(&Credential::Anonymous, "exchangeOidcToken", &json!({"token": oidc_token}))?;
        if exchange.status.is_success() {
            let exchanged = Credential::Bearer(string(&output(&exchange)?["token"])?);
            ensure!(is_accepted(gateway, &exchanged)?, "the exchange has returned a token that is refused");
        }
        let results = [
            is_accepted(gateway, &self.token)?,
            exchange.status.is_success(),
            gateway.get(&self.registry_token, "/v2/")?.status.is_success(),
            gateway.try_call(&self.invitee, "getInvitation", &self.invitation)?.status.is_success(),
        ];
        Ok(ALL_KINDS.into_iter().zip(results).filter(|(_, works)| *works).map(|(kind, _)| kind).collect())
    }

    /// Also returns the kinds that only the owner can look up.
    fn working(&self, gateway: &GatewayEnv, owner: &Credential) -> Result<Vec<&'static str>> {
        let mut kinds = self.accepted(gateway)?;
        if gateway.call(owner, "getWebhook", &json!({}))?["origin"].is_string() {
            kinds.push("Webhook");
        }
        for name in link_names(gateway, owner)? {
            kinds.push(if name == "link" { "ShareLink" } else { "HeaderSecret" });
        }
        Ok(kinds)
    }
}

#[test]
fn what_a_member_has_created_ends_with_their_role_and_does_not_return() -> Result<()> {
    let (fixture, owner) = start()?;
    let Fixture { cli, gateway, .. } = &fixture;
    let member = member_session(&fixture, "second.test")?;
    let own_token = create_token(gateway, &owner, "own")?;
    let removal = json!({"member": "second.test"});
    let lower_role = json!({"member": "second.test", "role": "view"});
    cli.output("member add second.test --role admin")?;
    for (caller, method, input, kept) in [
        (&owner, "removeMember", &removal, &[][..]),
        (&member, "removeMember", &removal, &[]),
        // A viewer of the account can create a registry token.
        (&owner, "addMember", &lower_role, &["RegistryToken"]),
    ] {
        let credentials = Credentials::create(&fixture, &member)?;
        assert_eq!(credentials.working(gateway, &owner)?, ALL_KINDS);
        let report = gateway.call(caller, method, input)?;
        assert_eq!(names(&report["revoked"]).len(), ALL_KINDS.len() - kept.len(), "{report}");
        assert_eq!(credentials.working(gateway, &owner)?, kept);
        cli.output("member add second.test --role admin")?;
        assert_eq!(credentials.working(gateway, &owner)?, kept);
    }
    assert!(is_accepted(gateway, &own_token)?);

    // An administrator cannot keep a role by giving it to themselves.
    gateway.call(&member, "addMember", &json!({"member": "second.test", "role": "admin", "cluster": "shop"}))?;
    assert_eq!(names(&cli.json("member add second.test --role view")?["revoked"]), ["second.test"]);
    assert_eq!(gateway.outcome(&member, "listInvitations", &json!({}))?, "403 Forbidden");
    fixture.gateway.env.teardown()
}

#[test]
fn only_the_owner_adopts_what_a_member_has_created() -> Result<()> {
    let (fixture, owner) = start()?;
    let Fixture { cli, gateway, .. } = &fixture;
    let member = member_session(&fixture, "second.test")?;
    cli.output("member add second.test --role admin")?;
    let credentials = Credentials::create(&fixture, &member)?;
    gateway.call(&member, "addMember", &json!({"member": "third.test", "role": "view"}))?;
    let adoption = json!({"member": "second.test", "adopt": true});
    assert_eq!(gateway.outcome(&member, "removeMember", &adoption)?, "403 Forbidden");

    let printed = cli.output("member remove second.test --adopt")?;
    ensure!(printed.contains("these are now yours") && !printed.contains("revoked"), "{printed}");
    assert_eq!(credentials.working(gateway, &owner)?, ALL_KINDS);
    cli.run("member remove second.test --revoke")?.expect_error("is not a member")?;
    assert_eq!(credentials.working(gateway, &owner)?, ALL_KINDS);
    cli.output("registry token revoke laptop")?;
    assert_eq!(gateway.get(&credentials.registry_token, "/v2/")?.status, 401);

    // As a token of the owner, that of an editor could delete images.
    cli.output("member add second.test --role edit")?;
    gateway.call(&member, "createRegistryToken", &json!({"name": "push"}))?;
    gateway.call(&member, "createRegistryToken", &json!({"name": "pull", "pullOnly": true}))?;
    let report = cli.json("member remove second.test --adopt")?;
    assert_eq!([names(&report["adopted"]), names(&report["revoked"])], [["pull"], ["push"]]);
    fixture.gateway.env.teardown()
}

#[test]
fn a_suspension_or_a_sign_out_everywhere_only_pauses_members_and_tokens() -> Result<()> {
    let (fixture, owner) = start()?;
    let Fixture { cli, gateway, .. } = &fixture;
    let member = member_session(&fixture, "second.test")?;
    cli.output("member add second.test --role admin")?;
    let credentials = Credentials::create(&fixture, &gateway.sign_in("first.test")?)?;
    let members_token = create_token(gateway, &member, "of-member")?;
    let expect_access = |has_access: bool| -> Result<()> {
        if has_access {
            assert_eq!(credentials.working(gateway, &owner)?, ALL_KINDS);
        } else {
            assert_eq!(credentials.accepted(gateway)?, NO_KINDS);
        }
        assert_eq!([is_accepted(gateway, &member)?, is_accepted(gateway, &members_token)?], [has_access; 2]);
        Ok(())
    };

    gateway.env.run(&["admin", "account", "suspend", "first.test", "--reason=unpaid bills"])?;
    expect_access(false)?;
    let refusal = gateway.try_call(&members_token, "listClusters", &json!({}))?;
    ensure!(!String::from_utf8_lossy(&refusal.body).contains("unpaid"), "a token's holder sees the reason");
    gateway.env.run(&["admin", "account", "resume", "first.test"])?;
    expect_access(true)?;

    gateway.call(&owner, "revokeIdentity", &json!({}))?;
    expect_access(false)?;
    gateway.sign_in("first.test")?;
    expect_access(true)?;

    let link = string(&gateway.call(&member, "createInvitation", &json!({"role": "admin"}))?["url"])?;
    let invitation = json!({"invitation": link.rsplit('/').next()});
    gateway.env.run(&["admin", "account", "suspend", "second.test"])?;
    assert!(!is_accepted(gateway, &members_token)?);
    assert_eq!(gateway.outcome(&credentials.invitee, "getInvitation", &invitation)?, "403 Forbidden");
    gateway.env.run(&["admin", "account", "resume", "second.test"])?;
    gateway.call(&credentials.invitee, "getInvitation", &invitation)?;
    assert!(is_accepted(gateway, &members_token)?);

    gateway.env.run(&["admin", "account", "delete", "first.test", "--yes"])?;
    gateway.sign_in("first.test")?;
    assert_eq!(credentials.accepted(gateway)?, NO_KINDS);
    assert_eq!(gateway.call(&owner, "listMembers", &json!({}))?["members"], json!([]));
    fixture.gateway.env.teardown()
}

#[test]
fn revoking_all_access_ends_what_a_session_has_created_in_any_account() -> Result<()> {
    let (fixture, owner) = start()?;
    let Fixture { cli, gateway, .. } = &fixture;
    let member = member_session(&fixture, "second.test")?;
    cli.output("member add second.test --role admin")?;
    let own_token = create_token(gateway, &owner, "own")?;
    let credentials = Credentials::create(&fixture, &member)?;
    gateway.call(&member, "addMember", &json!({"member": "third.test", "role": "admin"}))?;
    let report = gateway.call(&member, "revokeAllAccess", &json!({}))?;
    assert_eq!(names(&report["revoked"]).len(), ALL_KINDS.len() + 1, "{report}");
    gateway.sign_in("second.test")?;
    assert_eq!(credentials.working(gateway, &owner)?, NO_KINDS);
    let members = cli.json("member list")?;
    assert_eq!((&members[0]["handle"], &members[1]), (&json!("second.test"), &Value::Null));
    assert!(is_accepted(gateway, &own_token)?);

    let session = gateway.sign_in("first.test")?;
    let credentials = Credentials::create(&fixture, &session)?;
    cli.run("logout --revoke-all")?.expect_error("pass --yes")?;
    assert_eq!(credentials.working(gateway, &owner)?, ALL_KINDS);
    let printed = cli.output("logout --revoke-all --yes")?;
    ensure!(printed.contains("second.test") && printed.contains("HeaderSecret"), "{printed}");
    gateway.sign_in("first.test")?;
    assert_eq!(credentials.working(gateway, &owner)?, NO_KINDS);
    assert_eq!(gateway.call(&owner, "listMembers", &json!({}))?["members"], json!([]));
    assert!(!is_accepted(gateway, &session)? && !is_accepted(gateway, &own_token)?);
    fixture.gateway.env.teardown()
}

#[derive(Clone, Copy, Debug, PartialEq)]
enum Fate {
    OfMember,
    Adopted,
    Ended,
}

#[test]
fn tokens_and_links_follow_the_model_under_random_changes_of_roles() -> Result<()> {
    let (fixture, owner) = start()?;
    let gateway = &fixture.gateway;
    let member = member_session(&fixture, "second.test")?;
    let seed = test_support::seed();
    let mut random = StdRng::seed_from_u64(seed);
    let mut account_role = None;
    let mut cluster_role = None;
    let mut tokens: Vec<(Credential, Fate)> = Vec::new();
    let mut links: Vec<(String, Fate)> = Vec::new();
    // A cluster can have 32 links.
    for step in 0..30 {
        let adopt = random.random_bool(0.3);
        let role = ["view", "edit", "admin", "admin"][random.random_range(0..4)];
        let mut input = json!({"member": "second.test", "role": role, "adopt": adopt});
        match random.random_range(0..8) {
            0..3 => {
                gateway.call(&owner, "addMember", &input)?;
                account_role = Some(role);
            }
            3..5 => {
                input["cluster"] = "shop".into();
                gateway.call(&owner, "addMember", &input)?;
                cluster_role = Some(role);
            }
            5 if account_role.or(cluster_role).is_some() => {
                gateway.call(&owner, "removeMember", &input)?;
                (account_role, cluster_role) = (None, None);
            }
            6 => {
                gateway.env.run(&["admin", "account", "suspend", "first.test"])?;
                gateway.env.run(&["admin", "account", "resume", "first.test"])?;
            }
            _ => {
                gateway.call(&owner, "revokeIdentity", &json!({}))?;
                gateway.sign_in("first.test")?;
            }
        }
        let next_fate = if adopt { Fate::Adopted } else { Fate::Ended };
        let name = format!("step-{step}");
        if account_role == Some("admin") {
            tokens.push((create_token(gateway, &member, &name)?, Fate::OfMember));
        } else {
            tokens.iter_mut().filter(|(_, fate)| *fate == Fate::OfMember).for_each(|(_, fate)| *fate = next_fate);
        }
        if account_role == Some("admin") || cluster_role == Some("admin") {
            gateway.call(
                &member,
                "createAccessCredential",
                &json!({"cluster": "shop", "kind": "link", "name": name}),
            )?;
            links.push((name, Fate::OfMember));
        } else {
            links.iter_mut().filter(|(_, fate)| *fate == Fate::OfMember).for_each(|(_, fate)| *fate = next_fate);
        }

        for (token, fate) in &tokens {
            assert_eq!(is_accepted(gateway, token)?, *fate != Fate::Ended, "seed {seed}, step {step}");
        }
        let kept_links = links.iter().filter(|(_, fate)| *fate != Fate::Ended).map(|(name, _)| name.clone());
        assert_eq!(link_names(gateway, &owner)?, kept_links.collect::<Vec<_>>(), "seed {seed}, step {step}");
    }
    fixture.gateway.env.teardown()
}
