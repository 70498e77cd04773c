//! Names the images that an imported cluster needs from its account's registry, and that the registry lacks.

use super::images::with_index;
use crate::Result;
use crate::auth::Caller;
use api::Cluster;
use gateway_protocol::image_hosts;
use image_registry::Reference;
use image_registry::workloads::own_image_name;

const MAX_NAMED_IMAGES: usize = 100;

/// Returns a note unless the registry has all images. The cluster already exists, so a failed search is a note too.
pub(crate) async fn describe(caller: &Caller, cluster: &Cluster) -> Option<String> {
    let missing = match find(caller, cluster).await {
        Ok(missing) if missing.is_empty() => return None,
        Ok(missing) => missing,
        Err(error) => {
            return Some(format!("an archive has no images, and the search for missing ones failed: {error}"));
        }
    };
    let mut names = missing[..missing.len().min(MAX_NAMED_IMAGES)].join(", ");
    if missing.len() > MAX_NAMED_IMAGES {
        names = format!("{names} and {} more", missing.len() - MAX_NAMED_IMAGES);
    }
    Some(format!(
        "an archive has no images, and this account's registry lacks {names}. A Pod cannot start without its image, so \
         deploy each app again, or push its image"
    ))
}

async fn find(caller: &Caller, cluster: &Cluster) -> Result<Vec<String>> {
    let Some(registries) = &caller.gateway.options.registries else { return Ok(Vec::new()) };
    let Some(logical_cluster) = &cluster.status.logical_cluster else { return Ok(Vec::new()) };
    let hosts = image_hosts(&caller.gateway.options.public_url);
    let mut references = Vec::new();
    for full_name in registries.images_of_cluster(logical_cluster).await? {
        if let Some(name) = own_image_name(&full_name, &hosts) {
            references.extend(Reference::parse(&name, full_name));
        }
    }
    if references.is_empty() {
        return Ok(Vec::new());
    }
    let missing = with_index(caller.registry().await?, move |registry| registry.unresolved(references)).await?;
    Ok(missing.into_iter().map(|reference| reference.user).collect())
}
