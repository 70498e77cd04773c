//! Maintains the `Available` condition of APIServices. Backends are probed only while a client reads APIServices.

use super::{Aggregator, ExtensionServer};
use crate::backends::resolve::{Port, endpoints, port_name};
use crate::registry::strategies::api_services;
use crate::storage::LogicalClusterRecord;
use apimachinery::definition::GroupResource;
use apimachinery::status::ApiError;
use futures_util::{StreamExt as _, stream};
use jiff::Timestamp;
use serde_json::{Value, json};
use std::sync::Arc;
use std::time::Duration;
use tokio::task::JoinSet;

const MAX_CONCURRENT_REQUESTS: usize = 8;
/// The time between probes while a client watches APIServices.
const PROBE_INTERVAL: Duration = Duration::from_secs(5);

/// The result of a probe. The reasons match kube-apiserver.
#[derive(Clone, Debug, PartialEq, Eq)]
struct ProbeResult {
    reason: &'static str,
    message: String,
}

const PASSED: &str = "Passed";

impl Aggregator {
    /// Probes all extension API servers of a cluster and updates their conditions.
    pub(crate) async fn probe_all(&self, cluster_record: &LogicalClusterRecord) -> Result<(), ApiError> {
        let backends = self.backends(cluster_record).await?;
        let probes: Vec<_> = backends
            .into_iter()
            .map(|(backend, object)| self.probe_and_update(cluster_record, backend, object))
            .collect();
        let results: Vec<Result<(), ApiError>> =
            stream::iter(probes).buffer_unordered(MAX_CONCURRENT_REQUESTS).collect().await;
        results.into_iter().collect()
    }

    async fn probe_and_update(
        &self,
        cluster_record: &LogicalClusterRecord,
        backend: ExtensionServer,
        object: Value,
    ) -> Result<(), ApiError> {
        let result = self.probe(cluster_record, &backend).await?;
        let Some(condition) = updated_condition(&object, &result, Timestamp::now()) else { return Ok(()) };
        let name = object["metadata"]["name"].as_str().unwrap_or_default();
        match api_services::set_available(&self.registry, cluster_record, name, &condition).await {
            // The APIService was deleted or modified concurrently. The next probe will catch up.
            Err(error) if matches!(error.code, 404 | 409) => Ok(()),
            other => other,
        }
    }

    /// Probes periodically until the returned set is dropped, so that a watch sees changes in availability.
    pub(crate) fn probe_periodically(&self, cluster_record: Arc<LogicalClusterRecord>) -> JoinSet<()> {
        let this = self.clone();
        let mut prober = JoinSet::new();
        prober.spawn(async move {
            loop {
                tokio::time::sleep(PROBE_INTERVAL).await;
                if let Err(error) = this.probe_all(&cluster_record).await {
                    tracing::debug!(error = error.message, "failed to probe extension API servers");
                }
            }
        });
        prober
    }

    async fn probe(
        &self,
        cluster_record: &LogicalClusterRecord,
        backend: &ExtensionServer,
    ) -> Result<ProbeResult, ApiError> {
        let result = |reason, message| Ok(ProbeResult { reason, message });
        let (namespace, name) = (backend.namespace.as_str(), backend.service.as_str());
        let services = GroupResource { group: String::new(), resource: "services".into() };
        let Some(service) = self.registry.get(&cluster_record.name, &services, Some(namespace), name).await? else {
            return result("ServiceNotFound", format!("service/{name} in {namespace:?} is not present"));
        };
        let Ok(port) = port_name(&service, name, Port::Number(backend.port)) else {
            let message = format!("service/{name} in {namespace:?} is not listening on port {}", backend.port);
            return result("ServicePortError", message);
        };
        let slices = self.registry.reader().endpoint_slices(cluster_record, namespace, name).await?;
        if slices.is_empty() {
            let message = format!("cannot find endpointslices for service/{name} in {namespace:?}");
            return result("EndpointsNotFound", message);
        }
        if endpoints(&slices, port).is_empty() {
            let subject = format!("endpointslices for service/{name} in {namespace:?}");
            return result("MissingEndpoints", format!("{subject} have no addresses with port name {port:?}"));
        }
        match self.fetch_document(cluster_record, backend, &backend.path()).await {
            Ok(_) => result(PASSED, "all checks passed".to_owned()),
            Err(error) => {
                let url = format!("https://{}:{}{}", backend.host(), backend.port, backend.path());
                result("FailedDiscoveryCheck", format!("failing or missing response from {url}: {error}"))
            }
        }
    }
}

/// The new `Available` condition, or `None` if it is unchanged.
fn updated_condition(object: &Value, result: &ProbeResult, now: Timestamp) -> Option<Value> {
    let (old, status) = (conditions::of_status(&object["status"]), conditions::status(result.reason == PASSED));
    let existing = conditions::find_with_status(old, "Available", status);
    if existing.is_some_and(|existing| existing["reason"] == result.reason && existing["message"] == result.message) {
        return None;
    }
    let mut condition = json!({
        "type": "Available", "status": status, "reason": result.reason, "message": result.message,
        "lastTransitionTime": now.strftime("%Y-%m-%dT%H:%M:%SZ").to_string(),
    });
    conditions::keep_transition_time(&mut condition, old);
    Some(condition)
}

#[cfg(test)]
mod tests {

    use super::*;

    #[test]
    fn the_condition_is_updated_only_when_it_changes() {
        let timestamp = |second: i64| Timestamp::from_second(second).unwrap();
        let result = |reason, message: &str| ProbeResult { reason, message: message.into() };
        let mut object = json!({"status": {}});
        let passed = result(PASSED, "all checks passed");
        let first = updated_condition(&object, &passed, timestamp(0)).unwrap();
        assert_eq!((&first["status"], &first["lastTransitionTime"]), (&"True".into(), &"1970-01-01T00:00:00Z".into()));
        object["status"]["conditions"] = json!([first]);
        assert_eq!(updated_condition(&object, &passed, timestamp(1)), None);
        let failed = updated_condition(&object, &result("ServiceNotFound", "a"), timestamp(2)).unwrap();
        assert_eq!(
            (&failed["status"], &failed["lastTransitionTime"]),
            (&"False".into(), &"1970-01-01T00:00:02Z".into())
        );
        object["status"]["conditions"] = json!([failed]);
        let other = updated_condition(&object, &result("MissingEndpoints", "b"), timestamp(3)).unwrap();
        assert_eq!(
            (&other["reason"], &other["lastTransitionTime"]),
            (&"MissingEndpoints".into(), &"1970-01-01T00:00:02Z".into())
        );
    }
}
