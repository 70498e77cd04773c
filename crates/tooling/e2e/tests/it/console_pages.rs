//! The console's pages write to the account in their URL, leave decisions to the server, and show only what is so.

use crate::remote_cli::Fixture;
use anyhow::Result;
use e2e::Mode;
use e2e::gateway::{Credential, string};
use serde_json::{Value, json};

const OWNER: &str = "first.test";
const MEMBER: &str = "second.test";

/// Starts a gateway on which [`OWNER`] has the cluster `shop`. Also returns a session of that owner.
fn start(flags: &[&str]) -> Result<(Fixture, Credential)> {
    let fixture = Fixture::with_mode(Mode::InProcess, flags)?;
    fixture.user(MEMBER)?;
    let owner = fixture.gateway.sign_in(OWNER)?;
    fixture.gateway.call(&owner, "createCluster", &json!({"name": "shop"}))?;
    Ok((fixture, owner))
}

#[test]
fn errors_name_the_field_and_have_a_form_without_commands() -> Result<()> {
    let (fixture, owner) = start(&[])?;
    let refusal = |method: &str, input: Value| -> Result<Value> {
        Ok(serde_json::from_slice(&fixture.gateway.try_call(&owner, method, &input)?.body)?)
    };
    let job = json!({"cluster": "shop", "namespace": "a", "name": "a", "tailLines": "9".repeat(30)});
    for (method, input, message) in [
        ("setImageRetention", json!({"keep": 1_u64 << 40}), "keep must be a whole number from 0 to 4294967295"),
        ("setImageRetention", json!({"keep": 1e30}), "keep must be a whole number from 0 to 4294967295"),
        ("setImageRetention", json!({"keep": -1}), "keep must be a whole number from 0 to 4294967295"),
        ("setImageRetention", json!({"dryRun": 1}), "dryRun must be true or false"),
        ("getJob", job, "tailLines must be a whole number from 0 to 4294967295"),
    ] {
        assert_eq!(refusal(method, input)?["message"], message);
    }

    // The second error comes from the component that copies clusters.
    for (method, input, cause, hint) in [
        ("removeMember", json!({"member": MEMBER}), "second.test is not a member", "; see `member list`"),
        (
            "restoreCluster",
            json!({"source": "shop", "name": "copy"}),
            "this server has no scheduled backups; its operator can enable them",
            " with `serve --backup-to`",
        ),
    ] {
        let error = refusal(method, input)?;
        assert_eq!(error["consoleMessage"], cause);
        assert_eq!(error["message"], format!("{cause}{hint}"));
    }

    let manifest = "{apiVersion: v1, kind: A, mode: 0400}";
    let parsed = fixture.gateway.call(&owner, "parseManifest", &json!({"cluster": "shop", "manifest": manifest}))?;
    assert_eq!(parsed["object"]["mode"], 256);
    let removal = json!({"member": MEMBER, "keepClusterRoles": true});
    fixture.gateway.call(&owner, "addMember", &json!({"member": MEMBER, "role": "view", "cluster": "shop"}))?;
    assert_eq!(string(&refusal("removeMember", removal)?["message"])?, "second.test has no role in the whole account");
    fixture.gateway.env.teardown()
}

mod long {
    use super::*;
    use crate::console::run_on;
    use crate::copies::continuous::wait_for_backup;
    use crate::copies::restores::{BackupDirectory, back_up};
    use crate::operator_console::sign_in_link;
    use anyhow::Context;
    use e2e::gateway::{GatewayEnv, User, local_network, outcome};
    use e2e::{TestEnv, WAIT_TIMEOUT, until};

    #[test]
    fn a_url_names_its_account_and_a_removed_member_is_told() -> Result<()> {
        let (fixture, owner) = start(&[])?;
        let gateway = &fixture.gateway;
        let (team_cluster, _) = gateway.cluster(&owner, "shop")?;
        let (own_cluster, _) = gateway.cluster(&gateway.sign_in(MEMBER)?, "shop")?;
        let invitation = json!({"role": "edit", "cluster": "shop", "returnTo": "/#/clusters/shop/apply"});
        let input = json!({
            "handle": MEMBER,
            "owner": OWNER,
            "ownerDid": fixture.user(OWNER)?.did,
            "memberDid": fixture.user(MEMBER)?.did,
            "invitation": gateway.call(&owner, "createInvitation", &invitation)?["url"],
        });
        run_on("account-urls", gateway, input)?;
        let list = ["get", "configmaps", "--output=jsonpath={.items[*].metadata.name}"];
        assert_eq!(team_cluster.output(&list)?, "kube-root-ca.crt team-new-tab team-reloaded team-signed-in");
        assert_eq!(own_cluster.output(&list)?, "kube-root-ca.crt own-first-tab");
        fixture.gateway.env.teardown()
    }

