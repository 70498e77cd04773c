//! Publishes vouches and associations.
//!
//! An association needs both sides: the operator applies [`Change::Associate`], and the agent calls [`set_agent_of`].

mod summary;

pub(crate) use summary::trusts;
pub use summary::{Related, Summary};

use crate::network::get_record_call;
use crate::{ErrorKind, Network, Repository, Result, unavailable};
use atproto::xrpc::Call;
use atproto::{AtIdentifier, Did, DidDocument, RecordKey, ResolveError};
use jiff::Timestamp;
use market_protocol::association::AGENT_OF_PREFIX;
use market_protocol::records::{Association, Endorsement, Vouch};
use market_protocol::{Record, RecordType, RecordUri, StrongRef, rkey};
use serde::{Deserialize, Serialize};
use serde_json::json;
use std::ops::ControlFlow;

/// A change that a user makes to their own records about another account.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub enum Change {
    /// See [`vouch`].
    Vouch,
    /// Withdraws a vouch, if it exists.
    RemoveVouch,
    /// Confirms that the other account is an agent of the user.
    Associate,
    /// See [`dissociate`].
    Dissociate,
}

impl Change {
    /// Applies the change to the account with the handle or DID `subject`, and returns its DID.
    pub async fn apply(self, network: &Network, repository: &Repository, subject: &AtIdentifier) -> Result<Did> {
        let subject = match (self, subject) {
            // Trust can be withdrawn from an account that no longer resolves.
            (Self::RemoveVouch | Self::Dissociate, AtIdentifier::Did(did)) => did.clone(),
            _ => match network.resolver().refresh(subject).await {
                Ok(identity) => identity.did,
                Err(error @ ResolveError::Unavailable { .. }) => return Err(unavailable(error)),
                Err(error) => return Err(ErrorKind::InvalidRequest.error(error)),
            },
        };
        match self {
            Self::Vouch => vouch(repository, &subject).await?,
            Self::RemoveVouch => remove_vouch(repository, &subject).await?,
            Self::Associate => associate(repository, &subject).await?,
            Self::Dissociate => dissociate(repository, &subject).await?,
        }
        Ok(subject)
    }
}

/// Vouches for `subject`. Keeps the content of an existing vouch, which another application may have written.
pub async fn vouch(repository: &Repository, subject: &Did) -> Result<()> {
    let record = record_about(repository, subject, &Vouch { kind: "vouch".into() })?;
    match repository.call(&get_record_call(&record.uri)).await {
        Ok(existing) if existing["value"]["kind"] == "vouch" => Ok(()),
        _ => repository.put(&record).await,
    }
}

/// Withdraws a vouch, if it exists. Keeps a statement of distrust, which other applications store at the same address.
pub(crate) async fn remove_vouch(repository: &Repository, subject: &Did) -> Result<()> {
    let uri = RecordUri::new::<Vouch>(repository.did(), key_for(subject)?);
    match repository.call(&get_record_call(&uri)).await {
        Ok(existing) if existing["value"]["kind"] == "denounce" => Ok(()),
        _ => repository.delete(&uri).await,
    }
}

/// Returns whether `account` itself vouches for `subject`.
pub(crate) async fn has_vouched(network: &Network, account: &Did, subject: &Did) -> Result<bool> {
    let record = network.record(&RecordUri::new::<Vouch>(account, key_for(subject)?)).await?;
    Ok(record.and_then(|record| record.parse::<Vouch>().ok()).is_some_and(|vouch| vouch.kind != "denounce"))
}

/// Lists the accounts that `account` vouches for.
pub(crate) async fn vouches(network: &Network, account: &Did) -> Result<Vec<Did>> {
    list_subjects(network, account, |vouch: Vouch| vouch.kind != "denounce").await
}

/// Confirms that `agent` acts for the operator.
pub(crate) async fn associate(operator: &Repository, agent: &Did) -> Result<()> {
    operator.put(&record_about(operator, agent, &Endorsement { agent: agent.clone() })?).await?;
    let association = Association { agent: agent.clone(), expires_at: None, contract: None };
    operator.put(&record_about(operator, agent, &association)?).await
}

