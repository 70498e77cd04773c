//! The `snapshot.storage.k8s.io/v1` API.
//!
//! A user creates a VolumeSnapshot of a claim. The `binder` creates its VolumeSnapshotContent, and copies that object's
//! status back. The provisioner gives the content an image, which is a copy of the claim's image that no node can attach.
//!
//! A cluster may install the upstream CRDs and the upstream snapshot controller. Object names and status fields are
//! that controller's, so it and the binder reach the same result. Objects of other drivers are left alone.
//!
//! To serve the API, pass [`crds()`] and [`default_class`] to the API server, and give [`definitions`] to the garbage
//! collector and the namespace controller.

pub(crate) mod binder;
pub(crate) mod objects;

use apimachinery::builtin::apiextensions::crd_versions;
use apimachinery::definition::ResourceDefinition;
use node_api::volume::DRIVER;
use objects::{API_VERSION, DEFAULT_CLASS, DEFAULT_CLASS_ANNOTATION};
use serde_json::{Value, json};

/// Returns the CRDs of VolumeSnapshot, VolumeSnapshotContent and VolumeSnapshotClass.
pub fn crds() -> Vec<Value> {
    embedded_specs()
        .into_iter()
        .map(|spec| {
            let [plural, group] =
                [&spec["names"]["plural"], &spec["group"]].map(|name| name.as_str().unwrap_or_default());
            json!({
                "apiVersion": "apiextensions.k8s.io/v1", "kind": "CustomResourceDefinition",
                "metadata": {"name": format!("{plural}.{group}")},
                "spec": spec,
                "status": {"acceptedNames": spec["names"]},
            })
        })
        .collect()
}

fn embedded_specs() -> Vec<Value> {
    yaml_serde::from_str(include_str!("snapshots/crds.yaml")).expect("the embedded CRDs are valid YAML")
}

/// Returns the kinds that [`crds`] define.
pub fn definitions() -> Vec<ResourceDefinition> {
    crds().iter().flat_map(|crd| crd_versions(crd).versions).map(|version| version.definition).collect()
}

/// Returns the VolumeSnapshotClass that every cluster starts with.
pub fn default_class() -> Value {
    json!({
        "apiVersion": API_VERSION, "kind": "VolumeSnapshotClass",
        "metadata": {"name": DEFAULT_CLASS, "annotations": {DEFAULT_CLASS_ANNOTATION: "true"}},
        "driver": DRIVER, "deletionPolicy": "Delete",
    })
}