    #[test]
    fn roles_kubeconfigs_and_tokens_are_shown_as_they_are_and_removed_singly() -> Result<()> {
        let (fixture, owner) = start(&[])?;
        let call = |method: &str, input: Value| fixture.gateway.call(&owner, method, &input);
        call("addMember", json!({"member": MEMBER, "role": "view"}))?;
        for cluster in ["blog", "wiki"] {
            call("createCluster", json!({"name": cluster}))?;
            call("addMember", json!({"member": MEMBER, "role": "edit", "cluster": cluster}))?;
        }
        call("createInvitation", json!({"role": "view"}))?;
        call("createToken", json!({"name": "nightly", "clusters": ["shop"]}))?;
        // A rule is stored without a request to its issuer.
        let claims = json!({"repository_id": "123456789", "sub": "repo:example-organization/shop:pull_request"});
        let rule = json!({
            "name": "github-previews", "actions": ["deploy", "delete", "push", "test"], "clusters": ["preview-*"],
            "forkSources": ["shop"], "images": ["shop:preview-*"],
            "oidc": {"issuer": "https://token.actions.example.test", "claims": claims},
        });
        call("createToken", rule)?;
        run_on("roles", &fixture.gateway, json!({"handle": OWNER, "member": MEMBER}))?;
        fixture.gateway.env.teardown()
    }

    #[test]
    fn the_server_parses_an_edit_which_survives_other_pages() -> Result<()> {
        let (fixture, _) = start(&[])?;
        run_on("editor", &fixture.gateway, json!({"handle": OWNER}))?;
        fixture.gateway.env.teardown()
    }

    #[test]
    fn failed_exports_refusals_and_replaced_content_are_shown() -> Result<()> {
        let backups = BackupDirectory::new()?;
        let (fixture, owner) = start(&[&backups.flag(), e2e::ingress::LISTEN_FLAG])?;
        let gateway = &fixture.gateway;
        gateway.call(&owner, "updateClusterAccess", &json!({"cluster": "shop", "access": "private"}))?;
        let backup = back_up(&gateway.env)?;
        gateway.call(&owner, "updateClusterAccess", &json!({"cluster": "shop", "access": "public"}))?;
        run_on("failures", gateway, json!({"handle": OWNER, "backup": backup}))?;
        fixture.gateway.env.teardown()
    }

    #[test]
    fn an_export_link_works_once_and_ends_with_its_session() -> Result<()> {
        let (fixture, owner) = start(&[])?;
        let gateway = &fixture.gateway;
        let create_link = || string(&gateway.call(&owner, "createExportLink", &json!({"name": "shop"}))?["url"]);
        let open = |url: &str| gateway.get(&Credential::Anonymous, url).map(|response| outcome(&response));
        let link = create_link()?;
        assert_eq!(open(&format!("{link}0"))?, "404 NotFound");
        assert_eq!(open(&link)?, "200");
        assert_eq!(open(&link)?, "404 NotFound");
        let link = create_link()?;
        gateway.call(&owner, "deleteSession", &json!({}))?;
        assert_eq!(open(&link)?, "401 Unauthorized");
        fixture.gateway.env.teardown()
    }

    #[test]
    fn the_pages_work_for_the_operator_account() -> Result<()> {
        let gateway = GatewayEnv::connect(TestEnv::simulated(&[])?)?;
        run_on("operator-pages", &gateway, json!({"signInLink": sign_in_link(&gateway.env)?}))?;
        gateway.env.teardown()
    }

    /// Restores `source` at the first time that `listBackups` offers for it.
    fn restore_at_start(gateway: &GatewayEnv, owner: &Credential, source: &str) -> Result<()> {
        let mut since = Value::Null;
        until("a continuous backup of the cluster", WAIT_TIMEOUT, || {
            let listed = gateway.call(owner, "listBackups", &json!({"cluster": source}))?;
            since = listed["backups"][0]["continuousSince"].clone();
            Ok(!since.is_null())
        })?;
        let moment = gateway.call(owner, "listBackups", &json!({"cluster": source, "at": since}))?;
        let restore = json!({"source": source, "backup": moment["backups"][0]["id"], "name": format!("{source}-copy")});
        gateway.call(owner, "restoreCluster", &restore).map(drop)
    }

    #[test]
    fn a_continuous_backup_restores_from_the_time_that_it_names() -> Result<()> {
        let backups = BackupDirectory::new()?;
        let network = local_network()?;
        let owner = User::create(&network, OWNER)?.tokens();
        let gateway = GatewayEnv::simulated(&network, &["--allow-anyone", &backups.flag()])?;
        gateway.cluster(&owner, "shop")?;
        let mut env = gateway.env;
        env.stop()?;
        env.add_flag("--backup-continuous");
        env.start()?;
        let gateway = GatewayEnv::connect(env)?;
        restore_at_start(&gateway, &owner, "shop")?;

        // This cluster is created just after a round, so the next moment is seconds away.
        wait_for_backup(&gateway.env)?;
        gateway.call(&owner, "createCluster", &json!({"name": "blog"}))?;
        restore_at_start(&gateway, &owner, "blog")?;

        gateway.env.run(&["cluster", "create", "local"])?;
        wait_for_backup(&gateway.env)?;
        let mut listing = String::new();
        until("the line of the continuous backup", WAIT_TIMEOUT, || {
            listing = gateway.env.run(&["cluster", "backups", "local"])?;
            Ok(listing.contains("Continuous since "))
        })?;
        let (_, rest) = listing.split_once("Continuous since ").context("no continuous backup")?;
        let since = rest.split([',', '\n']).next().unwrap_or_default();
        gateway.env.run(&["cluster", "restore", "local", "--at", since, "--as", "earlier"])?;
        gateway.env.teardown()
    }
}
