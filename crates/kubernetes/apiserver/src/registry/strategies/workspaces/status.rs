//! Derives the phase and the `Ready` condition of a Workspace.

use super::accounts::denial;
use crate::storage::meta;
use api::kcp::tenancy::phase;
use serde_json::{Value, json};

/// Sets the status of a Workspace that has a logical cluster, from its metadata and `status.initializers`.
pub(super) fn update(workspace: &mut Value) {
    if denial(workspace).is_some() {
        set(workspace, phase::UNAVAILABLE, "Suspended", "the account is denied");
    } else if workspace["status"]["initializers"].as_array().is_some_and(|names| !names.is_empty()) {
        set(workspace, phase::INITIALIZING, "InitializerExists", "waiting for status.initializers");
    } else {
        set(workspace, phase::READY, phase::READY, "");
    }
}

/// Sets the status of a Workspace that mounts an object.
pub(super) fn update_mount(workspace: &mut Value, is_ready: bool) {
    if is_ready {
        set(workspace, phase::READY, phase::READY, "");
    } else {
        set(workspace, phase::UNAVAILABLE, "MountNotReady", "the mounted object is missing or not Ready");
    }
}

/// The phase of a Workspace that is being deleted is always `Terminating`.
fn set(workspace: &mut Value, phase: &str, reason: &str, message: &str) {
    let (phase, reason, message) = if meta::is_deleting(workspace) {
        (phase::TERMINATING, phase::TERMINATING, "the workspace's contents are being deleted")
    } else {
        (phase, reason, message)
    };
    let (status, now) = (conditions::status(phase == phase::READY), meta::rfc3339(meta::now()));
    let mut ready =
        json!({"type": "Ready", "status": status, "reason": reason, "message": message, "lastTransitionTime": now});
    conditions::keep_transition_time(&mut ready, conditions::of_status(&workspace["status"]));
    meta::object_mut(workspace, "status")
        .extend([("phase".into(), phase.into()), ("conditions".into(), json!([ready]))]);
}
