//! Reports and renews the OAuth sign-in with which a gateway rents for the user. It is separate from the CLI's session.

use super::get_session;
use crate::commands::sign_in_link;
use crate::program::PROGRAM;
use crate::remote::{Session, gateway_nsid};
use anyhow::{Result, ensure};
use api::Cluster;
use api::market::NodeSource;
use atproto::Url;
use atproto::xrpc::Call;
use jiff::Timestamp;
use serde::Deserialize;
use serde_json::Value;
use std::io::IsTerminal;
use std::time::{Duration, Instant};

const POLL_INTERVAL: Duration = Duration::from_secs(1);

/// The field `market` of `getSession`.
#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
pub(super) struct Renting {
    default_provider: NodeSource,
    sign_in_required: bool,
    sign_in_expires_at: Option<Timestamp>,
    #[serde(default)]
    sign_in_expires_soon: bool,
}

impl Renting {
    /// Returns `None` if the gateway does not rent.
    pub(super) fn of(account: &Value) -> Option<Self> {
        Self::deserialize(&account["market"]).ok()
    }

    pub(super) fn needs_renewal(&self) -> bool {
        self.sign_in_required || self.sign_in_expires_soon
    }

    fn may_rent_nodes(&self, clusters: &[Cluster]) -> bool {
        clusters.iter().any(|cluster| cluster.spec.nodes.provider.unwrap_or(self.default_provider) != NodeSource::Local)
    }

    pub(super) fn describe(&self, session: &Session) -> String {
        let account = session.login.account();
        let gateway = &session.login.gateway;
        let fix = format!("run `{PROGRAM} login {account} --gateway {gateway}`");
        match self.sign_in_expires_at {
            _ if self.sign_in_required => format!("needs a new sign-in; {fix}"),
            Some(time) if self.sign_in_expires_soon => format!("needs a new sign-in before {time:.0}; {fix}"),
            Some(time) => format!("signed in until {time:.0}"),
            None => "signed in".to_owned(),
        }
    }
}

/// Warns if the sign-in needs renewal, and one of `clusters` may rent its nodes.
pub(in crate::commands) async fn warn_about_sign_in(session: &Session, clusters: &[Cluster]) {
    if !clusters.is_empty()
        && let Some(renting) = get_session(session).await.ok().as_ref().and_then(Renting::of)
        && renting.needs_renewal()
        && renting.may_rent_nodes(clusters)
    {
        eprintln!("warning: renting nodes {}", renting.describe(session));
    }
}

async fn list_clusters(session: &Session) -> Result<Vec<Cluster>> {
    #[derive(Deserialize)]
    struct Output {
        clusters: Vec<Cluster>,
    }
    Ok(session.call::<Output>(&Call::query(&gateway_nsid("listClusterDetails"))).await?.clusters)
}

/// Sends the user to the console's sign-in page, and waits until the gateway has new tokens.
///
/// Scripts run `login` unconditionally. Without a terminal, it therefore waits only if a cluster cannot get nodes.
pub(super) async fn renew(session: &Session, renting: &Renting) -> Result<()> {
    let mut url: Url = session.login.gateway.to_string().parse()?;
    url.query_pairs_mut().append_pair("renew", "1").append_pair("handle", session.login.account());
    let link = sign_in_link::display(&url);
    let should_wait = std::io::stderr().is_terminal()
        || renting.sign_in_required && list_clusters(session).await.is_ok_and(|list| renting.may_rent_nodes(&list));
    if !should_wait {
        eprint!("warning: renting needs a new sign-in. Open this page in a browser, and sign in{link}");
        return Ok(());
    }
    eprintln!("Renting needs a new sign-in. Open this page in a browser, and sign in{link}Waiting for the sign-in...");
    let deadline = Instant::now() + sign_in_link::SIGN_IN_TIMEOUT;
    loop {
        tokio::time::sleep(POLL_INTERVAL).await;
        match get_session(session).await {
            Ok(account) if Renting::of(&account).is_none_or(|renting| !renting.needs_renewal()) => return Ok(()),
            Ok(_) => {}
            Err(error) if crate::remote::error_name(&error).is_none() => eprintln!("warning: {error:#}; retrying"),
            Err(error) => return Err(error),
        }
        ensure!(Instant::now() < deadline, "the sign-in was not completed in time; run `login` again");
    }
}
