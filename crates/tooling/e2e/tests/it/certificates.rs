//! Automatic certificates of `serve --domain`, from Pebble: renewals, an outage of the CA, and unknown server names.

use crate::remote_cli::Fixture;
use anyhow::{Context, Result, ensure};
use e2e::hosts::{Hub, with_hub_without_vms};
use e2e::{Artifacts, Cli, IMAGE, Mode, Named, Pebble, PebbleOptions, TestEnv, Unbound, WAIT_TIMEOUT, until};
use serde_json::json;
use std::process::Command;
use std::thread;
use std::time::Duration;

const DOMAIN: &str = "gateway.test";
/// The console and the two relays.
const OPERATOR_NAMES: usize = 3;

struct PublicServer {
    env: TestEnv,
    pebble: Pebble,
    _dns: Named,
}

impl PublicServer {
    fn start(hub: &Hub, validity: Duration) -> Result<Self> {
        Self::with_mode(Mode::Vms, hub, validity)
    }

    fn with_mode(mode: Mode, hub: &Hub, validity: Duration) -> Result<Self> {
        let dns = hub.start_dns(&["test"])?;
        dns.set(DOMAIN, "A", &["127.0.0.1"])?;
        dns.set(&format!("*.{DOMAIN}"), "A", &["127.0.0.1"])?;
        let pebble = Pebble::start(&dns, &PebbleOptions { validity, ..Default::default() })?;
        let (directory, ca_file) = (pebble.directory_url(), pebble.ca_file().display().to_string());
        let flags = [
            ["--domain", DOMAIN],
            ["--acme-directory", &directory],
            ["--acme-ca-file", &ca_file],
            ["--acme-email", "admin@example.com"],
            ["--plc-url", "https://plc.test"],
            ["--allow-unconfined-vms", "--no-prepare"],
        ];
        Ok(Self { env: TestEnv::with_mode(mode, flags.as_flattened())?, pebble, _dns: dns })
    }

    /// Creates a cluster, and returns its subdomain.
    fn add_cluster(&self, name: &str) -> Result<String> {
        self.env.run(&["cluster", "create", name])?;
        let cluster = self.env.root_kubectl().get(&format!("cluster/{name}"))?;
        let url: http::Uri = cluster["status"]["ingressUrl"].as_str().context("no ingress URL")?.parse()?;
        Ok(url.host().context("no host")?.to_owned())
    }

    /// Sends five requests, each after a full handshake with a trusted certificate. Requires `status` for each, and
    /// returns the serial number of the last certificate.
    fn request(pebble: &Pebble, host: &str, status: u16) -> Result<String> {
        let output = Command::new("curl")
            .args(["--silent", "--show-error", "--fail-early", "--max-time", "60", "--no-sessionid", "--http1.1"])
            .args(["--header", "Connection: close", "--output", "/dev/null"])
            .args(["--write-out", "status %{http_code}\n%{certs}", "--cacert"])
            .arg(pebble.roots_file())
            .arg(format!("https://{host}/?[1-5]"))
            .output()?;
        ensure!(output.status.success(), "{host}: {}", String::from_utf8_lossy(&output.stderr));
        let text = String::from_utf8(output.stdout)?;
        ensure!(text.matches(&format!("status {status}\n")).count() == 5, "{host}: {text}");
        let last_response = text.rsplit("status ").next().unwrap_or_default();
        let serial = last_response.lines().find(|line| line.starts_with("Serial Number:"));
        Ok(serial.context("curl printed no certificate")?.to_owned())
    }

    /// Returns the report of `doctor`, whose other checks fail because the host does not trust Pebble.
    fn doctor(&self) -> String {
        self.env.run(&["doctor", "--output", "json"]).unwrap_or_else(|error| error.to_string())
    }

    fn metrics(&self) -> Result<String> {
        self.env.root_kubectl().output(&["get", "--raw", "/metrics"])
    }
}

mod long {
    use super::*;

