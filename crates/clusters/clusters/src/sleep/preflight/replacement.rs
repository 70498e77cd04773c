//! Compares a running Pod with the one that would replace it on a new node.

use super::refusal::{Cause, Refusal};
use crate::scaler::is_label_of_new_nodes;
use k8s_openapi::api::apps::v1::StatefulSet;
use k8s_openapi::api::core::v1::{Node, Pod, PodSpec};
use node_api::revision::REVISION_LABEL;
use scheduling::meta::{labels, name};

const HOSTNAME_LABEL: &str = "kubernetes.io/hostname";

/// Finds a container whose replacement has another image, as after an edit of a template that starts no rollout.
pub(super) fn changed_image(running: &Pod, replacement: &PodSpec) -> Option<Refusal> {
    let spec = running.spec.as_ref()?;
    for container in spec.containers.iter().chain(spec.init_containers.iter().flatten()) {
        let mut candidates = replacement.containers.iter().chain(replacement.init_containers.iter().flatten());
        let next = candidates.find(|next| next.name == container.name);
        if let Some((old, new)) = container.image.as_deref().zip(next.and_then(|next| next.image.as_deref()))
            && old != new
        {
            let pod = name(&running.metadata);
            return Some(Refusal::new(Cause::Outdated, &format!("Pod {pod} runs {old}, but would get {new}")));
        }
    }
    None
}

/// Finds a member that would be recreated from another revision, as with the strategy `OnDelete`.
pub(super) fn changed_revision(member: &Pod, set: &StatefulSet) -> Option<Refusal> {
    let spec = set.spec.as_ref()?;
    let status = set.status.as_ref()?;
    let strategy = spec.update_strategy.as_ref();
    let partition = strategy.and_then(|strategy| strategy.rolling_update.as_ref()?.partition).unwrap_or(0);
    let first_ordinal = spec.ordinals.as_ref().and_then(|ordinals| ordinals.start).unwrap_or(0);
    let pod = name(&member.metadata);
    let ordinal: i32 = pod.rsplit('-').next()?.parse().ok()?;
    let is_below_partition = ordinal < first_ordinal.saturating_add(partition);
    let next_revision = if is_below_partition { &status.current_revision } else { &status.update_revision };
    let is_changed = labels(&member.metadata).get(REVISION_LABEL)? != next_revision.as_ref()?;
    // A rolling update stops at a broken Pod. Deleting the working members would break them too.
    let is_on_delete = strategy.and_then(|strategy| strategy.type_.as_deref()) == Some("OnDelete");
    let cause = if is_on_delete || is_below_partition { Cause::Outdated } else { Cause::Rollout };
    is_changed.then(|| Refusal::new(cause, &format!("Pod {pod} would get another revision of the template")))
}

/// Finds a dependence on the name of the Pod's `node`, or on one of its labels that the scaler does not expect of a new one.
pub(super) fn node_dependence(replacement: &PodSpec, node: &Node) -> Option<Refusal> {
    let node_name = name(&node.metadata);
    let mut new_node = Node::default();
    let mut new_labels = labels(&node.metadata).clone();
    new_labels.retain(|key, _| is_label_of_new_nodes(key));
    new_labels.insert(HOSTNAME_LABEL.to_owned(), String::new());
    new_node.metadata.labels = Some(new_labels);
    let is_bound = replacement.node_name.as_deref().is_some_and(|name| !name.is_empty());
    let needs_this_node = scheduling::satisfies_node_affinity(node, replacement)
        && !scheduling::satisfies_node_affinity(&new_node, replacement);
    (is_bound || needs_this_node).then(|| {
        Refusal::new(
            Cause::Placement,
            &format!("it needs the name or a label of node {node_name}, which new nodes lack"),
        )
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::{Value, json};
    use test_support::from_value;

    #[test]
    fn a_replacement_must_have_the_same_images() {
        for list in ["containers", "initContainers"] {
            let spec = |image: &str| json!({list: [{"name": "main", "image": image}]});
            let running: Pod = from_value(json!({"spec": spec("web:1")})).unwrap();
            let check = |image: &str| changed_image(&running, &from_value(spec(image)).unwrap());
            assert!(check("web:1").is_none(), "{list}");
            assert_eq!(check("web:2").unwrap().cause, Cause::Outdated, "{list}");
        }
    }

    #[test]
    fn only_a_partition_keeps_a_member_on_its_old_revision() {
        let member = json!({"metadata": {"name": "db-1", "labels": {REVISION_LABEL: "old"}}});
        let member: Pod = from_value(member).unwrap();
        for (strategy, update, expected) in [
            (json!({"type": "OnDelete"}), "old", None),
            (json!({"type": "OnDelete"}), "new", Some(Cause::Outdated)),
            (json!({"rollingUpdate": {"partition": 1}}), "new", Some(Cause::Rollout)),
            (json!({"rollingUpdate": {"partition": 2}}), "new", None),
        ] {
            let status = json!({"currentRevision": "old", "updateRevision": update});
            let set: StatefulSet = from_value(json!({"spec": {"updateStrategy": strategy}, "status": status})).unwrap();
            let cause = changed_revision(&member, &set).map(|refusal| refusal.cause);
            assert_eq!(cause, expected, "{strategy} to {update}");
        }
    }

    #[test]
    fn a_new_node_has_neither_the_name_nor_the_added_labels() {
        let node_labels = json!({
            HOSTNAME_LABEL: "n",
            "kubernetes.io/arch": "arm64",
            "socialweb.computer/size": "1cpu-1024mi",
            "disk": "ssd",
            "kubernetes.io/role": "db",
            "socialweb.computer/tier": "db",
        });
        let node: Node = from_value(json!({"metadata": {"name": "n", "labels": node_labels}})).unwrap();
        let depends = |spec: Value| node_dependence(&from_value(spec).unwrap(), &node).is_some();
        assert!(!depends(json!({})));
        assert!(!depends(json!({"nodeSelector": {"kubernetes.io/arch": "arm64"}})));
        assert!(!depends(json!({"nodeSelector": {"socialweb.computer/size": "1cpu-1024mi"}})));
        assert!(depends(json!({"nodeSelector": {"kubernetes.io/role": "db"}})));
        assert!(depends(json!({"nodeSelector": {"socialweb.computer/tier": "db"}})));
        assert!(depends(json!({"nodeSelector": {"disk": "ssd"}})));
        assert!(depends(json!({"nodeSelector": {HOSTNAME_LABEL: "n"}})));
        assert!(depends(json!({"nodeName": "n"})));
    }
}
