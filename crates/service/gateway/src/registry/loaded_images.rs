//! Removes the images that `cluster load` has pushed for clusters that no longer exist, unless a workload names them.

use super::images::with_index;
use crate::Result;
use crate::auth::Caller;
use crate::cluster::name_of;
use gateway_protocol::tokens::{LOADED_IMAGE_PREFIX, cluster_of_loaded_image};
use image_registry::{Image, Reference, Registry, Removal, Repository, Selector};

/// Limits the delay of the call that removes them.
const MAX_REMOVALS: usize = 32;

pub(crate) async fn remove_unused(caller: &Caller) -> Result<()> {
    if caller.gateway.options.registries.is_none() {
        return Ok(());
    }
    let mut images = with_index(caller.registry().await?, Registry::images).await?;
    images.retain(|image| image.repository.as_str().starts_with(LOADED_IMAGE_PREFIX));
    if images.is_empty() {
        return Ok(());
    }
    // A cluster is created before its images, so this later list lacks none that they belong to.
    let clusters = caller.gateway.clusters_of(&caller.account).await?;
    let names: Vec<&str> = clusters.iter().map(name_of).collect();
    let removals = select_removals(&images, &names);
    if removals.is_empty() {
        return Ok(());
    }
    let _search = caller.gateway.image_searches.acquire(caller.account.did.clone()).await;
    let mut in_use = caller.registries()?.images_in_use(&caller.account).await?;
    in_use.retain(|reference| reference.repository.as_str().starts_with(LOADED_IMAGE_PREFIX));
    with_index(caller.registry().await?, move |registry| remove_unless_in_use(registry, &removals, &in_use)).await
}

/// Checks each removal after the earlier ones, because an image goes with the last of its tags.
fn remove_unless_in_use(
    registry: &Registry,
    removals: &[(Repository, Removal)],
    in_use: &[Reference],
) -> image_registry::Result<()> {
    use image_registry::ErrorKind::{ManifestUnknown, NameUnknown};
    let mut removed = 0;
    for (repository, removal) in removals {
        let result = match registry.broken_by(repository, removal, in_use.to_vec()) {
            Ok(broken) if !broken.is_empty() => continue,
            Ok(_) => registry.remove(repository, removal),
            Err(error) => Err(error),
        };
        match result {
            Ok(()) => removed += 1,
            // A concurrent call has removed it.
            Err(error) if matches!(error.kind(), ManifestUnknown | NameUnknown) => {}
            Err(error) => return Err(error),
        }
        if removed == MAX_REMOVALS {
            break;
        }
    }
    Ok(())
}

/// `images` are ordered by repository, newest first. The newest stays, so that the next job uploads only changed layers.
fn select_removals(images: &[Image], clusters: &[&str]) -> Vec<(Repository, Removal)> {
    let is_unused = |tag: &&String| cluster_of_loaded_image(tag).is_some_and(|cluster| !clusters.contains(&cluster));
    let mut removals = Vec::new();
    for of_repository in images.chunk_by(|first, second| first.repository == second.repository) {
        for (index, image) in of_repository.iter().enumerate() {
            let mut unused: Vec<&String> = image.tags.iter().filter(is_unused).collect();
            if index == 0 && unused.len() == image.tags.len() {
                unused.pop();
            }
            // A concurrent push may add a tag to the image, which then stays.
            for tag in unused {
                removals.push((image.repository.clone(), Removal::Image(Selector::Tag(tag.clone()))));
            }
        }
        if let Some(image) = of_repository.iter().find(|image| image.tags.is_empty()) {
            removals.push((image.repository.clone(), Removal::Untagged));
        }
    }
    removals
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn the_images_of_existing_clusters_and_the_newest_stay() {
        let image = |repository: &str, tags: &[&str]| -> Image {
            let digest = format!("sha256:{}", "a".repeat(64));
            let time = "2026-01-01T00:00:00Z";
            let image =
                json!({"repository": repository, "digest": digest, "tags": tags, "sizeBytes": 1, "pushedAt": time});
            serde_json::from_value(image).unwrap()
        };
        let images = [
            image("api", &["a.1", "b.1"]),
            image("api", &["c.1", "live.1"]),
            image("api", &["d.1"]),
            image("api", &["by-hand"]),
            image("web", &["e.2", "live.2"]),
            image("web", &[]),
        ];
        let describe = |(repository, removal): (Repository, Removal)| match removal {
            Removal::Image(selector) => format!("{repository}:{}", selector.as_str()),
            _ => format!("untagged {repository}"),
        };
        let removed: Vec<String> = select_removals(&images, &["live"]).into_iter().map(describe).collect();
        assert_eq!(removed, ["api:a.1", "api:c.1", "api:d.1", "web:e.2", "untagged web"]);
    }
}
