//! Reduces the memory of large objects in the informer caches.
//!
//! A decoded Pod spec can take a hundred times the size of its JSON. The caches therefore hold a large template
//! *packed*: as JSON in a placeholder spec. A reconciler [unpacks](unpacked) the workload that it reconciles. Everything
//! but the template's `spec` is readable without that.

use k8s_openapi::api::apps::v1::{ControllerRevision, DaemonSet, Deployment, ReplicaSet, StatefulSet};
use k8s_openapi::api::batch::v1::{CronJob, Job};
use k8s_openapi::api::core::v1::{
    Container, EnvFromSource, EnvVar, Pod, PodSpec, ReplicationController, Toleration, Volume, VolumeMount,
};
use serde_json::Value;
use std::borrow::Cow;
use std::sync::Arc;

/// A spec is packed if its main lists take more memory than this. Most specs are smaller, and are never decoded again.
const MAX_UNPACKED_BYTES: usize = 32 << 10;
/// A revision is packed if its JSON is longer than this.
const MAX_UNPACKED_REVISION_BYTES: usize = 2 << 10;
/// The `schedulerName` of a placeholder, whose `hostname` is the JSON. No valid spec has this name.
const PLACEHOLDER: &str = "<packed>";

/// A kind with a Pod template.
pub(crate) trait Workload: Clone {
    fn pod_spec(&self) -> Option<&PodSpec>;
    fn pod_spec_mut(&mut self) -> Option<&mut PodSpec>;
}

/// Implements [`Workload`]. The two expressions are a shared and a mutable path to the template.
macro_rules! workloads {
    ($($kind:ty: |$object:ident| $spec:expr, $spec_mut:expr;)*) => {$(
        impl Workload for $kind {
            fn pod_spec(&self) -> Option<&PodSpec> {
                let $object = self;
                $spec.spec.as_ref()
            }

            fn pod_spec_mut(&mut self) -> Option<&mut PodSpec> {
                let $object = self;
                $spec_mut.spec.as_mut()
            }
        }
    )*};
}

workloads! {
    CronJob: |job| job.spec.job_template.spec.as_ref()?.template, job.spec.job_template.spec.as_mut()?.template;
    DaemonSet: |set| set.spec.as_ref()?.template, set.spec.as_mut()?.template;
    Deployment: |deployment| deployment.spec.as_ref()?.template, deployment.spec.as_mut()?.template;
    Job: |job| job.spec.as_ref()?.template, job.spec.as_mut()?.template;
    ReplicaSet: |set| set.spec.as_ref()?.template.as_ref()?, set.spec.as_mut()?.template.as_mut()?;
    ReplicationController: |set| set.spec.as_ref()?.template.as_ref()?, set.spec.as_mut()?.template.as_mut()?;
    StatefulSet: |set| set.spec.as_ref()?.template, set.spec.as_mut()?.template;
}

/// Whether the lists with the largest entries take much memory.
fn is_large(spec: &PodSpec) -> bool {
    fn bytes<T>(list: Option<&Vec<T>>) -> usize {
        list.map_or(0, |list| size_of_val(list.as_slice()))
    }
    let container_bytes = |container: &Container| {
        size_of::<Container>()
            + bytes::<EnvVar>(container.env.as_ref())
            + bytes::<EnvFromSource>(container.env_from.as_ref())
            + bytes::<VolumeMount>(container.volume_mounts.as_ref())
    };
    let containers: usize =
        spec.containers.iter().chain(spec.init_containers.iter().flatten()).map(container_bytes).sum();
    containers + bytes::<Volume>(spec.volumes.as_ref()) + bytes::<Toleration>(spec.tolerations.as_ref())
        > MAX_UNPACKED_BYTES
}

/// Goes through bytes, because another serializer would instantiate the large Pod serializer again.
fn to_json(spec: &PodSpec) -> Option<String> {
    let mut json = String::from_utf8(serde_json::to_vec(spec).ok()?).ok()?;
    json.shrink_to_fit();
    Some(json)
}

fn packed_json(spec: &PodSpec) -> Option<&str> {
    spec.hostname.as_deref().filter(|_| spec.scheduler_name.as_deref() == Some(PLACEHOLDER))
}

/// Packs the template if it is large.
pub(crate) fn pack<K: Workload>(workload: &mut K) {
    let Some(spec) = workload.pod_spec_mut().filter(|spec| is_large(spec)) else { return };
    if let Some(json) = to_json(spec) {
        *spec = PodSpec { scheduler_name: Some(PLACEHOLDER.to_owned()), hostname: Some(json), ..PodSpec::default() };
    }
}

