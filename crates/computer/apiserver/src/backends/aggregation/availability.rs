//! Whether extension API servers are available: found out when somebody looks, and written down when it changed.

use super::{Aggregator, Remote};
use crate::backends::resolve::{Port, endpoints, port_name};
use crate::registry::LogicalClusterRecord;
use apimachinery::definition::GroupResource;
use apimachinery::status::ApiError;
use futures_util::{StreamExt as _, stream};
use jiff::Timestamp;
use serde_json::{Value, json};
use std::sync::Arc;
use std::time::Duration;
use tokio::task::JoinSet;

/// Extension API servers looked at once.
const AT_ONCE: usize = 8;
/// Pause between two looks while somebody watches.
const PAUSE: Duration = Duration::from_secs(5);

/// What became of a look, with the reason that Kubernetes gives for it.
#[derive(Clone, Debug, PartialEq, Eq)]
struct Finding {
    reason: &'static str,
    message: String,
}

const PASSED: &str = "Passed";

impl Aggregator {
    /// Looks at every extension API server of a cluster.
    ///
    /// # Errors
    /// When the store fails.
    pub(crate) async fn look(&self, record: &LogicalClusterRecord) -> Result<(), ApiError> {
        let remotes = self.remotes(record).await?;
        let looks: Vec<_> = remotes.into_iter().map(|(remote, object)| self.look_at(record, remote, object)).collect();
        let ends: Vec<Result<(), ApiError>> = stream::iter(looks).buffer_unordered(AT_ONCE).collect().await;
        ends.into_iter().collect()
    }

    async fn look_at(&self, record: &LogicalClusterRecord, remote: Remote, object: Value) -> Result<(), ApiError> {
        let finding = self.examine(record, &remote).await?;
        let Some(condition) = condition(&object, &finding, Timestamp::now()) else { return Ok(()) };
        let name = object["metadata"]["name"].as_str().unwrap_or_default();
        match self.registry.set_available(record, name, &condition).await {
            // It was deleted or changed meanwhile, and will be looked at again.
            Err(error) if matches!(error.code, 404 | 409) => Ok(()),
            other => other,
        }
    }

    /// Looks again and again until the answer is dropped: for a watch, which wants to be told.
    pub(crate) fn keep_looking(&self, record: Arc<LogicalClusterRecord>) -> JoinSet<()> {
        let this = self.clone();
        let mut looking = JoinSet::new();
        looking.spawn(async move {
            loop {
                tokio::time::sleep(PAUSE).await;
                if let Err(error) = this.look(&record).await {
                    tracing::debug!(error = error.message, "no look at extension API servers");
                }
            }
        });
        looking
    }

    async fn examine(&self, record: &LogicalClusterRecord, remote: &Remote) -> Result<Finding, ApiError> {
        let of = |reason, message| Ok(Finding { reason, message });
        let (namespace, name) = (remote.namespace.as_str(), remote.service.as_str());
        let services = GroupResource { group: String::new(), resource: "services".into() };
        let Some(service) = self.registry.get(&record.name, &services, Some(namespace), name).await? else {
            return of("ServiceNotFound", format!("service/{name} in {namespace:?} is not present"));
        };
        let Ok(port) = port_name(&service, name, Port::Number(remote.port)) else {
            let message = format!("service/{name} in {namespace:?} is not listening on port {}", remote.port);
            return of("ServicePortError", message);
        };
        let slices = self.registry.slices_of(record, namespace, name).await?;
        if slices.is_empty() {
            let message = format!("cannot find endpointslices for service/{name} in {namespace:?}");
            return of("EndpointsNotFound", message);
        }
        if endpoints(&slices, port).is_empty() {
            let whose = format!("endpointslices for service/{name} in {namespace:?}");
            return of("MissingEndpoints", format!("{whose} have no addresses with port name {port:?}"));
        }
        match self.document(record, remote, &remote.path()).await {
            Ok(_) => of(PASSED, "all checks passed".to_owned()),
            Err(why) => {
                let from = format!("https://{}:{}{}", remote.host(), remote.port, remote.path());
                of("FailedDiscoveryCheck", format!("failing or missing response from {from}: {why}"))
            }
        }
    }
}

/// The condition that is to be written, if it is another one.
fn condition(object: &Value, finding: &Finding, now: Timestamp) -> Option<Value> {
    let status = if finding.reason == PASSED { "True" } else { "False" };
    let mut known = object["status"]["conditions"].as_array().into_iter().flatten();
    let known = known.find(|condition| condition["type"] == "Available");
    let same = |field: &str, value: &str| known.is_some_and(|known| known[field] == value);
    if same("status", status) && same("reason", finding.reason) && same("message", &finding.message) {
        return None;
    }
    let since = match known {
        Some(known) if same("status", status) => known["lastTransitionTime"].clone(),
        _ => json!(now.strftime("%Y-%m-%dT%H:%M:%SZ").to_string()),
    };
    Some(json!({
        "type": "Available", "status": status, "reason": finding.reason, "message": finding.message,
        "lastTransitionTime": since,
    }))
}

#[cfg(test)]
mod tests {
    //! When something is written down.

    use super::*;

    #[test]
    fn only_what_changed_is_written() {
        let at = |second: i64| Timestamp::from_second(second).unwrap();
        let finding = |reason, message: &str| Finding { reason, message: message.into() };
        let mut object = json!({"status": {}});
        let passed = finding(PASSED, "all checks passed");
        let first = condition(&object, &passed, at(0)).unwrap();
        assert_eq!((&first["status"], &first["lastTransitionTime"]), (&"True".into(), &"1970-01-01T00:00:00Z".into()));
        object["status"]["conditions"] = json!([first]);
        assert_eq!(condition(&object, &passed, at(1)), None);
        let failed = condition(&object, &finding("ServiceNotFound", "a"), at(2)).unwrap();
        assert_eq!(
            (&failed["status"], &failed["lastTransitionTime"]),
            (&"False".into(), &"1970-01-01T00:00:02Z".into())
        );
        object["status"]["conditions"] = json!([failed]);
        let other = condition(&object, &finding("MissingEndpoints", "b"), at(3)).unwrap();
        assert_eq!(
            (&other["reason"], &other["lastTransitionTime"]),
            (&"MissingEndpoints".into(), &"1970-01-01T00:00:02Z".into())
        );
    }
}
