//! The methods that list and delete the images in the caller's registry.

use crate::methods::Call;
use crate::{Error, ErrorKind, Result};
use image_registry::{Registry, Removal, parse_name};
use serde::Deserialize;
use serde_json::{Value, json};

/// `listImages`.
pub(crate) async fn list(Call { caller, .. }: Call) -> Result<Value> {
    let images = with_index(caller.registry().await?, Registry::images).await?;
    Ok(json!({"registry": caller.gateway.registry_host(), "images": images}))
}

/// `deleteImage`.
pub(crate) async fn delete(Call { caller, input }: Call) -> Result<Value> {
    #[derive(Deserialize)]
    struct Deletion {
        name: String,
        #[serde(default)]
        untagged: bool,
    }
    let Deletion { name, untagged } = input.parse()?;
    let (repository, selector) = parse_name(&name).map_err(Error::invalid)?;
    let removal = match (selector, untagged) {
        (None, false) => Removal::Repository,
        (None, true) => Removal::Untagged,
        (Some(selector), false) => Removal::Image(selector),
        (Some(_), true) => return Err(Error::invalid("to delete untagged images, name only the repository")),
    };
    with_index(caller.registry().await?, move |registry| registry.remove(&repository, &removal)).await?;
    tracing::info!(did = %caller.account.did, name, untagged, "deleted images");
    Ok(json!({}))
}

pub(super) async fn with_index<T: Send + 'static>(
    registry: Registry,
    work: impl FnOnce(&Registry) -> image_registry::Result<T> + Send + 'static,
) -> Result<T> {
    use image_registry::ErrorKind::{Denied, ManifestUnknown, NameUnknown};
    registry.with_index(work).await.map_err(|error| match error.kind() {
        NameUnknown | ManifestUnknown => ErrorKind::NotFound.with(error),
        Denied => ErrorKind::Conflict.with(error),
        _ => ErrorKind::InternalError.with(error),
    })
}
