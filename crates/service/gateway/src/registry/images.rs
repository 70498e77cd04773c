//! The methods that list and delete the images in the caller's registry, and set its retention rule.

use crate::methods::{Call, omit_nulls};
use crate::{CliHint as _, Error, ErrorKind, Result};
use image_registry::{Registry, Removal, Retention, parse_name};
use serde::Deserialize;
use serde_json::{Value, json};

const DEFAULT_MIN_AGE_SECONDS: u32 = 3600;
const MAX_LISTED_USERS: usize = 3;

/// `listImages`.
pub(crate) async fn list(Call { caller, .. }: Call) -> Result<Value> {
    let read = |registry: &Registry| Ok((registry.described_images()?, registry.retention()?));
    let (images, retention) = with_index(caller.registry().await?, read).await?;
    Ok(omit_nulls(json!({"registry": caller.gateway.registry_host(), "images": images, "retention": retention})))
}

/// `deleteImage`.
pub(crate) async fn delete(Call { caller, input }: Call) -> Result<Value> {
    #[derive(Deserialize)]
    #[serde(rename_all = "camelCase")]
    struct Deletion {
        name: String,
        #[serde(default)]
        untagged: bool,
        #[serde(default)]
        unless_in_use: bool,
    }
    let Deletion { name, untagged, unless_in_use } = input.parse()?;
    let (repository, selector) = parse_name(&name).map_err(Error::invalid)?;
    let removal = match (selector, untagged) {
        (None, false) => Removal::Repository,
        (None, true) => Removal::Untagged,
        (Some(selector), false) => Removal::Image(selector),
        (Some(_), true) => return Err(Error::invalid("to delete untagged images, name only the repository")),
    };
    if unless_in_use {
        let _search = caller.gateway.image_searches.acquire(caller.account.did.clone()).await;
        let in_use = caller.registries()?.images_in_use(&caller.account).await?;
        let (repository, removal) = (repository.clone(), removal.clone());
        let check = move |registry: &Registry| registry.broken_by(&repository, &removal, in_use);
        let broken = with_index(caller.registry().await?, check).await?;
        if !broken.is_empty() {
            let users: Vec<&str> = broken.iter().take(MAX_LISTED_USERS).map(|reference| &*reference.user).collect();
            let more = if broken.len() > users.len() { " and others" } else { "" };
            let users = format!("{}{more}", users.join(", "));
            return Err(ErrorKind::Conflict.with(gateway_protocol::wire_messages::image_in_use(&name, &users)));
        }
    }
    with_index(caller.registry().await?, move |registry| registry.remove(&repository, &removal)).await?;
    tracing::info!(did = %caller.account.did, name, untagged, "deleted images");
    Ok(json!({}))
}

/// `setImageRetention`.
pub(crate) async fn set_retention(Call { caller, input }: Call) -> Result<Value> {
    #[derive(Deserialize)]
    #[serde(rename_all = "camelCase")]
    struct Request {
        keep: Option<u32>,
        min_age_seconds: Option<u32>,
        #[serde(default)]
        dry_run: bool,
    }
    let Request { keep, min_age_seconds, dry_run } = input.parse()?;
    if keep == Some(0) {
        return Err(Error::invalid("a repository must keep at least one image")
            .with_cli_hint("; use `registry remove` for all of them"));
    }
    let rule = keep.map(|keep| Retention::new(keep, min_age_seconds.unwrap_or(DEFAULT_MIN_AGE_SECONDS)));
    let _search = caller.gateway.image_searches.acquire(caller.account.did.clone()).await;
    let in_use = if rule.is_some() { caller.registries()?.images_in_use(&caller.account).await? } else { Vec::new() };
    let apply = move |registry: &Registry| {
        if dry_run {
            return rule.map_or(Ok(Vec::new()), |rule| registry.select_for_removal(rule, &in_use));
        }
        registry.set_retention(rule)?;
        // A concurrent call may have stored a rule, for which `in_use` is not complete.
        if rule.is_some() { registry.apply_retention(&in_use) } else { Ok(Vec::new()) }
    };
    let removed = with_index(caller.registry().await?, apply).await?;
    tracing::info!(did = %caller.account.did, ?rule, dry_run, removed = removed.len(), "set the retention of images");
    Ok(omit_nulls(json!({"retention": rule, "removed": removed})))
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
