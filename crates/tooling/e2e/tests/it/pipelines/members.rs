//! A colleague uses a shared cluster under their own DID, until the owner removes them. The nodes are simulated.

use super::removal::names;
use super::{SHOP_SCRIPT, deploy_script, site};
use crate::copies::restores::BackupDirectory;
use crate::copies::with_user;
use crate::remote_cli::Fixture;
use anyhow::{Result, ensure};
use atproto::http::Request;
use e2e::gateway::{Credential, send};
use e2e::ingress::LISTEN_FLAG;
use e2e::{Artifacts, Cli, IMAGE, Kubectl, Mode, WAIT_TIMEOUT, archive_with_script, until};
use serde_json::json;

const REFUSED: &str = "You must be logged in";
const TOKEN_SECRET: &str = "
apiVersion: v1
kind: Secret
type: kubernetes.io/service-account-token
metadata: {name: spare-key, annotations: {kubernetes.io/service-account.name: default}}";

/// Logs `second.test` in, and returns their CLI. The fixture keeps that of the owner.
fn log_colleague_in(fixture: &mut Fixture) -> Result<Cli> {
    let owner = std::mem::replace(&mut fixture.cli, Cli::new(Artifacts::from_environment()?)?);
    fixture.login("second.test", true)?;
    Ok(std::mem::replace(&mut fixture.cli, owner))
}

fn probe(kubectl: &Kubectl) -> Result<e2e::CommandOutput> {
    kubectl.run(&["get", "--raw", "/api/v1/pods"])
}

fn registry_status(fixture: &Fixture, token: &str) -> Result<u16> {
    let request = Request::get(fixture.gateway.url.join("/v2/shop/tags/list")?);
    let request = fixture.gateway.authenticate(request, &Credential::Bearer(token.trim().to_owned()), "");
    Ok(send(request)?.status.as_u16())
}

fn bearer_token(fixture: &Fixture) -> Result<String> {
    match fixture.gateway.device_login(&fixture.gateway.sign_in("second.test")?, "second.test")? {
        Credential::Bearer(token) => Ok(token),
        other => anyhow::bail!("a device login has returned {other:?}"),
    }
}

