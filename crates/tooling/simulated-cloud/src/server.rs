//! Authenticates a request, applies its fault, and passes it to one of the APIs.

use crate::account::{Account, Fault, Operation};
use crate::{Request, TOKEN, command, digitalocean, hetzner};
use axum::body::Bytes;
use axum::extract::{Query, State};
use axum::http::{HeaderMap, Method, StatusCode, Uri, header};
use axum::response::{IntoResponse, Response};
use axum::{Json, Router};
use parking_lot::Mutex;
use serde_json::Value;
use std::collections::BTreeMap;
use std::sync::Arc;

const MAX_KEPT_REQUESTS: usize = 10_000;
/// Pages are small, so that a few VMs need several.
const MAX_PAGE_SIZE: usize = 3;

/// A status and a JSON body.
pub(crate) type Reply = (u16, Value);

/// One vendor's form of the calls.
pub(crate) trait Api: Sync {
    fn operation(&self, call: &Call<'_>) -> Option<Operation>;
    fn unauthorized(&self) -> Reply;
    fn rate_limited(&self) -> Reply;
    fn serve(&self, call: &Call<'_>, account: &mut Account, fault: Option<Fault>) -> Reply;
}

pub(crate) struct Call<'a> {
    pub(crate) method: &'a str,
    /// The segments after the API's prefix.
    pub(crate) path: &'a [&'a str],
    pub(crate) query: &'a BTreeMap<String, String>,
    pub(crate) body: &'a Value,
}

/// A part of a list.
pub(crate) struct Page {
    pub(crate) items: Vec<Value>,
    pub(crate) number: usize,
    pub(crate) size: usize,
    pub(crate) total: usize,
}

impl Page {
    pub(crate) fn next_number(&self) -> Option<usize> {
        (self.number * self.size < self.total).then_some(self.number + 1)
    }
}

impl Call<'_> {
    pub(crate) fn text(&self, field: &str) -> &str {
        self.body[field].as_str().unwrap_or_default()
    }

    pub(crate) fn texts(&self, field: &str) -> Vec<String> {
        let items = self.body[field].as_array().into_iter().flatten();
        items.filter_map(|item| Some(item.as_str()?.to_owned())).collect()
    }

    pub(crate) fn page(&self, items: impl Iterator<Item = Value>) -> Page {
        let parameter = |name: &str| self.query.get(name).and_then(|value| value.parse::<usize>().ok());
        let number = parameter("page").unwrap_or(1).max(1);
        let size = parameter("per_page").unwrap_or(MAX_PAGE_SIZE).clamp(1, MAX_PAGE_SIZE);
        let all = Vec::from_iter(items);
        Page { total: all.len(), items: all.into_iter().skip((number - 1) * size).take(size).collect(), number, size }
    }
}

pub(crate) fn router(account: Arc<Mutex<Account>>) -> Router {
    Router::new().fallback(respond).with_state(account)
}

async fn respond(
    State(account): State<Arc<Mutex<Account>>>,
    Query(query): Query<BTreeMap<String, String>>,
    method: Method,
    uri: Uri,
    headers: HeaderMap,
    body: Bytes,
) -> Response {
    let body: Value = serde_json::from_slice(&body).unwrap_or_default();
    let segments = Vec::from_iter(uri.path().split('/').skip(1));
    let authorization = headers.get(header::AUTHORIZATION).and_then(|value| value.to_str().ok());
    let bearer = authorization.and_then(|value| value.strip_prefix("Bearer "));
    let (api, token): (&dyn Api, _) = match segments[0] {
        "v1" => (&hetzner::Hetzner, bearer),
        "v2" => (&digitalocean::DigitalOcean, bearer),
        "command" => (&command::Command, body["token"].as_str()),
        _ => return StatusCode::NOT_FOUND.into_response(),
    };
    let call = Call { method: method.as_str(), path: &segments[1..], query: &query, body: &body };
    let (fault, reply) = {
        let mut account = account.lock();
        if account.requests.len() == MAX_KEPT_REQUESTS {
            account.requests.pop_front();
        }
        account.requests.push_back(Request { method: method.to_string(), target: uri.to_string(), body: body.clone() });
        let fault = api.operation(&call).and_then(|operation| account.take_fault(operation));
        let reply = match fault {
            _ if token != Some(TOKEN) => api.unauthorized(),
            Some(Fault::RateLimit) => api.rate_limited(),
            Some(Fault::LostRequest | Fault::HangBefore) => Reply::default(),
            _ => api.serve(&call, &mut account, fault),
        };
        (fault, reply)
    };
    match (fault, reply) {
        (Some(Fault::HangBefore | Fault::HangAfter), _) => std::future::pending().await,
        (Some(Fault::LostRequest | Fault::LostReply), _) => (StatusCode::GATEWAY_TIMEOUT, "timeout").into_response(),
        (_, (204, _)) => StatusCode::NO_CONTENT.into_response(),
        (_, (status, body)) => (StatusCode::from_u16(status).expect("it is valid"), Json(body)).into_response(),
    }
}
