//! The owner sees who has created each token, and revokes all that a removed member has left.

use crate::remote_cli::Fixture;
use anyhow::{Result, bail};
use e2e::gateway::{Credential, block_on};
use http::StatusCode;
use serde_json::Value;

/// Returns a command-line session of `handle` that selects the account of `first.test`.
pub(crate) fn member_session(fixture: &Fixture, handle: &str) -> Result<Credential> {
    let gateway = &fixture.gateway;
    fixture.user(handle)?;
    let Credential::Bearer(session) = gateway.device_login(&gateway.sign_in(handle)?, handle)? else {
        bail!("a device login has returned no bearer token");
    };
    Ok(Credential::Bearer(::gateway::select_account(&session, Some(&fixture.user("first.test")?.did))))
}

#[expect(clippy::disallowed_methods, reason = "a peer of the code under test")]
pub(super) fn start_webhook() -> Result<String> {
    let router = axum::Router::new().fallback(|_notification: String| async { StatusCode::NO_CONTENT });
    let listener = block_on(tokio::net::TcpListener::bind("127.0.0.1:0"))?;
    let origin = format!("http://{}", listener.local_addr()?);
    block_on(async {
        runtime::spawn(axum::serve(listener, router).into_future());
    });
    Ok(origin)
}

pub(super) fn names(entries: &Value) -> Vec<&str> {
    entries.as_array().into_iter().flatten().filter_map(|entry| entry["name"].as_str()).collect()
}

mod long {
    use super::*;
    use crate::issuers::accept;
    use anyhow::ensure;
    use e2e::gateway::{outcome, string};
    use e2e::ingress::{LISTEN_FLAG, Site};
    use e2e::{Mode, WAIT_TIMEOUT, until};
    use serde_json::json;

    /// Makes `second.test` an administrator who has created the rule `github`, and returns their credential.
    fn add_administrator(fixture: &Fixture) -> Result<Credential> {
        let gateway = &fixture.gateway;
        let member = member_session(fixture, "second.test")?;
        fixture.cli.output("member add second.test --role admin")?;
        let oidc = json!({"issuer": "https://ci.test", "claims": {"repository_id": "7"}});
        let rule = json!({"name": "github", "actions": ["deploy"], "clusters": ["pr-*"], "oidc": oidc});
        gateway.call(&member, "createToken", &rule)?;
        Ok(member)
    }

    /// Creates a share link or a header secret in the cluster `shop`, and returns its token.
    fn create_credential(fixture: &Fixture, author: &Credential, kind: &str, name: &str) -> Result<String> {
        let input = json!({"cluster": "shop", "kind": kind, "name": name});
        string(&fixture.gateway.call(author, "createAccessCredential", &input)?["token"])
    }

    #[test]
    fn a_removal_revokes_tokens_rules_and_the_webhook_and_on_request_members() -> Result<()> {
        let fixture = Fixture::with_mode(Mode::InProcess, &[])?;
        let Fixture { cli, gateway, .. } = &fixture;
        let member = add_administrator(&fixture)?;
        let friend_did = fixture.user("third.test")?.did;
        cli.output("token create own --cluster shop")?;
        cli.output("cluster create shop")?;
        let owner_kubectl = cli.kubectl("owner", "shop")?;
        let friend = format!("--user={friend_did}");
        owner_kubectl.run_ok(&["create", "rolebinding", "team", "--clusterrole=view", &friend, "--user=colleague"])?;

        let webhook = start_webhook()?;
        gateway.call(&member, "putWebhook", &json!({"url": format!("{webhook}/hook")}))?;
        gateway.call(&member, "addMember", &json!({"member": "third.test", "role": "edit"}))?;
        let (kubectl, _) = gateway.cluster(&member, "shop")?;
        kubectl.run_ok(&["create", "clusterrolebinding", "spare", "--clusterrole=admin", "--user=spare"])?;
        owner_kubectl.run_ok(&[
            "create",
            "rolebinding",
            "shop",
            "--clusterrole=view",
            "--serviceaccount=default:shop",
        ])?;
        let own_name = format!("--user={}", fixture.user("second.test")?.did);
        kubectl.run_ok(&["set", "subject", "rolebinding", "shop", &own_name])?;
        let request = json!({"name": "tests", "actions": ["test"], "clusters": ["ci-*"]});
        let token = Credential::Bearer(string(&gateway.call(&member, "createToken", &request)?["token"])?);
        gateway.call(&token, "createTemporaryCluster", &json!({"name": "ci-1", "expiresAfterSeconds": 3600}))?;
        let issued = gateway.call(&token, "getKubeconfig", &json!({"name": "ci-1"}))?;
        let test_kubectl = gateway.kubectl(&string(&issued["kubeconfig"])?)?;

        let tokens = cli.output("token list")?;
        ensure!(tokens.matches("second.test").count() == 2 && tokens.contains("first.test"), "{tokens}");
        ensure!(cli.output("webhook get")?.contains("which second.test has set"));
        test_kubectl.run_ok(&["get", "--raw", "/api"])?;

        let removal = cli.json("member remove second.test")?;
        assert_eq!(names(&removal["revoked"]), ["github", "tests", webhook.as_str()]);
        assert_eq!(names(&removal["remainingAccess"]), ["third.test", "spare", "shop"]);

        let owner = fixture.user("first.test")?.tokens();
        let removal = gateway.call(&owner, "removeMember", &json!({"member": "second.test", "revoke": true}))?;
        assert_eq!(names(&removal["revoked"]), ["third.test", "team"]);
        assert_eq!(names(&removal["remainingAccess"]), ["spare", "shop"]);
        assert_eq!(names(&cli.json("token list")?), ["own"]);
        assert_eq!([cli.json("webhook get")?, cli.json("member list")?], [json!({}), json!([])]);
        assert_eq!(gateway.outcome(&token, "getSession", &json!({}))?, "401 Unauthorized");
        test_kubectl.run(&["get", "--raw", "/api"])?.expect_error("You must be logged in")?;
        assert_eq!(names(&owner_kubectl.get("rolebinding/shop")?["subjects"]), ["shop"]);
        assert_eq!(names(&owner_kubectl.get("rolebinding/team")?["subjects"]), ["colleague"]);

        let repeated = cli.run("member remove second.test --revoke")?;
        ensure!(repeated.output.contains("kubectl delete rolebinding/'shop' -n default"), "{repeated:?}");
        repeated.expect_error("some access may remain")?;
        owner_kubectl.run_ok(&["delete", "clusterrolebinding/spare", "rolebinding/shop"])?;

        // The owner's webhook is not the member's.
        cli.output(&format!("webhook set {webhook}/own"))?;
        cli.run("member remove second.test --revoke")?.expect_error("is not a member")?;
        assert_eq!(cli.json("webhook get")?, json!({"origin": webhook}));
        fixture.gateway.env.teardown()
    }