/// The workload with its actual template.
pub(crate) fn unpacked<K: Workload>(mut workload: Arc<K>) -> Arc<K> {
    if let Some(spec) = workload.pod_spec().and_then(decode)
        && let Some(placeholder) = Arc::make_mut(&mut workload).pod_spec_mut()
    {
        *placeholder = spec;
    }
    workload
}

fn decode(placeholder: &PodSpec) -> Option<PodSpec> {
    serde_json::from_slice(packed_json(placeholder)?.as_bytes()).ok()
}

/// Compares two specs, each of which may be packed.
pub(crate) fn equal_specs(one: Option<&PodSpec>, other: Option<&PodSpec>) -> bool {
    let (Some(one), Some(other)) = (one, other) else { return one.is_none() && other.is_none() };
    match (packed_json(one), packed_json(other)) {
        (Some(json), None) => to_json(other).as_deref() == Some(json),
        (None, Some(json)) => to_json(one).as_deref() == Some(json),
        _ => one == other,
    }
}

/// Replaces the data of a large revision with a string that holds its JSON.
pub(crate) fn pack_revision(revision: &mut ControllerRevision) {
    let Some(data) = revision.data.as_mut().filter(|data| data.0.is_object()) else { return };
    let mut json = data.0.to_string();
    if json.len() > MAX_UNPACKED_REVISION_BYTES {
        json.shrink_to_fit();
        data.0 = Value::String(json);
    }
}

/// The data of a revision that may be packed.
pub(crate) fn data_of(revision: &ControllerRevision) -> Option<Cow<'_, Value>> {
    match &revision.data.as_ref()?.0 {
        Value::String(json) => serde_json::from_str(json).ok().map(Cow::Owned),
        data => Some(Cow::Borrowed(data)),
    }
}

/// Removes those volumes of a large Pod that only its node reads. Claims and images remain, and so does the first
/// volume with data on the node's disk, which keeps a cluster from sleeping.
pub(crate) fn trim_pod(pod: &mut Pod) {
    let Some(volumes) = pod.spec.as_mut().filter(|spec| is_large(spec)).and_then(|spec| spec.volumes.as_mut()) else {
        return;
    };
    let mut has_local_volume = false;
    volumes.retain(|volume| {
        let is_local = volume.host_path.is_some()
            || volume.empty_dir.as_ref().is_some_and(|empty_dir| empty_dir.medium.as_deref() != Some("Memory"));
        volume.persistent_volume_claim.is_some()
            || volume.ephemeral.is_some()
            || volume.image.is_some()
            || (is_local && !std::mem::replace(&mut has_local_volume, true))
    });
    volumes.shrink_to_fit();
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    fn template(volumes: usize) -> Value {
        let mut volumes: Vec<Value> =
            (0..volumes).map(|number| json!({"name": format!("v{number}"), "emptyDir": {}})).collect();
        volumes.push(json!({"name": "data", "persistentVolumeClaim": {"claimName": "data"}}));
        json!({"spec": {"containers": [{"name": "c"}], "volumes": volumes}})
    }

    #[test]
    fn only_large_templates_are_packed_and_nothing_is_lost() {
        let [small, large] = [3, 3000].map(|volumes| -> ReplicaSet {
            test_support::from_value(json!({"spec": {"template": template(volumes)}})).unwrap()
        });
        let [mut cached_small, mut cached] = [small.clone(), large.clone()];
        pack(&mut cached_small);
        pack(&mut cached);
        assert_eq!(cached_small, small);
        assert_eq!(cached.pod_spec().unwrap().volumes, None);
        assert!(equal_specs(cached.pod_spec(), large.pod_spec()) && equal_specs(large.pod_spec(), cached.pod_spec()));
        assert!(!equal_specs(cached.pod_spec(), small.pod_spec()));
        assert_eq!(*unpacked(Arc::new(cached)), large);
    }

    #[test]
    fn a_packed_revision_keeps_its_data() {
        let mut revision: ControllerRevision = test_support::from_value(json!({"data": template(300)})).unwrap();
        pack_revision(&mut revision);
        assert!(revision.data.as_ref().unwrap().0.is_string());
        assert_eq!(data_of(&revision).as_deref(), Some(&template(300)));
    }

    #[test]
    fn a_large_pod_keeps_its_claims_and_one_local_volume() {
        let mut pod: Pod = test_support::from_value(template(3000)).unwrap();
        trim_pod(&mut pod);
        assert_eq!(pod.spec.as_ref().unwrap().volumes.as_ref().unwrap().len(), 2);
        assert!(crate::volumes::claims_of(&pod).eq(["data"]));
    }
}