/// Like [`Change::Associate`], but only until `expires_at` or the end of the contract whose accept is `contract`.
pub async fn associate_for_contract(
    operator: &Repository,
    agent: &Did,
    contract: StrongRef,
    expires_at: Timestamp,
) -> Result<()> {
    operator.put(&record_about(operator, agent, &Endorsement { agent: agent.clone() })?).await?;
    let association = Association { agent: agent.clone(), expires_at: Some(expires_at), contract: Some(contract) };
    operator.put(&record_about(operator, agent, &association)?).await
}

/// Withdraws the confirmation of [`Change::Associate`], if it exists.
pub async fn dissociate(operator: &Repository, agent: &Did) -> Result<()> {
    operator.delete(&RecordUri::new::<Association>(operator.did(), key_for(agent)?)).await?;
    operator.delete(&RecordUri::new::<Endorsement>(operator.did(), key_for(agent)?)).await
}

/// Lists the accounts that `operator` names as its agents, whether or not they agree.
pub(crate) async fn agents(network: &Network, operator: &Did) -> Result<Vec<Did>> {
    list_subjects(network, operator, |_: Association| true).await
}

/// Lists the accounts that an agent's DID document names as its operators, whether or not they agree.
pub(crate) fn claimed_operators(document: &DidDocument) -> Vec<Did> {
    document.also_known_as.iter().filter_map(|alias| alias.strip_prefix(AGENT_OF_PREFIX)?.parse().ok()).collect()
}

/// Adds `operator` to the agent's DID document, or removes it if `is_agent` is false.
///
/// Most servers require the account's main password, and the `email_token` from [`request_email_token`].
pub async fn set_agent_of(
    network: &Network,
    agent: &Repository,
    operator: &Did,
    is_agent: bool,
    email_token: Option<&str>,
) -> Result<()> {
    let did = agent.did();
    let alias = format!("{AGENT_OF_PREFIX}{operator}");
    let mut aliases = network.resolver().refresh_did(did).await.map_err(unavailable)?.also_known_as.clone();
    if aliases.contains(&alias) == is_agent {
        return Ok(());
    }
    // Only `did:plc` documents are kept in the PLC directory, which the account's PDS can update.
    if !did.as_str().starts_with("did:plc:") {
        let verb = if is_agent { "add" } else { "remove" };
        let reason = format!("{did} hosts its own did.json; edit it to {verb} the alsoKnownAs entry {alias}");
        return Err(ErrorKind::InvalidRequest.error(reason));
    }
    aliases.retain(|existing| *existing != alias);
    if is_agent {
        aliases.push(alias);
    }
    let mut input = json!({"alsoKnownAs": aliases});
    if let Some(token) = email_token {
        input["token"] = token.into();
    }
    let signed = agent.call(&Call::procedure("com.atproto.identity.signPlcOperation").json(&input)).await?;
    agent.call(&Call::procedure("com.atproto.identity.submitPlcOperation").json(&signed)).await?;
    network.resolver().refresh_did(did).await.map(drop).map_err(unavailable)
}

/// Asks the account's PDS to email the code that authorizes a change to its DID document.
pub async fn request_email_token(account: &Repository) -> Result<()> {
    account.call(&Call::procedure("com.atproto.identity.requestPlcOperationSignature")).await.map(drop)
}

fn record_about<T: RecordType>(repository: &Repository, subject: &Did, fields: &T) -> Result<Record> {
    if subject == repository.did() {
        return Err(ErrorKind::InvalidRequest.error(format!("{subject} is your own account; name another one")));
    }
    Record::new(repository.did(), key_for(subject)?, fields, Timestamp::now())
}

/// A record about an account has that account's DID as its key.
fn key_for(subject: &Did) -> Result<RecordKey> {
    rkey::subject(subject)
        .ok_or_else(|| ErrorKind::InvalidRequest.error(format!("{subject} is not valid as a record key")))
}

async fn list_subjects<T: RecordType>(network: &Network, author: &Did, include: fn(T) -> bool) -> Result<Vec<Did>> {
    let mut subjects = Vec::new();
    let collect = |record: Record| {
        if record.parse().is_ok_and(include) {
            subjects.extend(record.uri.rkey.as_str().parse::<Did>());
        }
        ControlFlow::Continue(())
    };
    network.scan(author, T::NSID, collect).await?;
    subjects.sort();
    Ok(subjects)
}