    #[test]
    fn a_lower_role_takes_a_members_name_only_from_the_bindings_that_they_wrote() -> Result<()> {
        let fixture = Fixture::with_mode(Mode::InProcess, &[])?;
        let Fixture { cli, gateway, .. } = &fixture;
        let member = add_administrator(&fixture)?;
        let subject = format!("--user={}", fixture.user("second.test")?.did);
        cli.output("cluster create shop")?;
        cli.kubectl("owner", "shop")?.run_ok(&["create", "rolebinding", "given", "--clusterrole=view", &subject])?;
        let (kubectl, _) = gateway.cluster(&member, "shop")?;
        kubectl.run_ok(&["create", "clusterrolebinding", "taken", "--clusterrole=cluster-admin", &subject])?;

        let lowered = cli.json("member add second.test --role view")?;
        assert_eq!(names(&lowered["revoked"]), ["github", "taken"]);
        assert_eq!(names(&lowered["remainingAccess"]), ["given"]);
        let issued = gateway.call(&member, "getKubeconfig", &json!({"name": "shop"}))?;
        gateway.kubectl(&string(&issued["kubeconfig"])?)?.run(&["get", "secrets"])?.expect_error("forbidden")?;
        assert_eq!(names(&cli.json("member remove second.test")?["revoked"]), ["given"]);
        fixture.gateway.env.teardown()
    }

    #[test]
    fn a_revocation_keeps_a_member_of_the_owner_whose_role_was_changed() -> Result<()> {
        let fixture = Fixture::with_mode(Mode::InProcess, &[])?;
        let Fixture { cli, gateway, .. } = &fixture;
        let member = add_administrator(&fixture)?;
        fixture.user("third.test")?;
        cli.output("member add third.test --role view")?;
        gateway.call(&member, "addMember", &json!({"member": "third.test", "role": "edit"}))?;

        let removal = cli.run("member remove second.test --revoke")?;
        ensure!(removal.output.contains("member remove 'third.test'"), "{removal:?}");
        removal.expect_error("some access may remain")?;
        ensure!(cli.output("member list")?.contains("third.test"));
        cli.output("member add third.test --role edit")?;
        cli.run("member remove second.test --revoke")?.expect_error("is not a member")?;
        fixture.gateway.env.teardown()
    }

