//! `service install --domain` and `doctor`. No node starts.

mod market;

use crate::confinement::is_root;
use anyhow::{Context, Result, ensure};
use e2e::hosts::with_hub_without_vms;
use e2e::service::ServiceHost;
use e2e::{Artifacts, Cli, CommandOutput, Kubectl, WAIT_TIMEOUT, until};
use serde_json::{Value, json};
use std::fs::{self, Permissions};
use std::os::unix::fs::PermissionsExt;
use std::path::Path;
use std::process::Command;

const DOMAIN: &str = "k8s.example.test";
/// An address for documentation, which the server regards as public.
const PUBLIC_IP: &str = "203.0.113.5";
/// The bit of `CAP_NET_BIND_SERVICE`.
const BIND_CAPABILITY: &str = "0000000000000400";

/// The findings of one run of `doctor -o json`.
struct Report(Vec<Value>);

impl Report {
    /// Checks that the exit code follows from the findings, and that each problem has a fix.
    fn parse(run: &CommandOutput) -> Result<Self> {
        let report: Value = serde_json::from_str(&run.output).with_context(|| run.errors.clone())?;
        let findings = Self(serde_json::from_value(report["findings"].clone())?);
        let passed = findings.checks("error").is_empty();
        let has_unknown = findings.0.iter().any(|finding| finding["unknown"] == true);
        let exit_code = match (passed, has_unknown) {
            (false, _) => 1,
            (true, true) => 3,
            (true, false) => 0,
        };
        ensure!(report["passed"] == passed && run.status.code() == Some(exit_code), "{run:?}");
        ensure!(findings.0.iter().all(|finding| (finding["severity"] == "ok") == finding["fix"].is_null()), "{report}");
        Ok(findings)
    }

    fn checks(&self, severity: &str) -> Vec<&str> {
        let findings = self.0.iter().filter(|finding| finding["severity"] == severity);
        findings.filter_map(|finding| finding["check"].as_str()).collect()
    }

    fn expect(&self, severity: &str, check: &str, text: &str) -> Result<()> {
        let is_expected = |finding: &Value| {
            finding["severity"] == severity && finding["check"] == check && finding.to_string().contains(text)
        };
        ensure!(self.0.iter().any(is_expected), "no {severity} of {check} with {text:?} in {:#}", json!(self.0));
        Ok(())
    }
}

/// Returns a self-signed certificate and its key, as PEM.
fn certificate(names: &[String], last_year: i32) -> Result<(String, String)> {
    let (key, mut parameters) = (rcgen::KeyPair::generate()?, rcgen::CertificateParams::new(names)?);
    parameters.not_after = rcgen::date_time_ymd(last_year, 1, 1);
    Ok((parameters.self_signed(&key)?.pem(), key.serialize_pem()))
}

