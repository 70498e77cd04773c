//! `/healthz`, `/livez` and `/readyz`. They need no credentials, so a failure has no reason.

use crate::http_util::respond;
use crate::request::{RequestInfo, is_truthy};
use apimachinery::status::ApiError;
use controller_runtime::Body;
use http::{Response, StatusCode};
use std::fmt::Write as _;

/// The names of the store's check. Monitors of kube-apiserver use the last two, whichever driver the store has.
const STORE_CHECKS: [&str; 3] = ["store", "etcd", "etcd-readiness"];
const TEXT: &str = "text/plain; charset=utf-8";

/// The inputs of the health checks.
pub(crate) struct Health {
    /// Whether a read from the store has succeeded for this request.
    pub(crate) is_store_readable: bool,
    /// Whether the server is shutting down.
    pub(crate) stopping: bool,
}

impl Health {
    /// Serves a health endpoint. Returns `None` for any other path.
    pub(crate) fn serve(&self, info: &RequestInfo) -> Option<Response<Body>> {
        let path = info.path.trim_start_matches('/');
        let (endpoint, check_name) = match path.split_once('/') {
            Some((endpoint, check_name)) => (endpoint, Some(check_name)),
            None => (path, None),
        };
        if !matches!(endpoint, "healthz" | "livez" | "readyz") {
            return None;
        }
        let mut checks = self.checks(endpoint);
        checks.retain(|(name, _)| check_name.is_none_or(|check_name| check_name == *name));
        if checks.is_empty() {
            return Some(respond::status_error(&ApiError::no_such_path()));
        }
        let mut report = String::new();
        let mut failed = false;
        for (name, passed) in checks {
            // Writing to a String cannot fail.
            let _ = if check_name.is_none() && is_excluded(info, name) {
                writeln!(report, "[+]{name} excluded: ok")
            } else if passed {
                writeln!(report, "[+]{name} ok")
            } else {
                failed = true;
                writeln!(report, "[-]{name} failed: reason withheld")
            };
        }
        let (status, text) = if failed {
            (StatusCode::INTERNAL_SERVER_ERROR, format!("{report}{endpoint} check failed\n"))
        } else if info.query("verbose").is_some_and(is_truthy) {
            (StatusCode::OK, format!("{report}{endpoint} check passed\n"))
        } else {
            (StatusCode::OK, "ok".to_owned())
        };
        let mut response = respond::with_content_type(status, TEXT, text);
        // A resumed node corrects its clock with this.
        response.headers_mut().insert(node_api::SERVER_TIME_HEADER, jiff::Timestamp::now().as_millisecond().into());
        Some(response)
    }

    fn checks(&self, endpoint: &str) -> Vec<(&'static str, bool)> {
        let [store, etcd, etcd_readiness] = STORE_CHECKS.map(|name| (name, self.is_store_readable));
        let mut checks = vec![("ping", true), ("log", true), store, etcd];
        if endpoint == "readyz" {
            checks.extend([etcd_readiness, ("shutdown", !self.stopping)]);
        }
        checks
    }
}

/// Whether the query excludes a check. One name of the store's check excludes all of them.
fn is_excluded(info: &RequestInfo, check: &str) -> bool {
    let is_same_check = |name: &str| name == check || STORE_CHECKS.contains(&name) && STORE_CHECKS.contains(&check);
    info.query.iter().any(|(key, value)| key == "exclude" && is_same_check(value))
}
