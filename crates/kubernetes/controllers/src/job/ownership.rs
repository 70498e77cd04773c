//! Makes a Job adopt the orphaned Pods that match its selector, and release its Pods that no longer match.

use super::tracking::{TRACKING_FINALIZER, is_tracked};
use crate::meta::{classify_ownership, selector, uid};
use crate::pod_control::{PodControl, adopt_with_finalizer, release};
use crate::pods::is_active;
use controller_runtime::{BoxError, Client, ObjectKey};
use k8s_openapi::api::batch::v1::Job;

/// Updates the owner references of the Pods in the Job's namespace.
pub(super) async fn claim_pods(
    client: &Client,
    pod_control: &PodControl,
    key: &ObjectKey,
    job: &Job,
) -> Result<(), BoxError> {
    let Some(job_selector) = job.spec.as_ref().and_then(|spec| spec.selector.as_ref()) else { return Ok(()) };
    let (pods, candidates) = (&pod_control.pods, pod_control.claimable(key, &job.metadata));
    let ownership = classify_ownership(&job.metadata, &selector(job_selector), candidates, |pod| &pod.metadata);
    for pod in ownership.to_adopt {
        // The Job counts a Pod's result when it removes the finalizer. A finished Pod may have been counted already.
        let finalizer = (is_active(&pod) && !is_tracked(&pod)).then_some(TRACKING_FINALIZER);
        adopt_with_finalizer(client, pods, job, &*pod, finalizer).await?;
    }
    for pod in ownership.to_release {
        release(client, pods, uid(&job.metadata), &*pod).await?;
    }
    Ok(())
}
