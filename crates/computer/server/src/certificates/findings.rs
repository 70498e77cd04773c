//! Turns the state of the certificates into the findings of `doctor`.

use certificates::{Cause, Failure, Limits, Status, SubjectStatus, format_time};
use server_base::findings::Finding;

pub(super) const CHECK: &str = "certificates";

pub(super) fn findings(status: &Status, limits: Limits, directory: &str) -> Vec<Finding> {
    let mut findings: Vec<_> = status.operator.iter().map(|subject| operator_finding(subject, directory)).collect();
    findings.extend(tenant_finding(&status.tenants, directory));
    findings.extend(deferral_finding(&status.tenants));
    let max = limits.per_domain_for_tenants();
    for (domain, count) in status.new_certificates.iter().filter(|(_, count)| **count >= max) {
        findings.push(Finding::warning(
            CHECK,
            format!("{domain} has had {count} new certificates in 7 days, so tenants get no more at present"),
            "obtain a wildcard with --acme-dns-listen, or ask the CA for a higher limit and pass it as \
             --acme-domain-limit",
        ));
    }
    findings
}

fn operator_finding(status: &SubjectStatus, directory: &str) -> Finding {
    let subject = &status.subject;
    let state = match status.not_after.map(format_time) {
        Some(expiry) if status.is_valid => format!("the certificate of {subject} is valid until {expiry}"),
        Some(expiry) => format!("the certificate of {subject} expired at {expiry}"),
        None => format!("{subject} has no certificate"),
    };
    let (message, fix) = match &status.failure {
        Some(failure) => (format!("{state}. {}", describe(failure)), suggest_fix(subject, failure.cause, directory)),
        None if status.is_valid => return Finding::ok(CHECK, state),
        None => (format!("{state}. Its order is in progress"), "run `doctor` again in a minute".to_owned()),
    };
    if status.is_valid { Finding::warning(CHECK, message, fix) } else { Finding::error(CHECK, message, fix) }
}

/// Summarizes the tenants' names. Failed validations raise no warning, because tenants cause them.
fn tenant_finding(tenants: &[SubjectStatus], directory: &str) -> Option<Finding> {
    let valid = tenants.iter().filter(|status| status.is_valid).count();
    let failures = tenants.iter().filter_map(|status| Some((&status.subject, status.failure.as_ref()?)));
    let missing = tenants.len() - valid;
    let failing = failures.clone().count();
    let summary = format!("tenants' names: {valid} with a certificate, {missing} without, {failing} failing");
    let is_warning = |failure: &Failure| !matches!(failure.cause, Cause::HttpValidation | Cause::Allowance);
    let Some((subject, failure)) = failures.max_by_key(|(_, failure)| (is_warning(failure), failure.retry_at)) else {
        return (!tenants.is_empty()).then(|| Finding::ok(CHECK, summary));
    };
    let message = format!("{summary}, such as {subject}. {}", describe(failure));
    Some(if is_warning(failure) {
        Finding::warning(CHECK, message, suggest_fix(subject, failure.cause, directory))
    } else {
        Finding::ok(CHECK, message)
    })
}

/// Counts the names that cannot be reached over HTTPS, because the server's limits defer their orders.
fn deferral_finding(tenants: &[SubjectStatus]) -> Option<Finding> {
    let mut deferred = Vec::new();
    for status in tenants.iter().filter(|status| !status.is_valid) {
        if let Some(failure) = &status.failure
            && failure.cause == Cause::Allowance
        {
            deferred.push((&status.subject, &failure.message));
        }
    }
    let (subject, limit) = deferred.first()?;
    Some(Finding::warning(
        CHECK,
        format!(
            "{} host name(s) of tenants lack a certificate because of a limit, such as {subject}: {limit}",
            deferred.len()
        ),
        "raise the account's share with `admin account set-limits --certificates`, or all shares with \
         --account-max-certificates. Short names need no share if --acme-dns-listen obtains a wildcard",
    ))
}

fn describe(failure: &Failure) -> String {
    format!("The last order failed: {}. The next one is possible at {}", failure.message, format_time(failure.retry_at))
}

fn suggest_fix(subject: &str, cause: Cause, directory: &str) -> String {
    match cause {
        Cause::Authority => format!(
            "check that the CA at {directory} is up, that this is the URL of its ACME directory, and that this host can \
             reach it. A private CA needs --acme-ca-file"
        ),
        Cause::HttpValidation => {
            format!("point all A and AAAA records of {subject} at this host, and open port 80 to the internet")
        }
        Cause::DnsValidation => format!(
            "with --acme-dns-listen, point the NS record of _acme-challenge.{} at this host's name, and open UDP and \
             TCP port 53. Otherwise check that the TXT record reaches the zone's public name servers, and raise \
             --acme-dns-wait",
            subject.trim_start_matches("*.")
        ),
        Cause::DnsProvider => {
            "check --acme-dns-listen, or --acme-dns-server and --acme-dns-key-file, or --acme-dns-hook".to_owned()
        }
        Cause::RateLimit | Cause::Allowance => {
            "wait for the next order. For experiments, pass the CA's staging service as --acme-directory".to_owned()
        }
        Cause::Vault => VAULT_FIX.to_owned(),
    }
}

pub(super) const VAULT_FIX: &str = "check that the vault is available, and that its disk has free space";
