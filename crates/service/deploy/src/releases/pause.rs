//! Keeps the Pods of a submitted release from starting, until its dependencies have passed and its command has succeeded.
//!
//! The Deployment is paused, so it has the new template while its earlier Pods serve. An annotation tells this pause from
//! the user's own. If the earlier Pods must stop too, the annotation keeps the number of replicas.

use crate::objects::{annotation, remove, set_annotation};
use serde_json::Value;

const PAUSED_ANNOTATION: &str = "socialweb.computer/paused";

pub(crate) fn is_paused(deployment: &Value) -> bool {
    !annotation(deployment, PAUSED_ANNOTATION).is_empty()
}

/// The number of replicas that [`stop`] has replaced.
pub(crate) fn stopped_replicas(deployment: &Value) -> Option<u16> {
    annotation(deployment, PAUSED_ANNOTATION).parse().ok()
}

pub(crate) fn pause(deployment: &mut Value) {
    deployment["spec"]["paused"] = true.into();
    if !is_paused(deployment) {
        set_annotation(deployment, PAUSED_ANNOTATION, "true");
    }
}

/// Pauses the Deployment, and stops all of its Pods.
pub(crate) fn stop(deployment: &mut Value) {
    pause(deployment);
    let replicas = deployment["spec"]["replicas"].as_u64().unwrap_or(1);
    if replicas > 0 {
        set_annotation(deployment, PAUSED_ANNOTATION, &replicas.to_string());
        deployment["spec"]["replicas"] = 0.into();
    }
}

/// Undoes [`pause`] and [`stop`].
pub(crate) fn resume(deployment: &mut Value) {
    if !is_paused(deployment) {
        return;
    }
    if let Some(replicas) = stopped_replicas(deployment)
        && deployment["spec"]["replicas"] == 0
    {
        deployment["spec"]["replicas"] = replicas.into();
    }
    remove(&mut deployment["spec"], "paused");
    set_annotation(deployment, PAUSED_ANNOTATION, "");
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn only_the_pause_of_a_release_is_undone() {
        let mut deployment = json!({"spec": {"replicas": 3}});
        for step in [stop, pause, stop] {
            step(&mut deployment);
            assert_eq!(deployment["spec"], json!({"replicas": 0, "paused": true}));
        }
        resume(&mut deployment);
        assert_eq!(deployment["spec"], json!({"replicas": 3}));
        deployment["spec"]["paused"] = true.into();
        resume(&mut deployment);
        assert_eq!(deployment["spec"]["paused"], true);
    }
}
