//! Hashes and compares Pod templates, and builds Pods from them.

use crate::compact::equal_specs;
use crate::meta::controller_reference;
use controller_runtime::ApiResource;
use k8s_openapi::api::core::v1::{Pod, PodTemplateSpec};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;

/// The label that distinguishes the ReplicaSets of a Deployment.
pub(crate) const HASH_LABEL: &str = "pod-template-hash";

/// Whether two templates are equal, ignoring the hash label. Either may be packed.
pub(crate) fn equal_ignoring_hash(one: &PodTemplateSpec, other: &PodTemplateSpec) -> bool {
    equal_specs(one.spec.as_ref(), other.spec.as_ref())
        && labels_without_hash(one).eq(labels_without_hash(other))
        && annotations(one).eq(annotations(other))
}

fn labels_without_hash(template: &PodTemplateSpec) -> impl Iterator<Item = (&String, &String)> {
    template.metadata.iter().flat_map(|metadata| metadata.labels.iter().flatten()).filter(|(key, _)| *key != HASH_LABEL)
}

fn annotations(template: &PodTemplateSpec) -> impl Iterator<Item = (&String, &String)> {
    template.metadata.iter().flat_map(|metadata| metadata.annotations.iter().flatten())
}

/// A short hash of a template, salted with the collision count.
pub(crate) fn hash(template: &PodTemplateSpec, collision_count: i32) -> String {
    // 32-bit FNV-1a over the template's JSON, whose field order is deterministic.
    let mut json = serde_json::to_vec(template).unwrap_or_default();
    json.extend_from_slice(&collision_count.to_le_bytes());
    let hash = json.iter().fold(0x811c_9dc5_u32, |hash, byte| (hash ^ u32::from(*byte)).wrapping_mul(0x0100_0193));
    // The alphabet has no vowels, so a hash cannot spell a word.
    const ALPHABET: &[u8] = b"bcdfghjklmnpqrstvwxz2456789";
    hash.to_string().bytes().map(|digit| char::from(ALPHABET[usize::from(digit) % ALPHABET.len()])).collect()
}

/// Builds a Pod that `owner` controls. The API server generates its name.
pub(crate) fn build_pod<K: ApiResource>(owner: &K, template: &PodTemplateSpec) -> Pod {
    let template_metadata = template.metadata.clone().unwrap_or_default();
    let metadata = owner.metadata();
    Pod {
        metadata: ObjectMeta {
            generate_name: Some(format!("{}-", metadata.name.as_deref().unwrap_or_default())),
            namespace: metadata.namespace.clone(),
            labels: template_metadata.labels,
            annotations: template_metadata.annotations,
            finalizers: template_metadata.finalizers,
            owner_references: Some(vec![controller_reference(owner)]),
            ..ObjectMeta::default()
        },
        spec: template.spec.clone(),
        status: None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    fn template(value: serde_json::Value) -> PodTemplateSpec {
        test_support::from_value(value).unwrap()
    }

    #[test]
    fn comparison_ignores_the_hash_label() {
        let plain = template(json!({"metadata": {"labels": {"a": "b"}}, "spec": {"containers": [{"name": "c"}]}}));
        let mut labelled = plain.clone();
        let add_label = |template: &mut PodTemplateSpec, key: &str| {
            let labels = template.metadata.as_mut().and_then(|metadata| metadata.labels.as_mut()).unwrap();
            labels.insert(key.into(), "x".into());
        };
        add_label(&mut labelled, HASH_LABEL);
        assert!(equal_ignoring_hash(&plain, &labelled));
        add_label(&mut labelled, "more");
        assert!(!equal_ignoring_hash(&plain, &labelled));
        let other = template(json!({"metadata": {"labels": {"a": "b"}}, "spec": {"containers": [{"name": "d"}]}}));
        assert!(!equal_ignoring_hash(&plain, &other));
    }

    #[test]
    fn the_hash_is_stable_and_differs_by_collision() {
        let template = template(json!({"spec": {"containers": [{"name": "c"}]}}));
        assert_eq!(hash(&template, 0), hash(&template, 0));
        assert_ne!(hash(&template, 0), hash(&template, 1));
        assert!(hash(&template, 0).bytes().all(|b| b.is_ascii_lowercase() || b.is_ascii_digit()));
    }
}