#[test]
fn a_members_access_ends_with_their_role_their_session_their_account_and_the_cluster() -> Result<()> {
    let mut fixture = Fixture::with_mode(Mode::InProcess, &[])?;
    let colleague = log_colleague_in(&mut fixture)?;
    let gateway = &fixture.gateway;
    let owner = gateway.sign_in("first.test")?;
    let grant = |role: &str| {
        gateway.call(&owner, "addMember", &json!({"member": "second.test", "role": role, "cluster": "shop"}))
    };
    gateway.cluster(&owner, "shop")?;
    grant("admin")?;
    colleague.output("member switch first.test")?;
    let kubectl = colleague.kubectl("admin", "shop")?;
    kubectl.run_ok(&["create", "rolebinding", "spare", "--clusterrole=admin", "--user=friend"])?;
    assert_eq!(grant("view")?["remainingAccess"][0]["name"], "spare");
    probe(&kubectl)?.expect_error(REFUSED)?;
    colleague.output("member remove second.test")?;
    ensure!(fixture.cli.output("member remove second.test")?.contains("spare"), "a member has left unnoticed");

    grant("admin")?;
    colleague.output("member switch first.test")?;
    colleague.output("cluster delete shop --yes")?;
    gateway.cluster(&owner, "shop")?;
    colleague.run("cluster get shop")?.expect_error("you are not a member")?;
    colleague.run("registry list")?.expect_error("you are not a member")?;
    assert_eq!(gateway.call(&owner, "listMembers", &json!({}))?["members"], json!([]));

    grant("view")?;
    let kubectl = colleague.kubectl("viewer", "shop")?;
    probe(&kubectl)?.ok()?;
    gateway.call(&gateway.sign_in("second.test")?, "deleteOtherSessions", &json!({}))?;
    probe(&kubectl)?.expect_error(REFUSED)?;

    let owner_did = fixture.user("first.test")?.did;
    let member = Credential::Bearer(::gateway::select_account(&bearer_token(&fixture)?, Some(&owner_did)));
    gateway.call(&owner, "revokeIdentity", &json!({}))?;
    assert_eq!(gateway.outcome(&member, "listClusters", &json!({}))?, "403 Forbidden");
    let owner = gateway.sign_in("first.test")?;

    gateway.call(&owner, "addMember", &json!({"member": "second.test", "role": "edit"}))?;
    let issued = gateway.call(&member, "getKubeconfig", &json!({"name": "shop"}))?;
    let kubectl = gateway.kubectl(&e2e::gateway::string(&issued["kubeconfig"])?)?;
    let watch = kubectl.stream(&["get", "namespaces", "--watch"])?;
    watch.wait_for_output("default", WAIT_TIMEOUT)?;
    kubectl.run_ok(&["create", "serviceaccount", "reader"])?;
    let (owner_kubectl, _) = gateway.cluster(&owner, "shop")?;
    owner_kubectl.run_ok(&[
        "create",
        "rolebinding",
        "reader",
        "--clusterrole=view",
        "--serviceaccount=default:reader",
    ])?;
    let token = kubectl.output(&["create", "token", "reader"])?;
    let derived = with_user(&owner_kubectl, json!({"token": token.trim()}))?;
    until("the RoleBinding", WAIT_TIMEOUT, || Ok(derived.run(&["get", "serviceaccounts"])?.status.success()))?;
    let derived_watch = derived.stream(&["get", "serviceaccounts", "--watch"])?;
    derived_watch.wait_for_output("reader", WAIT_TIMEOUT)?;

    gateway.env.run(&["admin", "account", "suspend", "second.test"])?;
    watch.wait(WAIT_TIMEOUT)?;
    derived_watch.wait(WAIT_TIMEOUT)?;
    probe(&kubectl)?.expect_error("access is revoked")?;
    probe(&derived)?.expect_error(REFUSED)?;
    gateway.env.run(&["admin", "account", "resume", "second.test"])?;
    probe(&kubectl)?.expect_error(REFUSED)?;
    probe(&derived)?.expect_error(REFUSED)?;
    fixture.gateway.env.teardown()
}

mod long {
    use super::*;

    #[test]
    fn a_deleted_preview_returns_with_an_expiry_and_without_its_members() -> Result<()> {
        let backups = BackupDirectory::new()?;
        let mut fixture = Fixture::with_mode(Mode::InProcess, &[LISTEN_FLAG, &backups.flag(), "--backup-interval=0"])?;
        let colleague = log_colleague_in(&mut fixture)?;
        let owner = &fixture.cli;
        let deploy = format!("deploy {IMAGE} --name shop --port 80 --expires-after 1h -- httpd -f");
        owner.output(&deploy)?;
        owner.output("member add second.test --role admin --cluster shop")?;
        colleague.output("member switch first.test")?;
        fixture.gateway.env.run(&["admin", "backup", "create"])?;
        owner.output("cluster restore shop --in-place")?;
        colleague.output("cluster delete shop --yes")?;

        let summary = owner.output("cluster restore shop --in-place")?;
        ensure!(summary.contains("it expires at"), "{summary}");
        colleague.run("cluster get shop")?.expect_error("you are not a member")?;
        owner.output(&deploy)?;
        owner.output("cluster delete shop")?;
        fixture.gateway.env.teardown()
    }

