//! Deletes the objects of a kind for the namespace controller and the CRD controller.

use controller_runtime::{ClientError, DeleteOptions, ListOptions, ObjectSummary, ResourceClient};
use jiff::Timestamp;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;
use serde_json::Value;
use std::time::Duration;

const MIN_POLL_INTERVAL: Duration = Duration::from_secs(1);
const MAX_POLL_INTERVAL: Duration = Duration::from_secs(60);
/// The remaining objects are listed again after this fraction of the time since the deletion began.
const POLL_DIVISOR: u32 = 32;
/// Each corrupt object costs one more list. A retry continues with the others.
const MAX_CORRUPT_OBJECTS: usize = 100;

/// The delay before the contents of a terminating object are checked again. It grows, because a finalizer can keep them
/// for ever.
pub(crate) fn poll_interval(terminating: &ObjectMeta, now: Timestamp) -> Duration {
    let began = terminating.deletion_timestamp.as_ref().map_or(now, |time| time.0);
    let elapsed = Duration::try_from(now.duration_since(began)).unwrap_or_default();
    (elapsed / POLL_DIVISOR).clamp(MIN_POLL_INTERVAL, MAX_POLL_INTERVAL)
}

/// Lists objects that are about to be deleted. A corrupt object fails the list, so it is deleted first.
pub(crate) async fn list_for_deletion(
    objects: &ResourceClient<'_, Value>,
    namespace: &str,
) -> Result<Vec<ObjectSummary>, ClientError> {
    let all = ListOptions::default();
    for _ in 0..MAX_CORRUPT_OBJECTS {
        let result = objects.list_summaries(namespace, &all).await;
        let Some((namespace, name)) = result.as_ref().err().and_then(corrupt_object) else { return result };
        objects.delete(namespace, name, &DeleteOptions::default().with_grace_period(0)).await?;
    }
    objects.list_summaries(namespace, &all).await
}

/// The namespace and name of the corrupt object that has failed a list.
fn corrupt_object(error: &ClientError) -> Option<(&str, &str)> {
    let details = error.api()?.details.as_ref().filter(|details| details["causes"][0]["reason"] == "CorruptObject")?;
    Some((details["namespace"].as_str().unwrap_or_default(), details["name"].as_str()?))
}

#[cfg(test)]
mod tests {
    use super::*;
    use k8s_openapi::apimachinery::pkg::apis::meta::v1::Time;

    #[test]
    fn polling_slows_down() {
        let metadata = ObjectMeta { deletion_timestamp: Some(Time(Timestamp::UNIX_EPOCH)), ..ObjectMeta::default() };
        let seconds_at = |now| poll_interval(&metadata, Timestamp::from_second(now).unwrap()).as_secs();
        assert_eq!([-5, 30, 320, 86_400].map(seconds_at), [1, 1, 10, 60]);
    }
}
