//! Checks whether admission refuses the Pod of a Job.

use controller_runtime::{Client, Informers, ObjectKey};
use k8s_openapi::api::batch::v1::Job;
use k8s_openapi::api::core::v1::{LimitRange, Namespace, Pod, ResourceQuota, ServiceAccount};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::OwnerReference;
use scheduling::meta::{name, namespace, uid};
use serde_json::Value;

/// Creates the Job's Pod in a dry run, and returns the message of a refusal. Other errors are no refusal.
pub(super) async fn refusal(tenant: &Client, job: &Job) -> Option<String> {
    let has_started = job.status.as_ref().is_some_and(|status| status.start_time.is_some());
    if !has_started {
        return None;
    }
    let job_namespace = namespace(&job.metadata);
    let job_name = name(&job.metadata);
    // The cache may lack the template.
    let template = tenant.get::<Job>(job_namespace, job_name).await.ok()??.spec?.template;
    let mut metadata = template.metadata.unwrap_or_default();
    // A generated name would change the message, and so the Cluster's status, each time.
    metadata.name = Some(job_name.to_owned());
    metadata.namespace = Some(job_namespace.to_owned());
    metadata.owner_references = Some(vec![OwnerReference {
        api_version: "batch/v1".to_owned(),
        kind: "Job".to_owned(),
        name: job_name.to_owned(),
        uid: uid(&job.metadata).to_owned(),
        controller: Some(true),
        block_owner_deletion: Some(true),
    }]);
    let pod = Pod { metadata, spec: template.spec, status: None };
    let path = format!("/api/v1/namespaces/{job_namespace}/pods?dryRun=All");
    let error = tenant.post_json::<Value>(&path, &pod).await.err()?;
    matches!(error.api()?.code, 400 | 403 | 422).then(|| error.to_string())
}

/// A checksum of the settings of the Job's namespace that admission reads. A sleep changes none of them.
pub(super) fn admission_version(informers: &Informers, logical_cluster: &str, job: &Job) -> u32 {
    let job_namespace = namespace(&job.metadata);
    let mut settings = vec![format!("{:?}", job.metadata.generation)];
    if let Some(object) = informers.of::<Namespace>().store().get(&ObjectKey::new(logical_cluster, "", job_namespace)) {
        settings.push(format!("{:?}", object.metadata.labels));
    }
    for quota in informers.of::<ResourceQuota>().store().in_namespace(logical_cluster, job_namespace) {
        settings.push(format!("{:?}", quota.spec));
    }
    for range in informers.of::<LimitRange>().store().in_namespace(logical_cluster, job_namespace) {
        settings.push(format!("{:?}", range.spec));
    }
    for account in informers.of::<ServiceAccount>().store().in_namespace(logical_cluster, job_namespace) {
        settings.push(name(&account.metadata).to_owned());
    }
    settings.iter().map(|setting| crc32fast::hash(setting.as_bytes())).fold(0, u32::wrapping_add)
}
