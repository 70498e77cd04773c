//! Refuses to replace a container that is older than the claims for images, and may have the only copy of a `VOLUME`'s data.

use crate::cluster_settings::is_preview;
use crate::objects::{PROJECT_LABEL, annotation, deployed_at, find_container, is_managed};
use crate::rollout::is_active;
use crate::{Error, name_of, text};
use api::Cluster;
use jiff::Timestamp;
use node_api::image_volumes::REQUIRE_ANNOTATION;
use serde_json::Value;

/// `deployment` has the new release, and `pods` are those of all releases. `paths` are the volumes of the image that the user
/// has not named, and is empty if they are unknown.
pub(crate) fn check(cluster: &Cluster, deployment: &Value, pods: &[Value], paths: &[String]) -> Result<(), Error> {
    // A project has always had claims for its images, and the containers of a preview have none of its source's data.
    let is_in_project = deployment["metadata"]["labels"][PROJECT_LABEL].is_string();
    if is_in_project || is_preview(cluster) || !pods.iter().any(|pod| may_hold_data(pod, deployment)) {
        return Ok(());
    }
    let app = text(&deployment["metadata"]["name"]);
    let cluster = name_of(cluster);
    let place = if paths.is_empty() { "a VOLUME of its image".to_owned() } else { paths.join(", ") };
    let path = if let [path] = paths { path.as_str() } else { "PATH" };
    let mut message = format!(
        "{app} has no volume for {place:.256}, so this change would erase the data that its running container has there. \
         Copy the data out first (CLI: `app exec {app} --cluster {cluster} -- tar -c {path:.256} > {app}.tar`). Then name \
         each path to start with a new volume there (CLI: pass --volume {path:.256}), or remove it to have none (CLI: pass \
         --unset {path:.256})"
    );
    if paths.is_empty() {
        message.push_str(". If the image has no VOLUME, remove any path, such as /none");
    }
    Err(Error::Conflict(message))
}

/// A run that wakes a cluster also starts a container of the earlier release, which has no data yet.
fn may_hold_data(pod: &Value, deployment: &Value) -> bool {
    let running = &find_container(&pod["status"]["containerStatuses"])["state"]["running"];
    let Ok(started_at) = text(&running["startedAt"]).parse::<Timestamp>() else { return false };
    let submitted_at = deployed_at(deployment).parse::<Timestamp>().unwrap_or(Timestamp::MAX);
    let precedes_run = started_at.as_second() < submitted_at.as_second();
    precedes_run && is_managed(pod) && is_active(pod) && annotation(pod, REQUIRE_ANNOTATION).is_empty()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::objects::{CONTAINER, DEPLOYED_AT_ANNOTATION, app_labels};
    use serde_json::json;

    #[test]
    fn only_a_running_container_without_the_claims_of_its_image_prevents_a_change() {
        let template = json!({"metadata": {"annotations": {DEPLOYED_AT_ANNOTATION: "2026-01-02T00:00:00.5Z"}}});
        let deployment = json!({"metadata": {"name": "db"}, "spec": {"template": template}});
        let running = |since: &str| json!({"running": {"startedAt": since}});
        let check_pod = |annotations: Value, state: Value| {
            let pod = json!({
                "metadata": {"labels": app_labels("db"), "annotations": annotations},
                "status": {"containerStatuses": [{"name": CONTAINER, "state": state}]},
            });
            check(&crate::new_cluster("shop"), &deployment, &[pod], &["/data".to_owned()])
        };
        let message = check_pod(json!({}), running("2026-01-01T00:00:00Z")).unwrap_err().to_string();
        assert!(message.contains("app exec db --cluster shop -- tar -c /data"), "{message}");
        assert!(message.contains("--volume /data"), "{message}");
        check_pod(json!({}), json!({"waiting": {}})).unwrap();
        check_pod(json!({REQUIRE_ANNOTATION: "[]"}), running("2026-01-01T00:00:00Z")).unwrap();
        check_pod(json!({}), running("2026-01-02T00:00:00Z")).unwrap();
    }
}
