//! Describes what a rollback changes.

use crate::objects::{Kind, has_url, is_terminating, persistent_mounts};
use crate::releases::changes;
use crate::{Error, NAMESPACE};
use controller_runtime::Client;
use serde_json::Value;
use std::collections::BTreeMap;

/// Compares the `current` Pod template with the `next` one, which repeats release `number`. Fails if that needs a
/// deleted claim, because the app would stop and not start again.
pub(super) async fn describe(
    client: &Client,
    current: &Value,
    next: &Value,
    restored_keys: &[String],
    number: u64,
) -> Result<Vec<String>, Error> {
    let mut effects = Vec::new();
    let mut changed = changes::between(current, next);
    changed.extend(restored_keys.iter().filter(|key| key.starts_with('.')).map(|key| changes::describe_key(key)));
    if !changed.is_empty() {
        effects.push(format!("these settings return to release {number}: {}", changes::shorten(changed).join(", ")));
    }
    for key in restored_keys.iter().filter(|key| !key.starts_with('.')) {
        effects.push(format!("the secret {key} gets the value that it had in release {number}"));
    }
    let mounted: BTreeMap<&str, &str> = persistent_mounts(&current["spec"]).collect();
    let mounts: Vec<(&str, &str)> = persistent_mounts(&next["spec"]).collect();
    for (path, claim) in mounts {
        if mounted.contains_key(path) {
            effects.push(format!("the volume {path} stays mounted, and its data is not rolled back"));
            continue;
        }
        let stored = client.dynamic(Kind::PersistentVolumeClaim.api_kind()).get(NAMESPACE, claim).await?;
        if stored.as_ref().is_none_or(is_terminating) {
            return Err(Error::Invalid(format!(
                "release {number} has a volume at {path}, whose claim was deleted; add a new volume there first"
            )));
        }
        effects.push(format!("the volume {path} is mounted again, with the data that it has now"));
    }
    if has_url(current) && !has_url(next) {
        effects.push("the app loses its URL and its domains".to_owned());
    }
    Ok(effects)
}
