//! Runs `doctor`, and reads what it promises of a restore.

use super::host::Host;
use anyhow::{Context, Result};
use jiff::{SignedDuration, Timestamp};
use serde_json::Value;

const CHECK: &str = "backups";
/// `doctor` rounds a lag down to this.
const LAG_PRECISION: SignedDuration = SignedDuration::from_secs(1);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Verdict {
    /// A restore has every write before this time, by the test's clock.
    Passed(Timestamp),
    /// The command has exited with 0, but says that it cannot judge the backups.
    Unknown,
    Failed,
}

pub(super) fn run(host: &Host, is_continuous: bool) -> Result<Verdict> {
    let asked_at = Timestamp::now();
    let output = host.run(&["doctor", "-o=json"])?;
    let report: Value = serde_json::from_str(&output.output).with_context(|| format!("invalid report: {output:?}"))?;
    let mut findings = Vec::new();
    for finding in report["findings"].as_array().context("the report has no findings")? {
        if finding["check"] == CHECK {
            findings.push(finding);
        }
        if finding["check"] == CHECK || finding["severity"] != "ok" {
            host.log.add(&format!("    {} {}", finding["severity"], finding["message"]));
        }
    }
    if !output.status.success() {
        return Ok(Verdict::Failed);
    }
    if findings.iter().any(|finding| finding["unknown"] == true) {
        return Ok(Verdict::Unknown);
    }
    let lag = findings.into_iter().find_map(|finding| stated_lag(finding, is_continuous));
    let lag = lag.context("`doctor` passes, but states no lag")?;
    Ok(Verdict::Passed(asked_at - lag - LAG_PRECISION))
}

fn stated_lag(finding: &Value, is_continuous: bool) -> Option<SignedDuration> {
    let (subject, suffix) =
        if is_continuous { ("the continuous backup", " behind") } else { ("the last backup", " old") };
    let (_, rest) = finding["message"].as_str()?.strip_prefix(subject)?.split_once(" is ")?;
    let (lag, _) = rest.split_once(suffix)?;
    lag.parse().ok()
}
