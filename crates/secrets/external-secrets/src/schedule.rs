//! Decides when an ExternalSecret is refreshed.
//!
//! The decisions use only stored state, so a restart or the end of a cluster's hibernation causes no extra request.

use crate::objects::{Object, sha256_hex};
use crate::spec::{MIN_REFRESH_INTERVAL, Refresh};
use jiff::Timestamp;
use serde_json::json;
use std::time::Duration;

const MIN_RETRY_DELAY: Duration = Duration::from_secs(2);
const MAX_RETRY_DELAY: Duration = Duration::from_secs(3600);
/// A failure is retried after this fraction of the time for which it has lasted.
const RETRY_DIVISOR: u32 = 8;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Due {
    Now,
    After(Duration),
    Never,
}

/// The value of `status.syncedResourceVersion` after a refresh. It covers the annotations, so that a change to one, by
/// convention `force-sync`, causes a refresh.
pub(crate) fn version(external: &Object) -> String {
    let metadata = &external.metadata;
    let digest = sha256_hex(json!([metadata.labels, metadata.annotations]).to_string().as_bytes());
    format!("{}-{digest:.32}", metadata.generation.unwrap_or_default())
}

/// `is_intact` tells whether the Secret has the data of the last refresh.
pub(crate) fn due(external: &Object, refresh: Refresh, is_intact: bool, now: Timestamp) -> Due {
    let refreshed_at = external.status["refreshTime"].as_str().and_then(|time| time.parse::<Timestamp>().ok());
    let Some(refreshed_at) = refreshed_at else { return Due::Now };
    // After the clock was set back, the last refresh counts as long ago.
    let age = Duration::try_from(now.duration_since(refreshed_at)).unwrap_or(Duration::MAX);
    let after = |interval: Duration| if age >= interval { Due::Now } else { Due::After(interval - age) };
    let is_current = external.is_ready() && external.status["syncedResourceVersion"] == version(external);
    match refresh {
        Refresh::Once if is_intact => Due::Never,
        Refresh::Every(_) | Refresh::OnChange if !is_current => Due::Now,
        // The delay limits the rate of repairs while another controller keeps changing the Secret.
        _ if !is_intact => after(MIN_REFRESH_INTERVAL),
        Refresh::Every(interval) => after(interval),
        Refresh::OnChange | Refresh::Once => Due::Never,
    }
}

/// The delay until a failed object is tried again. It grows without an attempt counter, and becomes long enough for the
/// cluster to hibernate. It never exceeds the object's own `interval`.
pub(crate) fn retry_delay(object: &Object, interval: Option<Duration>, now: Timestamp) -> Duration {
    let failing_for = Duration::try_from(now.duration_since(object.transition_time(false, now))).unwrap_or_default();
    (failing_for / RETRY_DIVISOR).min(interval.unwrap_or(MAX_RETRY_DELAY)).clamp(MIN_RETRY_DELAY, MAX_RETRY_DELAY)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::objects::{Ready, rfc3339};

    const HOUR: Duration = Duration::from_secs(3600);

    fn at(seconds: i64) -> Timestamp {
        Timestamp::from_second(seconds).unwrap()
    }

    /// An object that was refreshed at time 0, and has had the condition since then.
    fn object(ready: &Ready) -> Object {
        let mut object = Object::default();
        object.status = json!({
            "refreshTime": rfc3339(at(0)), "syncedResourceVersion": version(&object),
            "conditions": object.conditions_with(ready, at(0)),
        });
        object
    }

    #[test]
    fn the_policy_decides_which_changes_cause_a_refresh() {
        let (synced, failed) = (object(&Ready::success("", "")), object(&Ready::failure("", "")));
        let mut annotated = synced.clone();
        annotated.metadata.annotations = Some([("force-sync".to_owned(), "1".to_owned())].into());
        let after = |seconds| Due::After(Duration::from_secs(seconds));
        for (object, is_intact, now, expected) in [
            (&Object::default(), true, 0, [Due::Now; 3]),
            (&synced, true, 600, [after(3000), Due::Never, Due::Never]),
            (&synced, true, 3600, [Due::Now, Due::Never, Due::Never]),
            (&synced, true, -1, [Due::Now, Due::Never, Due::Never]),
            (&synced, false, 600, [Due::Now; 3]),
            (&synced, false, 0, [after(1); 3]),
            (&annotated, true, 0, [Due::Now, Due::Now, Due::Never]),
            (&failed, true, 600, [Due::Now, Due::Now, Due::Never]),
        ] {
            let policies = [Refresh::Every(HOUR), Refresh::OnChange, Refresh::Once];
            assert_eq!(
                policies.map(|refresh| due(object, refresh, is_intact, at(now))),
                expected,
                "{object:?} at {now}"
            );
        }
    }

    #[test]
    fn retries_slow_down_while_a_failure_lasts() {
        let failed = object(&Ready::failure("", ""));
        assert_eq!([0, 80, 1_000_000].map(|now| retry_delay(&failed, None, at(now)).as_secs()), [2, 10, 3600]);
        assert_eq!(retry_delay(&failed, Some(Duration::from_secs(60)), at(1_000_000)).as_secs(), 60);
        assert_eq!(retry_delay(&object(&Ready::success("", "")), None, at(1_000_000)).as_secs(), 2);
    }
}
