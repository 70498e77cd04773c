//! Runs the files of `examples/caddy` with Debian's Caddy, which gets its certificates from Pebble.

use anyhow::{Context, Result, ensure};
use e2e::hosts::{CA_BUNDLE, HUB_IP, with_hub_without_vms};
use e2e::service::ServiceHost;
use e2e::{Artifacts, Pebble, PebbleOptions, Streaming, WAIT_TIMEOUT, until};
use std::process::Command;

const CADDYFILE: &str = include_str!("../../../../../examples/caddy/Caddyfile");
const GATEWAY_CONFIG: &str = include_str!("../../../../../examples/caddy/gateway.toml");

/// Returns the body, the status and the target of a redirect, or curl's error.
fn get(url: &str) -> Result<String> {
    let mut curl = Command::new("curl");
    curl.args(["--silent", "--show-error", "--write-out", " %{http_code} %{redirect_url}", url]);
    Ok(Streaming::start(&mut curl)?.wait(WAIT_TIMEOUT)?.1)
}

mod long {
    use super::*;

    #[test]
    fn caddy_serves_the_console_and_orders_certificates_only_for_the_clusters_names() -> Result<()> {
        with_hub_without_vms(|hub| {
            let dns = hub.start_dns(&["example.com"])?;
            for name in ["k8s.example.com", "*.k8s.example.com"] {
                dns.set(name, "A", &[&HUB_IP.to_string()])?;
            }
            let pebble = Pebble::start(&dns, &PebbleOptions::default())?;
            hub.trust(&pebble.roots_file())?;

            let host = ServiceHost::staged(Artifacts::from_environment()?)?;
            let config = host.write("gateway.toml", GATEWAY_CONFIG)?;
            host.run(&format!("service install gateway --no-backups --config-file {config} --no-prepare"))?.ok()?;
            let options = format!("\n{{\nadmin off\nskip_install_trust\ncert_issuer acme {}\n", pebble.directory_url());
            let caddyfile = host.write("Caddyfile", &CADDYFILE.replacen("\n{\n", &options, 1))?;
            let home = tempfile::tempdir()?;
            let mut command = Command::new("/usr/bin/caddy");
            command.args(["run", "--config", &caddyfile]).env_clear().env("HOME", home.path());
            let caddy = Streaming::start(command.env("SSL_CERT_FILE", CA_BUNDLE))?;
            caddy.wait_for_output("certificate obtained successfully", WAIT_TIMEOUT)?;

            let metadata_url = "https://k8s.example.com/oauth-client-metadata.json";
            until("the console", WAIT_TIMEOUT, || Ok(get(metadata_url)?.contains(&format!("\"{metadata_url}\""))))?;

            host.operate("cluster create web")?;
            host.kubectl("web")?.run_ok(&["create", "ingress", "site", "--rule=/*=missing:80"])?;
            let cluster = host.root_kubectl("gateway").get("cluster/web")?;
            let url = cluster["status"]["ingressUrl"].as_str().context("the cluster has no URL")?;
            let name = url.strip_prefix("https://").with_context(|| format!("{url} is not an HTTPS URL"))?;
            // Only this cluster's Ingress can name the missing Service.
            until("the Ingress", WAIT_TIMEOUT, || Ok(get(url)?.contains("default/missing")))?;
            let redirect = get(&format!("http://{name}/cart"))?;
            ensure!(redirect.ends_with(&format!(" 308 {url}/cart")), "{redirect}");

            let refusal = get("https://invented.k8s.example.com")?;
            ensure!(refusal.contains("curl: (35)"), "the handshake did not fail: {refusal}");
            ensure!(pebble.order_count()? == 2, "expected orders for the console and the cluster: {}", pebble.log()?);
            Ok(())
        })
    }
}