    #[test]
    fn twenty_short_names_need_one_order_and_a_missing_certificate_is_reported() -> Result<()> {
        with_hub_without_vms(|hub| {
            let dns = hub.start_dns(&["test"])?;
            dns.set(DOMAIN, "A", &["127.0.0.1"])?;
            dns.set(&format!("*.{DOMAIN}"), "A", &["127.0.0.1"])?;
            dns.set(&format!("_acme-challenge.{DOMAIN}"), "NS", &[&format!("{DOMAIN}.")])?;
            let resolver = Unbound::start(&dns, "test")?;
            let pebble = Pebble::with_resolver(resolver.address(), &PebbleOptions::default())?;
            let flags = [
                format!("--ingress-domain={DOMAIN}"),
                format!("--acme-directory={}", pebble.directory_url()),
                format!("--acme-ca-file={}", pebble.ca_file().display()),
            ];
            let listeners =
                ["--ingress-listen=127.0.0.1:443", "--ingress-listen=127.0.0.1:80", "--acme-dns-listen=127.0.0.1"];
            let flags =
                [&flags.each_ref().map(String::as_str)[..], &listeners, &["--account-max-certificates=0"]].concat();
            let fixture = Fixture::with_mode(Mode::InProcess, &flags)?;
            let roots = pebble.roots_file().display().to_string();
            let deploy = |flags: &str| {
                let line = format!(
                    "deploy {IMAGE} --cluster previews --url-access public --port 80 --cpu 10m --memory 16Mi {flags} -- httpd -f"
                );
                fixture.cli.run_with_env(&line, &[("SSL_CERT_FILE", &roots)])
            };
            for number in 1..=20 {
                let url = deploy(&format!("--name pr-{number} --short-name pr-{number}"))?.ok()?;
                assert_eq!(url, format!("https://pr-{number}.{DOMAIN}\n"));
            }
            PublicServer::request(&pebble, &format!("pr-1.{DOMAIN}"), 404)?;
            assert_eq!(pebble.order_count()?, 1);

            // The server does not trust pebble's root.
            let input = json!({"cluster": "previews", "name": "pr-1", "checkUrl": true});
            let rollout = fixture.gateway.call(&fixture.gateway.sign_in("first.test")?, "getRollout", &input)?;
            assert_eq!(rollout["urlCheck"]["answers"], true, "{rollout}");
            ensure!(rollout["urlCheck"]["message"].to_string().contains("the certificate's issuer"), "{rollout}");

            // The wildcard does not cover a name below the cluster's subdomain.
            let cause = "the account has used its share of 0 new certificates";
            let failed = deploy("--name deep")?;
            assert_eq!(failed.status.code(), Some(1));
            failed.expect_error(cause)?;
            let env = &fixture.gateway.env;
            let doctor = env.run(&["doctor"]).unwrap_or_else(|error| error.to_string());
            ensure!(doctor.contains("set-limits --certificates"), "{doctor}");
            let input = json!({"handle": "first.test", "page": "/#/apps/previews/deep", "cause": cause});
            crate::console::run_on("missing-certificate", &fixture.gateway, input)?;

            env.run(&["admin", "account", "set-limits", "first.test", "--certificates", "1"])?;
            deploy("--name raised")?.ok()?;
            deploy("--name second")?.expect_error("its share of 1 new")?;
            fixture.cli.output("cluster delete previews")?;
            fixture.gateway.env.teardown()
        })
    }

