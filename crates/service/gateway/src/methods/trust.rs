//! The methods with which a user chooses the accounts that they trust on the compute market, where hosts rent out VMs.
//!
//! Trust is declared in public records of the user's AT Protocol account. This server (the gateway) writes them with
//! the OAuth session from the user's sign-in.

use super::Call;
use crate::auth::Caller;
use crate::{CliHint as _, Error, ErrorKind, Result};
use atproto::{AtIdentifier, Did};
use controller_runtime::{ApiKind, DeleteOptions, ListOptions, Patch};
use market::trust::{Change, Summary};
use market::{Network, Repository, names};
use serde::Deserialize;
use serde_json::{Value, json};
use std::time::{Duration, Instant};

const LOOKUP_TIMEOUT: Duration = Duration::from_secs(5);
const VOUCH_COLLECTION: &str = "sh.tangled.graph.vouch";

/// `getTrust`.
pub(crate) async fn get(Call { caller, .. }: Call) -> Result<Value> {
    let network = Network::new(caller.gateway.resolver.clone(), None);
    Ok(json!(Summary::read(&network, &caller.account.did).await.map_err(market_error)?))
}

/// `updateTrust`: changes the caller's trust in the account `subject`, and returns that account's ID (DID).
pub(crate) async fn update(Call { caller, input }: Call) -> Result<Value> {
    #[derive(Deserialize)]
    struct Update {
        change: Change,
        subject: AtIdentifier,
    }
    let gateway = &caller.gateway;
    if gateway.options.renting.is_none() {
        return Err(ErrorKind::Forbidden
            .with("this gateway does not use the compute market, so it has no permission to write your records")
            .with_cli_hint("; in the CLI, pass --account and --password-file"));
    }
    let Update { change, subject } = input.parse()?;
    let repository = Repository::oauth(gateway.oauth.clone(), caller.account.did.clone());
    repository.check_access(&market::scopes::trust()).await.map_err(market_error)?;
    let network = Network::new(gateway.resolver.clone(), None);
    let did = change.apply(&network, &repository, &subject).await.map_err(market_error)?;
    if change == Change::RemoveVouch {
        delete_vouch_objects(&caller, &did).await?;
    }
    Ok(json!({"did": did}))
}

/// Deletes the AtprotoRecords that declare a vouch for `subject`.
async fn delete_vouch_objects(caller: &Caller, subject: &Did) -> Result<()> {
    let workspace = caller.workspace();
    let objects = workspace.dynamic(ApiKind {
        group: api::GROUP.into(),
        version: api::VERSION.into(),
        kind: "AtprotoRecord".into(),
        plural: "atprotorecords".into(),
        namespaced: false,
    });
    for object in objects.list("", &ListOptions::default()).await? {
        let spec = &object["spec"];
        let is_vouch = spec["collection"] == VOUCH_COLLECTION && spec["record"]["kind"] != "denounce";
        if !is_vouch || spec["rkey"] != subject.as_str() {
            continue;
        }
        let name = object["metadata"]["name"].as_str().unwrap_or_default();
        let options = DeleteOptions::of_uid(object["metadata"]["uid"].as_str().unwrap_or_default());
        // The finalizer then also deletes a record that the controller is writing at this moment.
        let policy = Patch::Merge(json!({"spec": {"deletionPolicy": "Delete"}}));
        let result = match objects.patch("", name, &policy).await {
            Ok(_) => objects.delete("", name, &options).await,
            Err(error) => Err(error),
        };
        if let Err(error) = result
            && !error.is_not_found()
        {
            return Err(error.into());
        }
    }
    Ok(())
}

/// `listBidders`.
pub(crate) async fn list_bidders(Call { caller, .. }: Call) -> Result<Value> {
    let (gateway, did) = (&caller.gateway, &caller.account.did);
    let renting = gateway.options.renting.as_ref();
    let renting = renting.ok_or_else(|| ErrorKind::Forbidden.with("this gateway does not use the compute market"))?;
    gateway.bidder_search_rates.check(did.clone(), 1, Instant::now())?;
    Ok(json!({"bidders": renting.online_bidders(did).await.map_err(market_error)?}))
}

/// `resolveAccounts`: looks up the DID and the handle of each account.
pub(crate) async fn resolve_accounts(Call { caller, input }: Call) -> Result<Value> {
    #[derive(Deserialize)]
    struct Input {
        accounts: Vec<AtIdentifier>,
    }
    let Input { accounts } = input.parse()?;
    if accounts.len() > names::MAX_ACCOUNTS {
        return Err(Error::invalid(format!("at most {} accounts can be resolved at once", names::MAX_ACCOUNTS)));
    }
    Ok(json!({"accounts": names::look_up(&caller.gateway.resolver, accounts, LOOKUP_TIMEOUT).await}))
}

pub(crate) fn market_error(error: market::Error) -> Error {
    match error.kind {
        market::ErrorKind::Forbidden => ErrorKind::Forbidden.with(error),
        market::ErrorKind::Unavailable => ErrorKind::ClusterUnavailable.with(error),
        _ => Error::invalid(error),
    }
}