#[test]
fn doctor_guides_an_unprivileged_installation_to_a_working_domain() -> Result<()> {
    if !is_root() {
        test_support::skip!("needs root, because it creates a network namespace");
    }
    with_hub_without_vms(|hub| {
        ensure!(Command::new("ip").args(["address", "add", PUBLIC_IP, "dev", "lo"]).status()?.success());
        let dns = hub.start_dns(&["example.test"])?;
        let host = ServiceHost::staged(Artifacts::from_environment()?)?;
        let (chain, key) = certificate(&["", "*.", "*.vms."].map(|prefix| format!("{prefix}{DOMAIN}")), 2100)?;
        let (chain, key, agent) =
            (host.write("chain.pem", &chain)?, host.write("key.pem", &key)?, host.write("agent", "")?);
        hub.trust(Path::new(&chain))?;
        fs::set_permissions(Path::new(&chain).with_file_name(""), Permissions::from_mode(0o755))?;

        // The file's relative paths must survive the copy to the installation.
        let config = host.write("own.toml", "gateway-tls-cert = 'chain.pem' # kept\ngateway-tls-key = 'key.pem'")?;
        let installed = host.json(&format!(
            "service install gateway --no-backups --user nobody --config-file {config} --domain {DOMAIN} --allow-account did:web:a.test \
             --no-acme --ingress-tls-cert {chain} --ingress-tls-key {key} --plc-url https://plc.example.test \
             --max-local-nodes 0 --agent {agent}"
        ))?;
        let setup = &installed["setup"];
        ensure!(setup["url"] == format!("https://{DOMAIN}") && setup["tcpPorts"] == json!(["80", "443"]), "{setup}");
        let written = fs::read_to_string(host.path("/etc/socialweb-computer/gateway.toml"))?;
        ensure!(written.contains(&format!("= \"{chain}\" # kept")) && written.contains("no-acme = true"), "{written}");
        let status = fs::read_to_string(format!("/proc/{}/status", host.process("gateway", "Server")?.id().pid))?;
        ensure!(status.contains(&format!("CapEff:\t{BIND_CAPABILITY}")), "the server cannot bind its ports: {status}");
        ensure!(status.contains("CapAmb:\t0000000000000000"), "the server's children get a capability: {status}");

        let doctor = || Report::parse(&host.run("doctor -o json")?);
        doctor()?.expect("error", "dns", &format!("`*.{DOMAIN} A` with {PUBLIC_IP}"))?;
        let records = setup["dnsRecords"].as_array().context("no DNS records")?;
        ensure!(records.len() == 2, "{setup}");
        for record in records {
            let field = |name: &str| record[name].as_str().context("the record is incomplete");
            dns.set(field("name")?, field("type")?, &[field("address")?])?;
        }
        let working = doctor()?;
        ensure!(working.checks("error").is_empty(), "{:#}", json!(working.0));
        for check in ["server", "dns", "ports", "certificate-files", "oauth", "link-relay", "ingress-relay"] {
            working.expect("ok", check, "")?;
        }
        working.expect("ok", "ports", ":80 ")?;
        working.expect("warning", "backups", "--backup-to")?;

        // The namespace has no route to this address.
        dns.set(&format!("api.{DOMAIN}"), "A", &[PUBLIC_IP, "203.0.113.6"])?;
        let stale = doctor()?;
        stale.expect("warning", "dns", "203.0.113.6")?;
        stale.expect("error", "ports", "cannot connect to 203.0.113.6:443")?;

        host.run("service stop gateway")?.ok()?;
        let stopped = doctor()?;
        ensure!(stopped.checks("error") == ["server"], "{:#}", json!(stopped.0));
        stopped.expect("error", "server", "service restart gateway")?;
        stopped.expect("ok", "certificate-files", "valid until 2100")
    })
}

#[test]
fn certificate_mistakes_are_logged_at_startup_and_only_the_operator_reads_the_findings() -> Result<()> {
    let artifacts = Artifacts::from_environment()?;
    let cli = Cli::new(artifacts.clone())?;
    let (chain, key) = certificate(&["other.localhost".to_owned()], 2100)?;
    fs::write(cli.home().join("other.pem"), chain + &key)?;
    let (chain, key) = certificate(&["*.apps.localhost".to_owned()], 2020)?;
    fs::write(cli.home().join("expired.pem"), chain + &key)?;
    let port = e2e::ingress::free_port()?;
    let server = cli.stream(&format!(
        "--state own serve --max-local-nodes 0 --plc-url http://127.0.0.1:{port} --gateway-listen 127.0.0.1:{port} \
         --public-url https://console.localhost:{port} --public-api-url https://console.localhost:{port} \
         --gateway-tls-cert other.pem --gateway-tls-key other.pem --ingress-listen 127.0.0.1:0 \
         --ingress-domain apps.localhost --ingress-tls-cert expired.pem --ingress-tls-key expired.pem"
    ))?;
    for warning in ["is not valid for console.localhost", "expired at 2020-01-01", "--public-url has the port"] {
        server.wait_for_output(warning, WAIT_TIMEOUT)?;
    }
    until("the server", WAIT_TIMEOUT, || Ok(cli.run("--state own admin status")?.status.success()))?;
    let report = Report::parse(&cli.run("--state own doctor -o json")?)?;
    report.expect("error", "certificate-files", "is not valid for console.localhost")?;
    report.expect("error", "oauth", "cannot fetch")?;
    report.expect("error", "ports", "does not present this server's certificate")?;
    ensure!(cli.run("--state own doctor")?.output.contains("fix: pass a certificate for console.localhost"));

    let operator = Kubectl::new(&artifacts.kubectl, cli.home(), cli.home().join("own/admin.kubeconfig"));
    let metrics = operator.output(&["get", "--raw", "/metrics"])?;
    ensure!(metrics.contains("certificate_expiry_timestamp_seconds{holder=\"file\"} 1577836800"), "{metrics}");
    cli.output("--state own cluster create tenant")?;
    let tenant = cli.kubectl("tenant.kubeconfig", "tenant --state own")?;
    tenant.run(&["get", "--raw", "/doctor"])?.expect_error("NotFound")?;
    let address = fs::read_to_string(cli.home().join("own/address"))?;
    let of_root = ["--server", address.trim(), "get", "--raw", "/clusters/root/doctor"];
    tenant.run(&of_root)?.expect_error("must be logged in")?;
    Ok(())
}
