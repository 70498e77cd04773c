//! Forks a cluster as a private one, and checks that it admits a header secret and never a stranger, who also cannot wake it.

use crate::gateway::Session;
use crate::journal::{Journal, Violation};
use anyhow::{Result, ensure};
use api::access::SECRET_HEADER;
use atproto::Url;
use atproto::http::Request;
use e2e::gateway::{output, string};
use http::{HeaderName, StatusCode};
use serde_json::json;
use std::time::Duration;

/// The time in which a wake would show in the status.
const WAKE_DELAY: Duration = Duration::from_secs(1);

/// The fork is public afterwards.
pub(crate) fn fork_and_visit(journal: &Journal, owner: &Session, source: &str, cluster: &str) -> Result<()> {
    let url: Url = journal.retry(format_args!("fork {source} to the private cluster {cluster}"), || {
        // The response to an earlier attempt may have been lost.
        let read = || owner.call("getCluster", &json!({"name": cluster}));
        if read().is_err() {
            owner.call("forkCluster", &json!({"source": source, "name": cluster}))?;
        }
        if read()?["cluster"]["metadata"]["annotations"][api::outbound::ANNOTATION] != "block" {
            return Err(Violation(format!("the fork {cluster} may open outside connections")).into());
        }
        Ok(string(&read()?["cluster"]["status"]["ingressUrl"])?.parse()?)
    })?;
    journal.retry(format_args!("see that a stranger does not wake {cluster}"), || {
        let input = json!({"name": cluster});
        let status = owner.call("sleepCluster", &input)?["cluster"]["status"].take();
        ensure!(status["sleep"]["phase"] == "Asleep", "its status is {status}");
        request_as_stranger(owner, &url)?;
        std::thread::sleep(WAKE_DELAY);
        let status = owner.call("getCluster", &input)?["cluster"]["status"].take();
        ensure!(status["sleep"]["phase"] == "Asleep", "after the request, its status is {status}");
        Ok(())
    })?;
    visit_with_secret(journal, owner, cluster, &url)?;
    journal.retry(format_args!("make {cluster} public"), || {
        owner.call("updateClusterAccess", &json!({"cluster": cluster, "access": "public"}))?;
        let status = owner.send(Request::get(url.clone()))?.status;
        ensure!(status.is_success(), "a visitor gets {status}");
        Ok(())
    })
}

pub(crate) fn request_as_stranger(session: &Session, url: &Url) -> Result<()> {
    let status = session.send(Request::get(url.clone()))?.status;
    if status.is_success() {
        return Err(Violation(format!("a stranger has reached the private URL {url}")).into());
    }
    ensure!(status == StatusCode::UNAUTHORIZED, "a stranger gets {status}");
    Ok(())
}

/// Checks that a private URL of `cluster` admits a new header secret until that is revoked.
pub(crate) fn visit_with_secret(journal: &Journal, owner: &Session, cluster: &str, url: &Url) -> Result<()> {
    let created = journal.retry(format_args!("create a header secret of {cluster}"), || {
        request_as_stranger(owner, url)?;
        owner.call("createAccessCredential", &json!({"cluster": cluster, "kind": "secret", "name": "soak"}))
    })?;
    let request = Request::get(url.clone()).header(HeaderName::from_static(SECRET_HEADER), string(&created["token"])?);
    journal.retry(format_args!("visit {cluster} with its header secret"), || {
        let status = owner.send(request.clone())?.status;
        request_as_stranger(owner, url)?;
        ensure!(status.is_success(), "the secret gets {status}");
        Ok(())
    })?;
    journal.retry(format_args!("revoke the header secret of {cluster}"), || {
        let input = json!({"cluster": cluster, "id": created["credential"]["id"]});
        let revocation = owner.try_call("revokeAccessCredential", &input)?;
        if revocation.status != StatusCode::NOT_FOUND {
            output(&revocation)?;
        }
        let status = owner.send(request.clone())?.status;
        ensure!(status == StatusCode::UNAUTHORIZED, "the revoked secret gets {status}");
        request_as_stranger(owner, url)
    })
}
