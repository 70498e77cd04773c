//! Reports the cost of a backup bucket that keeps the objects which pruning deletes.

use super::Finding;
use crate::config::Config;
use backup::repository::BucketSettings;
use std::time::Duration;

const CHECK: &str = "backup-bucket";
/// Below the limit of a check, so that an outage of the storage is an error only in the check `backups`.
const READ_TIMEOUT: Duration = Duration::from_secs(10);
const PERMISSIONS_FIX: &str = "if the storage is reachable, allow s3:GetBucketVersioning, \
                               s3:GetBucketObjectLockConfiguration and s3:GetLifecycleConfiguration";

pub(super) async fn check(config: &Config) -> Vec<Finding> {
    let Some(backups) = &config.backups else { return Vec::new() };
    let cause = match tokio::time::timeout(READ_TIMEOUT, backups.location.bucket_settings()).await {
        Ok(Ok(settings)) => return settings.iter().map(describe).collect(),
        Ok(Err(error)) => error.to_string(),
        Err(_) => "the storage did not respond".to_owned(),
    };
    vec![Finding::warning(CHECK, format!("it is unknown whether pruning frees space: {cause}"), PERMISSIONS_FIX)]
}

fn describe(settings: &BucketSettings) -> Finding {
    if !settings.is_versioned {
        return Finding::ok(CHECK, "the bucket keeps no versions, so pruning frees space");
    }
    let lock = settings.lock_days.map(|days| format!(", and Object Lock keeps each for {days} days after its upload"));
    let versions = format!("the bucket keeps versions{}", lock.unwrap_or_default());
    match settings.expiration_days {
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