    #[test]
    fn a_member_works_under_their_own_did_until_they_are_removed() -> Result<()> {
        let mut fixture = Fixture::with_mode(Mode::InProcess, &[LISTEN_FLAG])?;
        let colleague = log_colleague_in(&mut fixture)?;
        let owner = &fixture.cli;
        let did = fixture.user("second.test")?.did;
        let site = site(
            &deploy_script(owner, &format!("{IMAGE} --name shop --port 80 --volume /data:32Mi"), SHOP_SCRIPT)?.ok()?,
        )?;
        colleague.run("member switch first.test")?.expect_error("you are not a member")?;
        owner.run("member add unknown.test --role view")?.expect_error("cannot find the account")?;

        owner.output("member add second.test --role view --cluster shop")?;
        colleague.output("member switch first.test")?;
        ensure!(colleague.output("app list")?.contains("shop"));
        ensure!(colleague.output("whoami")?.contains("needs a role in the whole account"));
        let viewer = colleague.kubectl("viewer", "shop")?;
        ensure!(viewer.output(&["auth", "whoami"])?.contains(did.as_str()));
        viewer.run_ok(&["get", "pods,nodes"])?;
        viewer.run(&["get", "secrets"])?.expect_error("forbidden")?;
        colleague.run("cluster kubeconfig shop --no-expiry")?.expect_error("must expire")?;

        owner.output("member add second.test --role edit --cluster shop")?;
        std::fs::rename(archive_with_script(colleague.home(), "true")?, colleague.home().join("shop.tar"))?;
        deploy_script(&colleague, "shop.tar --env ROW=edited", SHOP_SCRIPT)?.ok()?;
        site.expect("/", 200, "edited")?;
        ensure!(owner.output("registry list")?.contains("shop"), "the image is not in the owner's registry");
        let editor = colleague.kubectl("editor", "shop --exec")?;
        editor
            .run(&["create", "clusterrolebinding", "a", "--clusterrole=view", "--user=a"])?
            .expect_error("forbidden")?;
        editor.apply(TOKEN_SECRET)?;
        let registry_token = colleague.output("registry token create laptop")?;
        assert_eq!(registry_status(&fixture, &registry_token)?, 200);
        // The kubeconfig keeps its account.
        colleague.output("member switch")?;
        ensure!(colleague.output("cluster list")?.contains("no clusters"));
        editor.run_ok(&["get", "secrets"])?;
        colleague.output("member switch first.test")?;

        owner.output("member add second.test --role admin")?;
        let summary = colleague.output("whoami")?;
        ensure!(summary.contains("clusters:     1 of"), "{summary}");
        let admin = colleague.kubectl("admin", "shop")?;
        admin.run_ok(&[
            "create",
            "clusterrolebinding",
            "spare",
            "--clusterrole=view",
            "--serviceaccount=default:default",
        ])?;
        colleague.output("token create pipeline --cluster shop")?;
        let derived_token = format!("--token={}", admin.output(&["create", "token", "default"])?.trim());
        let derived = colleague.kubectl("derived", "shop")?;
        derived.run_ok(&["config", "unset", "users"])?;
        derived.run_ok(&["get", "pods", &derived_token])?;
        let watch = admin.stream(&["get", "pods", "--watch"])?;
        watch.wait_for_output("shop", WAIT_TIMEOUT)?;
        let credential = Credential::Bearer(::gateway::select_account(
            &bearer_token(&fixture)?,
            Some(&fixture.user("first.test")?.did),
        ));
        let mut subscription = crate::gateway::subscribe(&fixture.gateway, &credential)?;
        crate::gateway::read_until(&mut subscription, "SnapshotComplete")?;

        let removal = owner.json("member remove second.test")?;
        assert_eq!(names(&removal["revoked"]), ["pipeline", "laptop"]);
        assert_eq!(names(&removal["remainingAccess"]), ["spare", "spare-key"]);
        assert_eq!(removal["unchecked"], json!([]));
        watch.wait(WAIT_TIMEOUT)?;
        crate::gateway::read_until(&mut subscription, "Forbidden")?;
        probe(&viewer)?.expect_error(REFUSED)?;
        probe(&admin)?.expect_error(REFUSED)?;
        probe(&editor)?.expect_error("you are not a member")?;
        derived.run(&["get", "--raw", "/api/v1/pods", &derived_token])?.expect_error(REFUSED)?;
        assert_eq!(registry_status(&fixture, &registry_token)?, 401);

        owner.output("member add second.test --role view")?;
        assert_eq!(registry_status(&fixture, &registry_token)?, 401, "an earlier credential is valid again");
        probe(&admin)?.expect_error(REFUSED)?;
        owner.output("cluster delete shop")?;
        fixture.gateway.env.teardown()
    }
}
