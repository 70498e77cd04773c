//! The bidders to which the server's ingress relay gives a public URL, and the operator's API for them.
//!
//! One store entry holds their names and public keys, so replicas share it and backups include it.

use crate::config::Config;
use apimachinery::status::ApiError;
use apiserver::connect::ConnectHandler;
use apiserver::request::RequestContext;
use async_trait::async_trait;
use atproto::{PublicKey, Url};
use bidder_server::AdmissionToken;
use controller_runtime::{Body, Client, ClientError};
use futures_util::StreamExt;
use http_body_util::{BodyExt, Full};
use ingress_relay::RelayUrl;
use runtime::BoxError;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use server_base::kinds::BIDDERS_SUBRESOURCE;
use std::collections::{BTreeMap, HashSet};
use std::sync::Arc;
use store::keys::KeyKind;
use store::{Commit, Condition, KeyRange, Op, Store, Txn};
use tokio::sync::watch;

const STORE_KEY: &str = KeyKind::AdmittedBidders.prefix();
const MAX_BIDDERS: usize = 256;
const MAX_NAME_BYTES: usize = 63;

/// A request of the operator.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(tag = "action", content = "name", rename_all = "camelCase")]
pub enum Action {
    /// Returns `bidders`, each with its `name` and `url`.
    List,
    /// Admits a bidder under this name, and returns its `name`, `url` and `token`.
    Admit(String),
    /// Withdraws the admission with this name.
    Remove(String),
}

impl Action {
    /// Sends the request with a client of the root workspace.
    pub async fn invoke(&self, client: &Client) -> Result<Value, ClientError> {
        let api_version = applications::Kind::Gateway.api_kind().api_version();
        client.post_json(&format!("/apis/{api_version}/gateways/gateway/{BIDDERS_SUBRESOURCE}"), self).await
    }
}

#[derive(Serialize, Deserialize)]
struct Admission {
    key: PublicKey,
}

/// The admissions by name.
type Admissions = BTreeMap<String, Admission>;

/// Returns the admissions, and the condition that they are unchanged.
async fn load(store: &dyn Store) -> Result<(Admissions, Condition), BoxError> {
    Ok(match store.get(STORE_KEY.as_bytes(), None).await? {
        Some(entry) => (serde_json::from_slice(&entry.value)?, Condition::ModifiedAt(entry.modified)),
        None => (Admissions::new(), Condition::Absent),
    })
}

/// Lists the names of the admitted bidders.
pub async fn names(store: &dyn Store) -> Result<Vec<String>, BoxError> {
    Ok(load(store).await?.0.into_keys().collect())
}

/// Repeats in a restored store the removals that a later backup shows, and returns the names of those bidders.
///
/// `later` is that backup's entry. A name that has been admitted again has another key there.
pub(crate) async fn repeat_removals(store: &dyn Store, later: &[u8]) -> Result<Vec<String>, BoxError> {
    let later: Admissions = serde_json::from_slice(later)?;
    let (admissions, _) = load(store).await?;
    let (kept, removed): (Admissions, Admissions) = admissions
        .into_iter()
        .partition(|(name, admission)| later.get(name).is_some_and(|other| other.key == admission.key));
    let put = Op::Put { key: STORE_KEY.into(), value: json!(kept).to_string().into() };
    store.commit(Txn { conditions: Vec::new(), ops: vec![put] }).await?;
    Ok(removed.into_keys().collect())
}

/// Keeps `hosts` equal to the host names that the admitted bidders have at `relay`.
pub(crate) async fn follow_hosts(
    store: Arc<dyn Store>,
    relay: RelayUrl,
    hosts: watch::Sender<HashSet<String>>,
) -> Result<(), BoxError> {
    let mut changes = store.watch(&KeyRange::key(STORE_KEY), store.revision()).await?;
    loop {
        let (admissions, _) = load(&*store).await?;
        let host_of = |admission: &Admission| relay.public_url(&admission.key).domain().map(str::to_owned);
        hosts.send_replace(admissions.values().filter_map(host_of).collect());
        while let store::WatchItem::Progress(_) = changes.next().await.ok_or("the store has ended the watch")?? {}
    }
}

