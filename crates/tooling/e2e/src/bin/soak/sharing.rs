//! Gives a token and a member access to a cluster, and checks that their access begins and ends.

use crate::deployment::{DOMAIN, Deployment, PROBE_HANDLE, ROOTS_FILE};
use crate::gateway::Session;
use crate::journal::{Journal, Violation};
use anyhow::{Result, ensure};
use e2e::gateway::{outcome, output, string};
use e2e::{Artifacts, Cli};
use http::StatusCode;
use serde_json::json;

pub(crate) fn share_with_token(
    deployment: &Deployment,
    journal: &Journal,
    owner: &Session,
    cluster: &str,
) -> Result<()> {
    let test_cluster = format!("{cluster}-{}", jiff::Timestamp::now().as_millisecond());
    let token = journal.retry(format_args!("create a token for {cluster}"), || {
        // The response to an earlier attempt may have been lost.
        revoke_all_tokens(owner)?;
        string(
            &owner.call(
                "createToken",
                &json!({"name": "pipeline", "actions": ["deploy", "test"], "clusters": [cluster, test_cluster]}),
            )?["token"],
        )
    })?;
    let client = Cli::client(Artifacts::from_environment()?)?;
    let mut read = client.command(&format!("cluster get {cluster} --gateway https://{DOMAIN}"));
    read.env("SOCIALWEB_TOKEN", &token).env("SSL_CERT_FILE", deployment.directory.join(ROOTS_FILE));
    journal.retry(format_args!("read {cluster} with the client and a token"), || Cli::run_command(&mut read)?.ok())?;
    journal.retry(format_args!("get the kubeconfig of the test cluster {test_cluster}"), || {
        let input = json!({"name": test_cluster, "expiresAfterSeconds": 30});
        let created = owner.try_call_with_token(&token, "createTemporaryCluster", &input)?;
        // An earlier attempt may have created it. The account's last check finds a cluster that does not expire.
        if created.status != StatusCode::CONFLICT {
            output(&created)?;
        }
        output(&owner.try_call_with_token(&token, "getKubeconfig", &input)?)?;
        if owner.try_call_with_token(&token, "getKubeconfig", &json!({"name": cluster}))?.status.is_success() {
            return Err(Violation("a token has got the kubeconfig of a lasting cluster".into()).into());
        }
        Ok(())
    })?;
    journal.retry("revoke the token", || revoke_all_tokens(owner))?;
    journal.retry("see the refusal of a revoked token", || {
        let response = owner.try_call_with_token(&token, "getCluster", &json!({"name": cluster}))?;
        if response.status.is_success() {
            return Err(Violation("a revoked token still works".into()).into());
        }
        ensure!(response.status == StatusCode::UNAUTHORIZED, "the response is {}", outcome(&response));
        Ok(())
    })
}

fn revoke_all_tokens(owner: &Session) -> Result<()> {
    let listed = owner.call("listTokens", &json!({}))?;
    for token in listed["tokens"].as_array().into_iter().flatten() {
        owner.call("revokeToken", &json!({"id": token["id"]}))?;
    }
    Ok(())
}

/// `member` is the session of the probe. A frozen replica can apply an earlier change late, so each attempt repeats its own.
pub(crate) fn share_with_member(journal: &Journal, owner: &Session, member: &Session, cluster: &str) -> Result<()> {
    let owner_did = journal.retry("get the account's DID", || string(&owner.call("getSession", &json!({}))?["did"]))?;
    let read = || member.try_call("getCluster", &json!({"name": cluster, "account": owner_did}));
    let token = journal.retry(format_args!("read {cluster} and create a token as a member"), || {
        let created = owner.call("createInvitation", &json!({"role": "view", "cluster": cluster}))?;
        let link = string(&created["url"])?;
        member.call_in(&owner_did, "acceptInvitation", &json!({"invitation": link.rsplit('/').next()}))?;
        owner.call("addMember", &json!({"member": PROBE_HANDLE, "role": "edit", "cluster": cluster}))?;
        output(&read()?)?;
        owner.call("addMember", &json!({"member": PROBE_HANDLE, "role": "admin"}))?;
        revoke_all_tokens(owner)?;
        string(&member.call_in(&owner_did, "createToken", &json!({"name": "member", "clusters": [cluster]}))?["token"])
    })?;
    journal.retry(format_args!("remove the member of {cluster}"), || {
        let removal = owner.try_call("removeMember", &json!({"member": PROBE_HANDLE}))?;
        if removal.status != StatusCode::NOT_FOUND {
            output(&removal)?;
        }
        let response = read()?;
        ensure!(response.status == StatusCode::FORBIDDEN, "the removed member gets {}", outcome(&response));
        let response = owner.try_call_with_token(&token, "getCluster", &json!({"name": cluster}))?;
        if response.status.is_success() {
            return Err(Violation("the token of a removed member still works".into()).into());
        }
        ensure!(response.status == StatusCode::UNAUTHORIZED, "their token gets {}", outcome(&response));
        Ok(())
    })
}
