//! Checks that the issuers of `--issuers-file` respond, and admit people.

use super::Finding;
use gateway::{IssuerReport, Issuers};

/// The name of the check.
pub const CHECK: &str = "issuers";

/// Returns a finding for each issuer.
pub async fn check(issuers: Issuers) -> Vec<Finding> {
    issuers.check().await.into_iter().map(judge).collect()
}

fn judge(report: IssuerReport) -> Finding {
    let IssuerReport { name, message, fix, has_rules } = report;
    match fix {
        Some(fix) => Finding::error(CHECK, format!("{name}: {message}"), fix),
        None if has_rules => Finding::ok(CHECK, format!("{name}: {message}; only a sign-in tests the client's secret")),
        None => Finding::warning(
            CHECK,
            format!("{name}: no rule admits its people"),
            "set `allow-groups`, `allow-domains` or `allow-subjects` in --issuers-file",
        ),
    }
}
