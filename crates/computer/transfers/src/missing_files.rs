//! Reports the files that must exist but do not, to `doctor` and to `admin missing-files`.

use apimachinery::status::ApiError;
use apiserver::request::RequestInfo;
use serde_json::{Value, json};
use server_base::findings::{Checks, Finding};
use std::io;
use stored_files::{Inventory, Survey};

const CHECK: &str = "files";
/// The number of paths that a finding names.
const MAX_NAMED_FILES: usize = 3;
const FORGET: &str = "if they are lost for good, run `socialweb-computer admin missing-files --forget`";

/// Adds the check `files` to `doctor`.
pub(super) fn register_check(inventory: &Inventory, checks: &Checks) {
    let inventory = inventory.clone();
    checks.register(CHECK, move || {
        let inventory = inventory.clone();
        async move {
            match inventory.survey().await {
                Ok(survey) => survey.as_ref().map(findings).unwrap_or_default(),
                Err(error) => {
                    let message = format!("cannot look for the files that must exist: {error}");
                    vec![Finding::error(CHECK, message, "check the store, and the state directory's `clusters`")]
                }
            }
        }
    });
}

fn findings(survey: &Survey) -> Vec<Finding> {
    let mut findings = Vec::new();
    if !survey.is_mounted {
        let message = "`clusters` in the state directory is not the directory to which the server wrote its files, so \
                       volumes can be neither created nor deleted";
        findings.push(Finding::error(CHECK, message, format!("mount the disk with these files; {FORGET}")));
    }
    for (paths, state) in [(&survey.missing, "missing"), (&survey.truncated, "truncated")] {
        if !paths.is_empty() {
            let named = &paths[..paths.len().min(MAX_NAMED_FILES)];
            let message = format!("{} file(s) are {state}, such as {}", paths.len(), named.join(", "));
            let fix = format!("put them back, or restore their clusters from a backup; {FORGET}");
            findings.push(Finding::error(CHECK, message, fix));
        }
    }
    if let Some((directory, error)) = survey.unreadable.first() {
        let message =
            format!("{} directories cannot be checked, such as {directory}: {error}", survey.unreadable.len());
        findings.push(Finding::error(CHECK, message, "check the disk, and the permissions of these files"));
    }
    if findings.is_empty() {
        let message = format!("none of the {} file(s) of volumes and images is missing", survey.required_files);
        findings.push(Finding::ok(CHECK, message));
    }
    findings
}

/// Serves the operator's requests below `/transfers/missing-files`.
///
/// | Request | Response |
/// | --- | --- |
/// | `GET missing-files` | `mounted`, `missing` and `truncated` |
/// | `POST missing-files/forget` | The same after it has removed the records of missing files, and `forgotten` |
pub(super) async fn serve(inventory: &Inventory, info: &RequestInfo) -> Result<Value, ApiError> {
    let unavailable = |error: io::Error| ApiError::unavailable(format!("cannot check the files: {error}"));
    let forgotten = match (info.verb.as_str(), info.path.as_str()) {
        ("get", "/transfers/missing-files") => Vec::new(),
        ("post", "/transfers/missing-files/forget") => inventory.forget_missing().await.map_err(unavailable)?,
        _ => return Err(ApiError::no_such_path()),
    };
    for path in &forgotten {
        tracing::warn!(path, "the operator has accepted the loss of a file");
    }
    let Some(survey) = inventory.survey().await.map_err(unavailable)? else {
        return Err(ApiError::bad_request("replicas with --max-cluster-storage 0 do not record their files"));
    };
    if let Some((directory, error)) = survey.unreadable.first() {
        return Err(ApiError::unavailable(format!("cannot check {directory}: {error}")));
    }
    Ok(json!({
        "mounted": survey.is_mounted, "missing": survey.missing, "truncated": survey.truncated, "forgotten": forgotten,
    }))
}
