//! Handles the records that have no object.
//!
//! If the account has an InfraCollection, a record without a writer gets an object, which then claims it. The object
//! always exists before the claim. A record that this gateway has claimed, and that has no object, has therefore lost
//! its object, and is ended instead of imported again.

use super::repository::{Repository, SIGN_IN_REQUIRED, UNAVAILABLE};
use super::watched::Summary;
use super::{REJECTION_RETRY_DELAY, State, object};
use crate::index::{Claim, Index, MAX_LIVE};
use crate::kinds::{COLLECTION_KIND, Kind, SELF};
use crate::record;
use crate::status::{CollectionStatus, Problem, set_condition};
use controller_runtime::{Action, ApiKind, BoxError, Client, Patch};
use jiff::Timestamp;
use market_protocol::{Record, RecordUri};
use serde::Deserialize;
use serde_json::json;
use std::collections::HashMap;
use std::ops::ControlFlow;
use std::sync::Arc;

const ENDED_MESSAGE: &str = "the record under this key has ended; use another key, or a later createdAt";

/// Imports or ends one record.
pub(super) async fn reconcile_record(state: &State, account: &Arc<str>, uri: &RecordUri) -> Result<Action, BoxError> {
    let Some(kind) = Kind::of_collection(&uri.collection) else { return Ok(Action::Done) };
    let owner = state.owner_of(account);
    let may_import = owner.as_ref().is_some_and(|owner| !owner.is_suspended) && state.caches.has_collection(account);
    let mut importer =
        Importer::new(state.client.cluster(account.clone()), state.repository(account, &uri.repo)).await?;
    let scope = if may_import { Scope::ImportOrEnd } else { Scope::EndOnly };
    match importer.handle(kind, uri.rkey.as_str(), scope).await {
        // The records of a deleted account get one attempt, because its tokens are about to be revoked.
        Err(Problem { reason: UNAVAILABLE, message }) if owner.is_some() => Err(message.into()),
        Err(Problem { message, .. }) => {
            tracing::info!(%uri, message, "cannot import or end a record");
            Ok(Action::Done)
        }
        Ok(()) => Ok(Action::Done),
    }
}

/// Imports or ends all records of an account that has an InfraCollection, and reports the result in its status.
pub(super) async fn reconcile_collection(state: &State, account: &Arc<str>) -> Result<Action, BoxError> {
    let client = state.client.cluster(account.clone());
    let kind = ApiKind { kind: COLLECTION_KIND.into(), plural: "infracollections".into(), ..Kind::Infra.api_kind() };
    let collections = client.dynamic(kind);
    let Some(collection) = collections.get("", SELF).await? else { return Ok(Action::Done) };
    let previous = Option::<CollectionStatus>::deserialize(&collection["status"])?;
    let mut status = previous.clone().unwrap_or_default();
    let result = match state.owner_of(account) {
        None => Err(Problem::new("NoOwner", "this workspace does not belong to an account that has signed in")),
        Some(owner) if owner.is_suspended => Err(Problem::new("Suspended", "the account is suspended")),
        Some(owner) => {
            let repository = state.repository(account, &owner.did);
            status.writer = repository.writer.name();
            if previous.is_none() {
                request_crawl(state, &repository).await;
            }
            Importer::new(client.clone(), repository).await?.scan().await
        }
    };
    let problem = result.err();
    status.message = problem.as_ref().map(|problem| problem.message.clone());
    set_condition(&mut status.conditions, "Ready", problem.as_ref(), Timestamp::now());
    if previous.as_ref() != Some(&status) {
        let patch = Patch::Json(json!([{"op": "add", "path": "/status", "value": status}]));
        collections.patch_subresource("", SELF, "status", &patch).await?;
    }
    match problem {
        Some(Problem { reason: UNAVAILABLE, message }) => Err(message.into()),
        Some(Problem { reason: SIGN_IN_REQUIRED, .. }) => Ok(Action::After(REJECTION_RETRY_DELAY)),
        _ => Ok(Action::Done),
    }
}

/// Asks the AT Protocol relays to include the account's PDS in their event streams.
async fn request_crawl(state: &State, Repository { did, .. }: &Repository<'_>) {
    let network = state.contracts().network();
    let relays = network.sources().map_or_else(|| state.options.relays.clone(), |sources| sources.relays);
    for relay in &relays {
        if let Err(error) = network.request_crawl(relay, did).await {
            tracing::info!(%relay, %did, %error, "an AT Protocol relay did not agree to crawl a PDS");
        }
    }
}

