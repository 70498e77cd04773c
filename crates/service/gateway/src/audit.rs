//! Reports what accounts do through the gateway to the control plane's audit log.
//!
//! A request is reported if it can change state and its account was authorized. Its handler finds the [`Entry`] in the
//! request's extensions, and adds the account and the target.

use crate::ControlPlane;
use crate::methods::Input;
use crate::routes::{self, Handler};
use atproto::Did;
use axum::extract::Request;
use http::request::Parts;
use http::{Method, StatusCode};
use serde_json::{Map, Value};
use std::net::IpAddr;
use std::sync::{Arc, OnceLock};

/// The parameters that name what a method acts on. None of them holds a credential or a secret's value.
const TARGET_FIELDS: [&str; 11] =
    ["backup", "change", "cluster", "id", "kind", "name", "namespace", "path", "serial", "source", "subject"];

/// The parameters of an operator's change to an account. They are recorded as JSON.
const ACCOUNT_CHANGE_FIELDS: [&str; 3] = ["limits", "resetLimits", "suspended"];

/// A request of an account that can change state, opens a shell or exports a cluster.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct Action {
    /// The account.
    pub did: Did,
    /// The client's address.
    pub address: IpAddr,
    /// The request's method.
    pub method: Method,
    /// The request's path, without its query.
    pub path: String,
    /// The response's status. `None` if the client disconnected first; the request may still have taken effect.
    pub status: Option<StatusCode>,
    /// The parameters that name what the request acts on, as the client sent them.
    pub target: Vec<(&'static str, String)>,
}

/// The fields of a request's audit event that its handler sets.
#[derive(Default)]
struct Entry {
    did: OnceLock<Did>,
    target: OnceLock<Vec<(&'static str, String)>>,
}

/// Reports a request when it is dropped.
pub(crate) struct Reporter {
    control_plane: Arc<dyn ControlPlane>,
    entry: Arc<Entry>,
    address: IpAddr,
    method: Method,
    path: String,
    status: Option<StatusCode>,
}

impl Reporter {
    /// Returns `None` for a request that is not audited.
    pub(crate) fn start(control_plane: &Arc<dyn ControlPlane>, address: IpAddr, request: &mut Request) -> Option<Self> {
        let (method, path) = (request.method().clone(), request.uri().path());
        let is_audited_get = routes::find(path).is_some_and(|route| {
            matches!(route.handler, Handler::Export | Handler::Terminal | Handler::Exec | Handler::SignInCallback)
        });
        if method.is_safe() && !is_audited_get {
            return None;
        }
        let (path, entry) = (path.to_owned(), Arc::new(Entry::default()));
        request.extensions_mut().insert(entry.clone());
        Some(Self { control_plane: control_plane.clone(), entry, address, method, path, status: None })
    }

    pub(crate) fn finish(mut self, status: StatusCode) {
        self.status = Some(status);
    }
}

impl Drop for Reporter {
    fn drop(&mut self) {
        let Some(did) = self.entry.did.get().cloned() else { return };
        self.control_plane.audit(Action {
            did,
            address: self.address,
            method: self.method.clone(),
            path: std::mem::take(&mut self.path),
            status: self.status,
            target: self.entry.target.get().cloned().unwrap_or_default(),
        });
    }
}

/// Attributes the request to an account.
pub(crate) fn set_account(parts: &Parts, did: &Did) {
    if let Some(entry) = parts.extensions.get::<Arc<Entry>>() {
        entry.did.get_or_init(|| did.clone());
    }
}

/// Takes the request's target from the input that its handler uses.
pub(crate) fn set_target(parts: &Parts, input: &Input) {
    if let Some(entry) = parts.extensions.get::<Arc<Entry>>() {
        entry.target.get_or_init(|| target(input));
    }
}

/// Records the token of a request to the registry, so that a leaked one can be identified.
pub(crate) fn set_registry_token(parts: &Parts, id: &str) {
    if let Some(entry) = parts.extensions.get::<Arc<Entry>>() {
        entry.target.get_or_init(|| vec![("token", id.to_owned())]);
    }
}

fn target(input: &Input) -> Vec<(&'static str, String)> {
    let fields: Map<String, Value> = input.parse().unwrap_or_default();
    let names = TARGET_FIELDS.into_iter().filter_map(|name| Some((name, fields.get(name)?.as_str()?.to_owned())));
    let changes = ACCOUNT_CHANGE_FIELDS.into_iter().filter_map(|name| Some((name, fields.get(name)?.to_string())));
    names.chain(changes).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_target_has_names_and_no_values() {
        let body = r#"{"cluster": "a", "path": "db", "name": 1, "data": {"password": "b"}, "userCode": "c"}"#;
        assert_eq!(target(&Input::Json(body.into())), [("cluster", "a".into()), ("path", "db".into())]);
        assert_eq!(target(&Input::Query("name=a&code=b".into())), [("name", "a".into())]);
        let change = Input::Json(r#"{"subject": "a", "suspended": true}"#.into());
        assert_eq!(target(&change), [("subject", "a".into()), ("suspended", "true".into())]);
    }
}