fn check_new_name(admissions: &Admissions, name: &str) -> Result<(), ApiError> {
    let is_allowed = |byte: u8| byte.is_ascii_alphanumeric() || b".-_".contains(&byte);
    let problem = if !(1..=MAX_NAME_BYTES).contains(&name.len()) || !name.bytes().all(is_allowed) {
        format!("a bidder's name must have 1 to {MAX_NAME_BYTES} letters, digits, dots, hyphens or underscores")
    } else if admissions.contains_key(name) {
        format!("{name} is already admitted; for a new token and URL, run `admin bidder remove {name}` first")
    } else if admissions.len() >= MAX_BIDDERS {
        format!("the gateway has reached its limit of {MAX_BIDDERS} admitted bidders; remove one")
    } else {
        return Ok(());
    };
    Err(ApiError::bad_request(problem))
}

/// Serves the subresource. Only the root workspace has a Gateway, and the API server has authorized the request.
pub(crate) struct Handler {
    store: Arc<dyn Store>,
    ingress_relay: Option<RelayUrl>,
    link_relays: Vec<Url>,
    market_relays: Vec<Url>,
}

impl Handler {
    pub(crate) fn new(config: &Config, store: Arc<dyn Store>) -> Arc<Self> {
        Arc::new(Self {
            store,
            ingress_relay: config.relays.ingress.clone(),
            link_relays: config.link.iter().flat_map(|link| &link.relays).map(|url| Url::clone(url)).collect(),
            market_relays: config.renting.sources.relays.clone(),
        })
    }

    async fn apply(&self, action: Action) -> Result<Value, ApiError> {
        let relay = self.ingress_relay.as_ref().ok_or_else(|| {
            ApiError::bad_request("this server runs no ingress relay; start it with --domain and no --ingress-relay")
        })?;
        let describe =
            |name: &str, key: &PublicKey| json!({"name": name, "url": atproto::http::origin(&relay.public_url(key))});
        let (mut admissions, unchanged) = load(&*self.store).await.map_err(ApiError::internal)?;
        let output = match action {
            Action::List => {
                let bidders: Value = admissions.iter().map(|(name, entry)| describe(name, &entry.key)).collect();
                return Ok(json!({"bidders": bidders}));
            }
            Action::Admit(name) => {
                check_new_name(&admissions, &name)?;
                let token =
                    AdmissionToken::generate(relay.clone(), self.link_relays.clone(), self.market_relays.clone());
                let key = token.key.public_key();
                let mut output = describe(&name, &key);
                output["token"] = token.encode().into();
                admissions.insert(name, Admission { key });
                output
            }
            Action::Remove(name) => {
                let unknown = || ApiError::bad_request(format!("{name:?} is not admitted; see `admin bidder list`"));
                describe(&name, &admissions.remove(&name).ok_or_else(unknown)?.key)
            }
        };
        let put = Op::Put { key: STORE_KEY.into(), value: json!(admissions).to_string().into() };
        let txn = Txn { conditions: vec![(STORE_KEY.into(), unchanged)], ops: vec![put] };
        match self.store.commit(txn).await.map_err(ApiError::internal)? {
            Commit::Done { .. } => Ok(output),
            Commit::Conflict { .. } => Err(ApiError::new(409, "Conflict", "the bidders have just changed; try again")),
        }
    }
}

#[async_trait]
impl ConnectHandler for Handler {
    async fn connect(
        &self,
        _: &RequestContext,
        _: Value,
        request: http::Request<Body>,
    ) -> Result<http::Response<Body>, ApiError> {
        // The API server limits the body's size.
        let body = request.into_body().collect().await.map_err(|error| ApiError::bad_request(error.to_string()))?;
        let action =
            serde_json::from_slice(&body.to_bytes()).map_err(|error| ApiError::bad_request(error.to_string()))?;
        let output = Full::from(self.apply(action).await?.to_string());
        let response = http::Response::builder().header(http::header::CONTENT_TYPE, "application/json");
        response.body(output.map_err(|never| match never {}).boxed_unsync()).map_err(ApiError::internal)
    }
}
