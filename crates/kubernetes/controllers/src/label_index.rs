//! Finds the Pods that a selector can match without reading the other Pods of the namespace.

use controller_runtime::{ObjectKey, Store};
use k8s_openapi::api::core::v1::Pod;
use scheduling::meta::{labels, namespace};
use std::collections::BTreeMap;
use std::sync::Arc;

const LABEL_INDEX: &str = "labels";

/// The cached Pods, indexed by namespace and label.
pub(crate) struct PodsByLabel(Store<Pod>);

impl PodsByLabel {
    pub(crate) fn new(pods: &Store<Pod>) -> Self {
        pods.add_index(LABEL_INDEX, |pod| index_values(namespace(&pod.metadata), labels(&pod.metadata)));
        Self(pods.clone())
    }

    /// Returns a superset of the Pods in the namespace of `key` that have the `required` labels, sorted by name.
    pub(crate) fn candidates(&self, key: &ObjectKey, required: Option<&BTreeMap<String, String>>) -> Vec<Arc<Pod>> {
        match required {
            Some(required) if !required.is_empty() => {
                self.0.indexed_by_rarest(LABEL_INDEX, &key.cluster, &index_values(&key.namespace, required))
            }
            _ => self.0.in_namespace(&key.cluster, &key.namespace),
        }
    }
}

fn index_values(namespace: &str, labels: &BTreeMap<String, String>) -> Vec<String> {
    labels.iter().map(|(key, value)| [namespace, "/", key, "=", value].concat()).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_pods_with_the_rarest_label_are_read() {
        let labels_of = |shard: u32| {
            BTreeMap::from([("app".to_owned(), "web".to_owned()), ("shard".to_owned(), shard.to_string())])
        };
        let store = Store::new();
        let index = PodsByLabel::new(&store);
        for (cluster, namespace) in [("a", "one"), ("a", "two"), ("b", "one")] {
            for number in 0..100 {
                let mut pod = Pod::default();
                pod.metadata.namespace = Some(namespace.to_owned());
                pod.metadata.name = Some(format!("{number:02}"));
                pod.metadata.labels = Some(labels_of(number / 2));
                store.apply(&cluster.into(), pod);
            }
        }
        let key = ObjectKey::new("a", "one", "service");
        let all = store.in_namespace("a", "one");
        assert_eq!(index.candidates(&key, Some(&labels_of(7))), all[14..16]);
        assert!(index.candidates(&key, Some(&labels_of(50))).is_empty());
        assert_eq!(index.candidates(&key, Some(&BTreeMap::new())), all);
        assert_eq!(index.candidates(&key, None), all);
    }
}