    #[test]
    fn a_revocation_names_each_member_to_check_in_a_stopped_cluster() -> Result<()> {
        let fixture = Fixture::with_mode(Mode::InProcess, &[])?;
        let Fixture { cli, gateway, .. } = &fixture;
        let member = add_administrator(&fixture)?;
        let friend_did = fixture.user("third.test")?.did;
        gateway.call(&member, "addMember", &json!({"member": "third.test", "role": "edit"}))?;
        cli.output("cluster create shop")?;
        let friend = format!("--user={friend_did}");
        let kubectl = cli.kubectl("owner", "shop")?;
        let is_serving =
            || -> Result<bool> { Ok(kubectl.run(&["get", "--raw", "/api/v1/namespaces"])?.status.success()) };
        kubectl.run_ok(&["create", "rolebinding", "team", "--clusterrole=view", &friend])?;
        cli.output("cluster stop shop")?;
        until("the stop", WAIT_TIMEOUT, || Ok(!is_serving()?))?;

        let command = format!("member remove {friend_did} --cluster shop --revoke");
        let removal = cli.run("member remove second.test --revoke")?;
        ensure!(removal.output.contains(&command), "{removal:?}");
        removal.expect_error("some access may remain")?;
        cli.run("member remove second.test --revoke")?.expect_error("could not be read: shop")?;

        // The command leaves a role in another cluster.
        cli.output("cluster create blog")?;
        cli.output("member add third.test --role view --cluster blog")?;
        cli.output("cluster start shop")?;
        until("the start", WAIT_TIMEOUT, is_serving)?;
        assert_eq!(names(&cli.json(&command)?["revoked"]), ["team"]);
        assert_eq!(cli.json("member list")?[0]["cluster"], "blog");
        fixture.gateway.env.teardown()
    }

    #[test]
    fn a_removal_ends_invitations_share_links_and_header_secrets() -> Result<()> {
        let fixture = Fixture::with_mode(Mode::InProcess, &[LISTEN_FLAG, "--allow-account=third.test"])?;
        let Fixture { cli, gateway, .. } = &fixture;
        let member = add_administrator(&fixture)?;
        let owner_user = fixture.user("first.test")?;
        let owner = owner_user.tokens();
        fixture.user("third.test")?;
        let invitee = gateway.sign_in("third.test")?;
        let try_accept = |invitation: &Value| -> Result<String> {
            Ok(outcome(&accept(gateway, &invitee, owner_user.did.as_str(), &invitation["url"])?))
        };
        gateway.call(&owner, "createCluster", &json!({"name": "shop", "access": "private"}))?;
        until("the cluster's URL", WAIT_TIMEOUT, || {
            let cluster = cli.json("cluster get shop")?;
            Ok(cluster["status"]["phase"] == "Ready" && cluster["status"]["ingressUrl"].is_string())
        })?;
        let site = Site::of_cluster(&cli.json("cluster get shop")?)?;
        let link_path = |token: String| format!("/.well-known/socialweb-computer/share?token={token}");
        let own_link = link_path(create_credential(&fixture, &owner, "link", "own")?);
        let own_invitation = gateway.call(&owner, "createInvitation", &json!({"role": "view"}))?;

        // An invitation does not return with its creator's role.
        let earlier = gateway.call(&member, "createInvitation", &json!({"role": "admin"}))?;
        let lowered = cli.json("member add second.test --role edit")?;
        assert_eq!(names(&lowered["revoked"]), ["github", &string(&earlier["id"])?]);
        cli.output("member add second.test --role admin")?;
        assert_eq!(try_accept(&earlier)?, "404 NotFound");

        let link = link_path(create_credential(&fixture, &member, "link", "reviewer")?);
        create_credential(&fixture, &member, "secret", "monitor")?;
        site.wait_for(&link, 303, "")?;
        let invitation = gateway.call(&member, "createInvitation", &json!({"role": "view", "cluster": "shop"}))?;
        let printed = cli.output("member remove second.test")?;
        let id = string(&invitation["id"])?;
        for text in [id.as_str(), "ShareLink", "reviewer", "HeaderSecret", "monitor", "these are revoked"] {
            ensure!(printed.contains(text), "no {text:?} in: {printed}");
        }
        assert_eq!(try_accept(&invitation)?, "404 NotFound");
        let access = gateway.call(&owner, "getClusterAccess", &json!({"cluster": "shop"}))?;
        assert_eq!(names(&access["credentials"]), ["own"]);
        site.wait_for(&link, 403, "was revoked")?;
        site.expect(&own_link, 303, "")?;
        assert_eq!(try_accept(&own_invitation)?, "200");
        fixture.gateway.env.teardown()
    }

    #[test]
    fn the_console_shows_the_authors_of_tokens_and_revokes_those_of_a_member() -> Result<()> {
        let fixture = Fixture::with_mode(Mode::InProcess, &["--allow-account=third.test"])?;
        let member = add_administrator(&fixture)?;
        fixture.gateway.call(&member, "createCluster", &json!({"name": "shop", "access": "private"}))?;
        create_credential(&fixture, &member, "link", "reviewer")?;
        fixture.gateway.call(&member, "createInvitation", &json!({"role": "view"}))?;
        let colleague = member_session(&fixture, "third.test")?;
        fixture.cli.output("member add third.test --role admin")?;
        fixture.gateway.call(&colleague, "createToken", &json!({"name": "nightly", "clusters": ["shop"]}))?;
        let input = json!({"handle": "first.test", "member": "second.test", "colleague": "third.test"});
        crate::console::run_on("tokens", &fixture.gateway, input)?;
        fixture.gateway.env.teardown()
    }
}
