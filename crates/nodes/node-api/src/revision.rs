//! Identifies the Pods that replace each other, which start from the same images after a sleep.

use serde_json::Value;
use std::collections::BTreeMap;

/// The label with the revision of a Pod of a StatefulSet or DaemonSet. Each revision of a Deployment has its own owner.
pub const REVISION_LABEL: &str = "controller-revision-hash";

/// Returns a key that a Pod shares with its replacement, unless a rollout has created that. The owner is the Pod's
/// controller.
pub fn key(owner_kind: &str, owner_uid: &str, pod_name: &str, labels: Option<&BTreeMap<String, String>>) -> String {
    let revision = labels.and_then(|labels| labels.get(REVISION_LABEL)).map_or("", String::as_str);
    let member = if owner_kind == "StatefulSet" { pod_name } else { "" };
    format!("{owner_uid:.64}/{revision}/{member}")
}

/// Returns the [`key`] of a Pod in JSON, or `None` if nothing replaces the Pod after a sleep.
pub fn of_pod(pod: &Value) -> Option<String> {
    let metadata = &pod["metadata"];
    let mut owners = metadata["ownerReferences"].as_array()?.iter();
    let owner = owners.find(|owner| owner["controller"] == true && owner["kind"] != "Job")?;
    let revision = metadata["labels"][REVISION_LABEL].as_str().unwrap_or_default();
    let labels = BTreeMap::from([(REVISION_LABEL.to_owned(), revision.to_owned())]);
    Some(key(owner["kind"].as_str()?, owner["uid"].as_str()?, metadata["name"].as_str()?, Some(&labels)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_replacement_has_the_same_key() {
        assert_eq!(key("ReplicaSet", "a", "web-x", None), key("ReplicaSet", "a", "web-y", None));
        assert_ne!(key("ReplicaSet", "a", "web-x", None), key("ReplicaSet", "b", "web-x", None));
        let member = |name: &str, revision: &str| {
            let labels = BTreeMap::from([(REVISION_LABEL.to_owned(), revision.to_owned())]);
            key("StatefulSet", "a", name, Some(&labels))
        };
        assert_ne!(member("db-0", "1"), member("db-1", "1"));
        assert_ne!(member("db-0", "1"), member("db-0", "2"));
    }
}
