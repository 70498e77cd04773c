//! Reports the cost of a backup bucket that keeps the objects which pruning deletes.

use super::Finding;
use backup::repository::{BucketSettings, Location};
use std::time::Duration;

const CHECK: &str = "backup-bucket";
/// Below the limit of a check, so that an outage of the storage is an error only in the check `backups`.
const READ_TIMEOUT: Duration = Duration::from_secs(10);
const PERMISSIONS_FIX: &str = "if the storage is reachable, allow s3:GetBucketVersioning, \
                               s3:GetBucketObjectLockConfiguration and s3:GetLifecycleConfiguration, or \
                               storage.buckets.get at Google";

/// Reads the settings of the bucket, if `location` is in one.
pub async fn check(location: &Location) -> Vec<Finding> {
    let cause = match tokio::time::timeout(READ_TIMEOUT, location.bucket_settings()).await {
        Ok(Ok(settings)) => return settings.iter().map(describe).collect(),
        Ok(Err(error)) => error.to_string(),
        Err(_) => "the storage did not respond".to_owned(),
    };
    vec![Finding::warning(CHECK, format!("it is unknown whether pruning frees space: {cause}"), PERMISSIONS_FIX)]
}

fn describe(settings: &BucketSettings) -> Finding {
    let mut finding = describe_versions(settings);
    if let Some(days) = settings.default_soft_delete_days {
        finding.message = format!(
            "{}; soft delete, unless it is turned off, stores and bills deleted data for at least {days} days",
            finding.message
        );
    }
    finding
}

fn describe_versions(settings: &BucketSettings) -> Finding {
    if !settings.is_versioned && settings.default_soft_delete_days.is_some() {
        return Finding::ok(CHECK, "the bucket keeps no versions");
    }
    if !settings.is_versioned {
        return Finding::ok(CHECK, "the bucket keeps no versions, so pruning frees space");
    }
    let lock = settings.lock_days.map(|days| format!(", and Object Lock keeps each for {days} days after its upload"));
    let versions = format!("the bucket keeps versions{}", lock.unwrap_or_default());
    match settings.expiration_days {
        Some(0) => Finding::ok(CHECK, format!("{versions}; a lifecycle rule deletes pruned data")),
        Some(days) => {
            Finding::ok(CHECK, format!("{versions}; pruned data is stored and billed for at least {days} more days"))
        }
        None => Finding::warning(
            CHECK,
            format!("{versions}; pruning frees no space, so the bill grows and the data of deleted clusters stays"),
            "add a lifecycle rule that expires noncurrent versions and delete markers below the prefix, but no current \
             objects",
        ),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn pruning_is_not_said_to_free_space_under_soft_delete() {
        let mut settings = BucketSettings::default();
        assert!(describe(&settings).message.contains("frees space"));
        settings.default_soft_delete_days = Some(7);
        let message = describe(&settings).message;
        assert!(message.contains("for at least 7 days") && !message.contains("frees space"), "{message}");
    }
}
