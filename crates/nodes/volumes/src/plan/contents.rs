//! Decides which snapshots to take and to delete. The image of a snapshot belongs to a VolumeSnapshotContent.

use super::{Inventory, Owner, Step, Usage};
use crate::files::ImageState;
use crate::objects::FINALIZER;
use crate::snapshots::objects::{Content, UPSTREAM_CONTENT_FINALIZER, is_snapshot_handle, text};
use std::collections::BTreeSet;
use std::sync::Arc;

/// Whether a content still needs a copy of its source volume.
pub(super) fn needs_copy(content: &Content) -> bool {
    content.source_volume().is_some() && !content.is_deleting()
}

/// The volumes whose snapshots have no image yet, for example because of a limit.
pub(super) fn awaited_volumes(inventory: &Inventory) -> impl Iterator<Item = &str> {
    let is_waiting = |content: &&Arc<Content>| {
        needs_copy(content)
            && text(&content.status["snapshotHandle"]).is_none()
            && !inventory.images.contains_key(&content.handle())
    };
    inventory.contents.iter().filter(is_waiting).filter_map(|content| content.source_volume())
}

/// Returns the steps for all contents. `copy_sources` are the images that copies in progress read.
pub(super) fn plan<'a>(inventory: &'a Inventory, copy_sources: &BTreeSet<&str>, usage: &mut Usage) -> Vec<Step<'a>> {
    let live_snapshots = inventory.snapshots.iter().filter(|snapshot| !snapshot.is_deleting());
    let live_snapshots: BTreeSet<&str> = live_snapshots.map(|snapshot| snapshot.uid()).collect();
    // A deleted content stays until its VolumeSnapshot is deleted too.
    let (released, kept): (Vec<&Content>, Vec<&Content>) =
        inventory.contents.iter().map(|content| &**content).partition(|content| {
            content.is_deleting() && content.snapshot_uid().is_none_or(|uid| !live_snapshots.contains(uid))
        });
    let kept_handles: BTreeSet<String> = kept.iter().map(|content| content.handle()).collect();
    let releases = released.into_iter().filter_map(|content| {
        let handle = content.handle();
        let deletes_image = content.deletes_data()
            && is_snapshot_handle(&handle)
            && inventory.images.contains_key(&handle)
            && !kept_handles.contains(&handle);
        let is_held = [FINALIZER, UPSTREAM_CONTENT_FINALIZER].iter().any(|finalizer| content.has_finalizer(finalizer));
        let is_being_read = deletes_image && copy_sources.contains(handle.as_str());
        (is_held && !is_being_read).then_some(Step::ReleaseContent { content, deletes_image })
    });
    let kept = kept.iter().copied().filter(|content| !content.is_deleting());
    releases.chain(kept.filter_map(|content| plan_content(inventory, content, usage))).collect()
}

fn plan_content<'a>(inventory: &'a Inventory, content: &'a Content, usage: &mut Usage) -> Option<Step<'a>> {
    if !content.has_finalizer(FINALIZER) {
        return Some(Step::AdoptContent(content));
    }
    let fail = |message: String| {
        let is_reported = content.error_message() == Some(message.as_str()) && !content.is_ready();
        (!is_reported).then_some(Step::FailContent { content, message })
    };
    let handle = content.handle();
    if let Some(image) = inventory.images.get(&handle).filter(|_| is_snapshot_handle(&handle)) {
        let status = &content.status;
        let is_reported =
            content.is_ready() && status["snapshotHandle"] == handle && status["restoreSize"] == image.bytes;
        return match image.state {
            ImageState::Committed if is_reported => None,
            ImageState::Committed => Some(Step::CompleteContent(content)),
            ImageState::Pending if needs_copy(content) => Some(Step::CompleteContent(content)),
            ImageState::Pending | ImageState::Reserved { .. } => None,
        };
    }
    // If the image of a complete snapshot is lost, a new copy would hold the data of a later instant.
    let Some(source) = content.source_volume().filter(|_| text(&content.status["snapshotHandle"]).is_none()) else {
        return fail(format!("this cluster has no snapshot {handle:.80}; check the snapshotHandle"));
    };
    let Some(bytes) = inventory.committed_bytes(source).filter(|_| !is_snapshot_handle(source)) else {
        return fail(format!("this cluster has no volume {source:.80}"));
    };
    match usage.try_reserve(inventory, bytes, 1) {
        Ok(()) => Some(Step::Reserve { owner: Owner::Content(content), source: source.to_owned(), bytes }),
        Err(message) => fail(message),
    }
}
