//! Charges Pods to copies of a cluster's ResourceQuotas, with the code that the API server uses.

use super::refusal::{Cause, Refusal};
use apimachinery::builtin::admission::quota::{self, UsageCounter};
use apimachinery::definition::GroupResource;
use controller_runtime::{ApiKind, BoxError, Client, ListOptions};
use k8s_openapi::api::core::v1::{Pod, ResourceQuota};
use scheduling::meta::namespace;
use scheduling::pods::is_terminating;
use serde_json::{Value, json};
use std::collections::HashMap;
use std::sync::Arc;
use tokio::task::yield_now;

pub(super) struct Quotas {
    by_namespace: HashMap<String, Vec<Value>>,
}

impl Quotas {
    /// Reads the quotas, and sets their usage to that of the `pods` that are not terminating.
    pub(super) async fn read(tenant: &Client, pods: &[Arc<Pod>]) -> Result<Self, BoxError> {
        let mut by_namespace: HashMap<String, Vec<Value>> = HashMap::new();
        let add = |quota: Value| {
            let metadata = &quota["metadata"];
            let quotas = by_namespace.entry(metadata["namespace"].as_str().unwrap_or_default().to_owned()).or_default();
            quotas.push(json!({"metadata": {"name": metadata["name"]}, "spec": quota["spec"]}));
        };
        tenant.dynamic(ApiKind::of::<ResourceQuota>()).list_partial("", &ListOptions::default(), add).await?;
        let resource = pod_resource();
        for (quota_namespace, quotas) in &mut by_namespace {
            let mut counters: Vec<UsageCounter<'_>> = quotas.iter().map(UsageCounter::new).collect();
            for pod in pods {
                if namespace(&pod.metadata) != quota_namespace.as_str() || is_terminating(pod) {
                    continue;
                }
                // `to_value` would instantiate the large Pod serializer again.
                let pod: Value = serde_json::from_slice(&serde_json::to_vec(&**pod)?)?;
                for counter in &mut counters {
                    counter.add(&resource, &pod);
                }
                yield_now().await;
            }
            let statuses: Vec<Value> = counters.into_iter().map(UsageCounter::status).collect();
            for (quota, status) in quotas.iter_mut().zip(statuses) {
                quota["status"] = status;
            }
        }
        Ok(Self { by_namespace })
    }

    /// Charges `count` copies of an admitted Pod, until a quota rejects one.
    pub(super) async fn charge(&mut self, namespace: &str, pod: &Value, count: usize) -> Option<Refusal> {
        let quotas = self.by_namespace.get_mut(namespace)?;
        let resource = pod_resource();
        for _ in 0..count {
            // A Pod that one quota rejects is charged to none.
            let mut usages = Vec::new();
            for quota in quotas.iter() {
                match quota::charge(quota, &resource, None, Some(pod)) {
                    Ok(used) => usages.push(used),
                    Err(message) => return Some(Refusal::new(Cause::Quota, &message)),
                }
            }
            for (quota, used) in quotas.iter_mut().zip(usages) {
                if let Some(used) = used {
                    quota["status"]["used"] = used;
                }
            }
            yield_now().await;
        }
        None
    }
}

fn pod_resource() -> GroupResource {
    GroupResource { group: String::new(), resource: "pods".to_owned() }
}
