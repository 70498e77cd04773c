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
const TARGET_FIELDS: [&str; 14] = [
    "backup",
    "change",
    "cluster",
    "forkOf",
    "id",
    "kind",
    "member",
    "name",
    "namespace",
    "path",
    "role",
    "serial",
    "source",
    "subject",
];

/// The parameters of an operator's change to an account, of a change of access, and the mode of a restore or a
/// removal. They are recorded as JSON.
const CHANGE_FIELDS: [&str; 10] = [
    "access",
    "exemptPaths",
    "inPlace",
    "limits",
    "openLoadBalancers",
    "privatePreviews",
    "reason",
    "resetLimits",
    "revoke",
    "suspended",
];

/// A request of an account that can change state, opens a shell, exports a cluster or reads Secrets.
#[derive(Clone, Debug)]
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
    token_id: OnceLock<String>,
    owner: OnceLock<Did>,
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
        if method.is_safe() && !is_audited_get && !is_secret_read(path) {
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
        let mut target = self.entry.target.get().cloned().unwrap_or_default();
        target.extend(self.entry.token_id.get().map(|id| ("token", id.clone())));
        target.extend(self.entry.owner.get().map(|owner| ("account", owner.to_string())));
        self.control_plane.audit(Action {
            did,
            address: self.address,
            method: self.method.clone(),
            path: std::mem::take(&mut self.path),
            status: self.status,
            target,
        });
    }
}

/// Whether a path reads Kubernetes Secrets through the console's proxy.
fn is_secret_read(path: &str) -> bool {
    let path = percent_encoding::percent_decode_str(path).decode_utf8_lossy();
    let segments: Vec<&str> = path.split('/').collect();
    matches!(
        segments[..],
        ["", "k8s", _, "api", _, "secrets", ..] | ["", "k8s", _, "api", _, "namespaces", _, "secrets", ..]
    )
}

/// Attributes the request to an account.
pub(crate) fn set_account(parts: &Parts, did: &Did) {
    if let Some(entry) = parts.extensions.get::<Arc<Entry>>() {
        entry.did.get_or_init(|| did.clone());
    }
}

/// Records the account that a member's request selects.
pub(crate) fn set_owner(parts: &Parts, owner: &Did) {
    if let Some(entry) = parts.extensions.get::<Arc<Entry>>() {
        entry.owner.get_or_init(|| owner.clone());
    }
}

/// Takes the request's target from the input that its handler uses.
pub(crate) fn set_target(parts: &Parts, input: &Input) {
    if let Some(entry) = parts.extensions.get::<Arc<Entry>>() {
        entry.target.get_or_init(|| target(input));
    }
}

/// Records the token of a request, so that a leaked one can be identified.
pub(crate) fn set_token(parts: &Parts, id: &str) {
    if let Some(entry) = parts.extensions.get::<Arc<Entry>>() {
        entry.token_id.get_or_init(|| id.to_owned());
    }
}

fn target(input: &Input) -> Vec<(&'static str, String)> {
    let fields: Map<String, Value> = input.parse().unwrap_or_default();
    let names = TARGET_FIELDS.into_iter().filter_map(|name| Some((name, fields.get(name)?.as_str()?.to_owned())));
    let changes = CHANGE_FIELDS.into_iter().filter_map(|name| Some((name, fields.get(name)?.to_string())));
    names.chain(changes).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn reads_of_secrets_are_audited_in_any_spelling() {
        for path in ["secrets", "namespaces/a/secrets", "namespaces/a/%73ecrets/b"] {
            assert!(is_secret_read(&format!("/k8s/ci/api/v1/{path}")), "{path}");
        }
        for path in ["pods", "namespaces/secrets", "namespaces/a/configmaps/secrets"] {
            assert!(!is_secret_read(&format!("/k8s/ci/api/v1/{path}")), "{path}");
        }
    }

    #[test]
    fn the_target_has_names_and_no_values() {
        let body = r#"{"cluster": "a", "path": "db", "name": 1, "data": {"password": "b"}, "userCode": "c"}"#;
        assert_eq!(target(&Input::Json(body.into())), [("cluster", "a".into()), ("path", "db".into())]);
        assert_eq!(target(&Input::Query("name=a&code=b".into())), [("name", "a".into())]);
        let change = Input::Json(r#"{"subject": "a", "suspended": true}"#.into());
        assert_eq!(target(&change), [("subject", "a".into()), ("suspended", "true".into())]);
    }
}