    #[test]
    fn unknown_names_cause_no_order_and_certificates_outlast_the_ca() -> Result<()> {
        with_hub_without_vms(|hub| {
            let mut server = PublicServer::start(hub, PebbleOptions::default().validity)?;
            let pebble = &server.pebble;
            until("the operator's certificates", WAIT_TIMEOUT, || Ok(pebble.issued_count()? == OPERATOR_NAMES))?;
            let subdomain = server.add_cluster("shop")?;
            let serials = |pebble: &Pebble| {
                anyhow::Ok([
                    PublicServer::request(pebble, DOMAIN, 200)?,
                    PublicServer::request(pebble, &subdomain, 404)?,
                ])
            };
            let issued = serials(pebble)?;

            let parents = [DOMAIN, &subdomain, &format!("vms.{DOMAIN}"), "other.test"].map(str::to_owned);
            let output = Command::new("curl")
                .args(["--silent", "--insecure", "--head", "--max-time", "60", "--resolve", "*:443:127.0.0.1"])
                .args(["--write-out", "%{stderr}%{exitcode}\n"])
                .args(parents.map(|parent| format!("https://unknown[1-250].{parent}/")))
                .output()?;
            // 35 is the exit code of a failed handshake.
            let results = String::from_utf8(output.stderr)?;
            ensure!(results.lines().filter(|code| matches!(*code, "0" | "35")).count() == 1000, "{results}");
            assert_eq!(pebble.order_count()?, OPERATOR_NAMES + 1);

            server.pebble.stop();
            assert_eq!(serials(&server.pebble)?, issued);
            server.env.crash();
            server.env.start()?;
            assert_eq!(serials(&server.pebble)?, issued);

            let late = server.add_cluster("late")?;
            ensure!(PublicServer::request(&server.pebble, &late, 404).is_err());
            let report = server.doctor();
            for expected in [
                format!("the certificate of {DOMAIN} is valid until"),
                format!("such as {late}. The last order failed: the request to the certificate authority failed"),
                "Connection refused".to_owned(),
                format!("check that the CA at {} is up", server.pebble.directory_url()),
            ] {
                ensure!(report.contains(&expected), "doctor does not report {expected:?}: {report}");
            }
            let metrics = server.metrics()?;
            let expiry = r#"socialweb_certificate_expiry_timestamp_seconds{holder="operator"} "#;
            ensure!(metrics.contains(expiry) && !metrics.contains(&format!("{expiry}0\n")), "{metrics}");
            server.env.teardown()
        })
    }

    #[test]
    fn deploy_succeeds_only_with_a_trusted_certificate() -> Result<()> {
        with_hub_without_vms(|hub| {
            let mut server = PublicServer::with_mode(Mode::ChildProcess, hub, PebbleOptions::default().validity)?;
            let cli = Cli::new(Artifacts::from_environment()?)?;
            let state = server.env.directory().join("state").display().to_string();
            let roots = server.pebble.roots_file().display().to_string();
            let deploy = |name: &str, variables: &[(&str, &str)]| {
                let line = format!("deploy {IMAGE} --state {state} --cluster shop --name {name} --port 80 -- httpd -f");
                cli.run_with_env(&line, variables)
            };
            ensure!(deploy("first", &[("SSL_CERT_FILE", &roots)])?.ok()?.starts_with("https://first.shop-"));
            deploy("first", &[])?.expect_error("UnknownIssuer")?;
            server.pebble.stop();
            deploy("second", &[("SSL_CERT_FILE", &roots)])?
                .expect_error("cannot obtain a certificate for second.shop-")?;
            server.env.run(&["cluster", "delete", "shop"])?;
            server.env.teardown()
        })
    }

    #[test]
    fn a_renewal_under_load_fails_no_request() -> Result<()> {
        with_hub_without_vms(|hub| {
            let server = PublicServer::with_mode(Mode::ChildProcess, hub, Duration::from_secs(24))?;
            let subdomain = server.add_cluster("shop")?;
            // The cluster has no Ingress, so the proxy itself responds.
            let sites = [(DOMAIN, 200), (subdomain.as_str(), 404)];
            let pebble = &server.pebble;
            let request_until_renewed = |(host, status)| {
                let first = PublicServer::request(pebble, host, status)?;
                let deadline = std::time::Instant::now() + WAIT_TIMEOUT;
                while PublicServer::request(pebble, host, status)? == first {
                    ensure!(std::time::Instant::now() < deadline, "the certificate of {host} was not renewed");
                }
                anyhow::Ok(())
            };
            thread::scope(|scope| {
                let clients =
                    [sites; 2].concat().into_iter().map(|site| scope.spawn(move || request_until_renewed(site)));
                let clients: Vec<_> = clients.collect();
                clients.into_iter().try_for_each(|client| client.join().expect("the client does not panic"))
            })?;
            ensure!(server.metrics()?.contains(r#"socialweb_certificate_orders_total{result="failed"} 0"#));
            server.env.teardown()
        })
    }
}
