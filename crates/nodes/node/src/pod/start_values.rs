//! Remembers the digests of the [values](node_api::start_values) with which a Pod's containers have started.

use super::env::{ReferenceKind, ReferencedObjects};
use super::model::containers;
use k8s_openapi::api::core::v1::{Container, Pod, VolumeMount};
use node_api::start_values::{self, Digests, Input, Usage};
use parking_lot::Mutex;
use serde_json::Value;
use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::Instant;

/// A container often exits during a wake because a dependency is not up yet, so its first restarts use the copies too.
/// Later ones get the current values, which may be the fix for its failure.
const RESTARTS_WITH_COPIES: u32 = 3;
/// A restart after this time from the container's first start is not part of a wake.
const RESTART_WINDOW: Duration = Duration::from_secs(120);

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
    /// By the name of the container.
    first_starts: HashMap<String, Instant>,
    /// When the kept volumes were written.
    kept_at: Option<Instant>,
}

impl StartValues {
    pub(super) fn new(pod: &Pod) -> Self {
        let inputs = start_values::inputs(&serde_json::to_value(&pod.spec).unwrap_or_default());
        Self(Arc::new(Mutex::new(State { inputs, ..State::default() })))
    }

    pub(super) fn started(&self) -> Digests {
        self.0.lock().started.clone()
    }

    /// Whether this start of a container takes the copies that a sleep has kept, if there are any.
    pub(super) fn uses_copies(&self, container: &str, attempt: u32) -> bool {
        let mut state = self.0.lock();
        if attempt == 0 {
            state.first_starts.insert(container.to_owned(), Instant::now());
            return true;
        }
        let is_recent = state.first_starts.get(container).is_some_and(|start| start.elapsed() < RESTART_WINDOW);
        is_recent && attempt <= RESTARTS_WITH_COPIES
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
        state.kept_at = Some(Instant::now());
    }

    /// Whether a refresh of the volumes still asks for the copies, so that a container that starts late finds them.
    pub(super) fn refreshes_from_copies(&self) -> bool {
        self.0.lock().kept_at.is_some_and(|time| time.elapsed() < RESTART_WINDOW)
    }

    /// Notes that a container starts with variables from `references`, and with the files of the volumes.
    pub(super) fn record_start(&self, container: &str, uses_copies: bool, references: &ReferencedObjects) {
        let mut state = self.0.lock();
        let State { inputs, in_volumes, in_kept_volumes, started, .. } = &mut *state;
        let mounted = if uses_copies && !in_kept_volumes.is_empty() { &*in_kept_volumes } else { &*in_volumes };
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

/// Names the directory of a *kept volume*, which has a volume's files as they were before a sleep. The first starts of a
/// container take its `subPath` mounts from there. No volume has a dot in its name.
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