/// The actions that are allowed for a record without an object.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Scope {
    ImportOrEnd,
    EndOnly,
}

struct Importer<'a> {
    client: Client,
    repository: Repository<'a>,
    objects: HashMap<Kind, Vec<Summary>>,
}

impl<'a> Importer<'a> {
    async fn new(client: Client, repository: Repository<'a>) -> Result<Self, BoxError> {
        let mut objects = HashMap::new();
        for kind in Kind::ALL {
            objects.insert(kind, object::list(&client, kind).await?);
        }
        Ok(Self { client, repository, objects })
    }

    fn has_object(&self, kind: Kind, rkey: &str) -> bool {
        self.objects[&kind].iter().any(|object| object.record_key() == Some(rkey))
    }

    async fn scan(&mut self) -> Result<(), Problem> {
        let repository = &self.repository;
        repository.check_access().await?;
        let index = repository.read_index().await?.index;
        let mut pending = index.claimed_by(&repository.writer);
        pending.retain(|(kind, rkey)| !self.has_object(*kind, rkey));
        for kind in Kind::ALL {
            let visit = |record: Record| {
                if self.needs_import(kind, &record, &index) {
                    pending.push((kind, record.uri.rkey.to_string()));
                }
                if pending.len() < MAX_LIVE { ControlFlow::Continue(()) } else { ControlFlow::Break(()) }
            };
            repository.contracts.network().scan(&repository.did, kind.collection(), visit).await?;
        }
        // A record that fails must not block the others.
        let mut result = Ok(());
        for (kind, rkey) in pending {
            result = result.and(self.handle(kind, &rkey, Scope::ImportOrEnd).await);
        }
        result
    }

    /// Returns whether a record is live, has neither a writer nor an object, and is not known to be invalid.
    fn needs_import(&self, kind: Kind, Record { uri, value, .. }: &Record, index: &Index) -> bool {
        let rkey = uri.rkey.as_str();
        let is_index = kind == Kind::Infra && rkey == SELF;
        let is_rejected = || record::parse(kind, value).is_err() && record::with_rejection(value, "").is_none();
        !is_index
            && !record::has_ended(value)
            && !self.has_object(kind, rkey)
            && index.claim_of(kind, rkey, &self.repository.writer) == Claim::Unclaimed
            && !is_rejected()
    }

    async fn handle(&mut self, kind: Kind, rkey: &str, scope: Scope) -> Result<(), Problem> {
        if self.has_object(kind, rkey) {
            return Ok(());
        }
        let index = self.repository.read_index().await?.index;
        if index.claim_of(kind, rkey, &self.repository.writer) == Claim::Own {
            return self.repository.end_as_deleted(kind, rkey).await;
        }
        if scope == Scope::EndOnly {
            return Ok(());
        }
        let record = self.repository.read(kind, rkey).await?;
        let Some(record) = record.filter(|record| self.needs_import(kind, record, &index)) else { return Ok(()) };
        let rejection = self.create_object(kind, &record, &index).await?;
        if let Some(value) = rejection.and_then(|message| record::with_rejection(&record.value, &message)) {
            self.repository.swap(kind, rkey, Some(&record), value).await?;
        }
        Ok(())
    }

    /// Creates the object of a record, or returns the reason for rejecting the record.
    async fn create_object(&mut self, kind: Kind, record: &Record, index: &Index) -> Result<Option<String>, Problem> {
        let rkey = record.uri.rkey.as_str();
        let value = &record.value;
        let declaration = match record::parse(kind, value) {
            Ok(declaration) => declaration,
            Err(message) => return Ok(Some(message)),
        };
        if index.has_ended(kind, rkey, record::created_at(value)) {
            return Ok(Some(ENDED_MESSAGE.into()));
        }
        if self.objects.values().flatten().filter(|object| object.record_key().is_some()).count() >= MAX_LIVE {
            return Ok(Some(format!("the account has its maximum of {MAX_LIVE} live records")));
        }
        let name =
            record::object_name(rkey, value, |name| self.objects[&kind].iter().any(|other| other.name() == name));
        let object = object::imported(kind, name, rkey, declaration);
        match self.client.dynamic(kind.api_kind()).create("", &object).await {
            Ok(created) => self.objects.entry(kind).or_default().extend(Summary::deserialize(&created)),
            // For example, the account has reached its limit of stored bytes.
            Err(error) if error.is_forbidden() || error.is_invalid() => return Ok(Some(Problem::from(error).message)),
            Err(error) => return Err(error.into()),
        }
        Ok(None)
    }
}
