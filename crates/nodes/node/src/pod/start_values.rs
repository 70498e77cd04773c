//! Remembers the digests of the [values](node_api::start_values) with which a Pod's containers have started.

use super::env::{self, ReferenceKind, ReferencedObjects};
use super::model::containers;
use k8s_openapi::api::core::v1::{Container, Pod, VolumeMount};
use node_api::start_values::{self, Digests, Input, Usage};
use parking_lot::Mutex;
use serde_json::Value;
use std::sync::Arc;

/// Clones share the digests.
#[derive(Clone, Debug, Default)]
pub(crate) struct StartValues(Arc<Mutex<State>>);

#[derive(Debug, Default)]
struct State {
    inputs: Vec<Input>,
    /// The mounts' inputs as the volumes have them now.
    in_volumes: Digests,
    /// The same for the [kept volumes](kept_volume_name), if the Pod has them.
    in_kept_volumes: Digests,
    started: Digests,
}

impl StartValues {
    pub(super) fn new(pod: &Pod) -> Self {
        let has_inputs = containers(pod).any(|(_, container)| {
            !env::referenced_objects(container).is_empty() || sub_path_mounts(container).next().is_some()
        });
        if !has_inputs {
            return Self::default();
        }
        let inputs = start_values::inputs(&serde_json::to_value(&pod.spec).unwrap_or_default());
        Self(Arc::new(Mutex::new(State { inputs, ..State::default() })))
    }

    pub(super) fn started(&self) -> Digests {
        self.0.lock().started.clone()
    }

    /// Notes the objects from which the volumes have been written.
    pub(super) fn record_volumes(&self, references: &ReferencedObjects) {
        let mut state = self.0.lock();
        state.in_volumes = mount_digests(&state.inputs, references);
    }

    /// Notes the objects from which the kept volumes have been written.
    pub(super) fn record_kept_volumes(&self, references: &ReferencedObjects) {
        let mut state = self.0.lock();
        state.in_kept_volumes = mount_digests(&state.inputs, references);
    }

    /// Notes that a container starts with variables from `references`, and with the files of the volumes.
    pub(super) fn record_start(&self, container: &str, attempt: u32, references: &ReferencedObjects) {
        let mut state = self.0.lock();
        let State { inputs, in_volumes, in_kept_volumes, started } = &mut *state;
        let mounted = if attempt == 0 && !in_kept_volumes.is_empty() { &*in_kept_volumes } else { &*in_volumes };
        for input in inputs.iter().filter(|input| input.container == container) {
            let digest = match input.usage {
                Usage::Environment => Some(digest_of(input, references)),
                Usage::Mount => mounted.get(&input.id()).cloned(),
            };
            if let Some(digest) = digest {
                started.insert(input.id(), digest);
            }
        }
    }
}

/// Names the directory of a *kept volume*, which has a volume's files as they were before a sleep. The first start of a
/// container takes its `subPath` mounts from there. No volume has a dot in its name.
pub(super) fn kept_volume_name(volume: &str) -> String {
    format!("{volume}.kept")
}

/// Whether a container of the Pod mounts a part of a volume.
pub(super) fn has_sub_path_mount(pod: &Pod, volume: &str) -> bool {
    containers(pod).any(|(_, container)| sub_path_mounts(container).any(|mount| mount.name == volume))
}

fn mount_digests(inputs: &[Input], references: &ReferencedObjects) -> Digests {
    let mounts = inputs.iter().filter(|input| input.usage == Usage::Mount);
    mounts.map(|input| (input.id(), digest_of(input, references))).collect()
}

fn digest_of(input: &Input, references: &ReferencedObjects) -> String {
    let key: (ReferenceKind, String) = (input.object.kind, input.object.name.clone());
    input.digest(references.json.get(&key).unwrap_or(&Value::Null))
}

fn sub_path_mounts(container: &Container) -> impl Iterator<Item = &VolumeMount> {
    container
        .volume_mounts
        .iter()
        .flatten()
        .filter(|mount| mount.sub_path.iter().chain(&mount.sub_path_expr).any(|path| !path.is_empty()))
}
