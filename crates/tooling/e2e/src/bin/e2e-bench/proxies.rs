//! `cargo xtask bench proxies`: the CPU time that nginx, Caddy and the Ingress spend on a request.
//!
//! The three form a chain in that order, so each handles the same requests under the same load. The Ingress reaches an
//! nginx Pod with a fixed response. Only its next hop, the node's tunnel, is encrypted.

use crate::data::cpu::{self, Snapshot};
use crate::ingress::{HostNginx, deployment, measure_medians, request_rate};
use anyhow::{Context, Result};
use clap::Args;
use e2e::ingress::{LISTEN_FLAG, Site, free_port};
use e2e::{Artifacts, DebianImage, Kubectl, Registry, TestEnv};
use std::path::Path;
use std::process::{Command, Stdio};
use test_support::ProcessGuard;

const CLUSTER: &str = "bench";

#[derive(Args)]
pub(super) struct Options {
    /// Number of measured rounds. One additional round runs first, to fill the caches
    #[arg(long, default_value_t = 5, value_parser = clap::value_parser!(u32).range(1..))]
    runs: u32,
    /// Requests per round. The kernel reports CPU time in steps of 10 ms, so few requests give no result
    #[arg(long, default_value_t = 30_000, value_parser = clap::value_parser!(u32).range(5000..))]
    requests: u32,
    /// Number of concurrent keep-alive connections
    #[arg(long, default_value_t = 32, value_parser = clap::value_parser!(u32).range(1..=256))]
    connections: u32,
}

pub(super) fn run(options: &Options) -> Result<()> {
    let (artifacts, registry) = (Artifacts::from_environment()?, Registry::start()?);
    let manifest = deployment(&DebianImage::NGINX.push(&registry, &DebianImage::cache_dir()?)?).to_string();
    let env = TestEnv::new(artifacts, &[&registry.serve_flag(), LISTEN_FLAG])?;
    let kubectl = env.cluster(CLUSTER, &[])?;
    registry.create_secret(&kubectl, "registry")?;
    kubectl.apply(&manifest)?;
    kubectl.run_ok(&["create", "service", "clusterip", "web", "--tcp=80"])?;
    kubectl.run_ok(&["create", "ingress", "web", "--rule=/*=web:80"])?;
    kubectl.wait(&["deployment/web"], "--for=condition=Available")?;
    let ingress = Site::of_cluster(&env.root_kubectl().get(&format!("cluster/{CLUSTER}"))?)?;
    ingress.wait_for("/", 200, "hello")?;
    let nodes = kubectl.list(&["nodes"])?;
    let node = nodes.first().and_then(|node| node["metadata"]["name"].as_str()).context("the cluster has no node")?;

    let (caddy, caddy_site) = start_caddy(env.directory(), &ingress)?;
    let nginx = HostNginx::start(env.directory(), &caddy_site)?;
    let server_pid = env.pid()?;
    let round = || -> Result<[f64; 5]> {
        let agent_before = agent_milliseconds(&kubectl, node)?;
        let before = Snapshot::take()?;
        let (_, time) = cpu::measure(|| request_rate(&nginx.site, options.requests, options.connections))?;
        let after = Snapshot::take()?;
        let milliseconds = [
            after.milliseconds_since(&before, &[nginx.pid()])?,
            after.milliseconds_since(&before, &[caddy.pid()])?,
            after.milliseconds_since(&before, &[server_pid])?,
            time.total - time.outside_vms,
            agent_milliseconds(&kubectl, node)? - agent_before,
        ];
        Ok(milliseconds.map(|total| total * 1000.0 / f64::from(options.requests)))
    };
    let names = ["nginx", "Caddy", "server", "node's VM", "of that, the agent"];
    let [nginx_time, caddy_time, server_time, vm_time, agent_time] =
        measure_medians(options.runs, "CPU µs per request", names, round)?;
    println!("server / nginx: {:.2} (target: at most 1.5)", server_time / nginx_time);
    println!("server / Caddy: {:.2}", server_time / caddy_time);
    println!("agent / node's VM: {:.2}\n", agent_time / vm_time);
    drop((nginx, caddy));
    env.run(&["cluster", "delete", CLUSTER])?;
    env.teardown()
}

/// The CPU time of the node agent, as its guest's kernel has counted it.
fn agent_milliseconds(kubectl: &Kubectl, node: &str) -> Result<f64> {
    let metrics = kubectl.output(&["get", "--raw", &format!("/api/v1/nodes/{node}/proxy/metrics")])?;
    let sample = metrics.lines().find_map(|line| line.strip_prefix("process_cpu_seconds_total")?.rsplit(' ').next());
    let seconds: f64 = sample.context("the node's metrics lack the agent's CPU time")?.parse()?;
    Ok(seconds * 1000.0)
}

/// Starts Caddy as a reverse proxy with keep-alive connections to `upstream`. It is killed on drop.
fn start_caddy(directory: &Path, upstream: &Site) -> Result<(ProcessGuard, Site)> {
    let (port, upstream_port, host) = (free_port()?, upstream.port, &upstream.host);
    let config = format!(
        "{{
            admin off
            auto_https off
        }}
        http://:{port} {{
            bind 127.0.0.1
            reverse_proxy 127.0.0.1:{upstream_port} {{
                header_up Host {host}
                transport http {{
                    keepalive_idle_conns_per_host 256
                }}
            }}
        }}
        "
    );
    let file = directory.join("Caddyfile");
    std::fs::write(&file, config)?;
    let mut command = Command::new("/usr/bin/caddy");
    command.args(["run", "--config"]).arg(file).env_clear().env("HOME", directory).stdout(Stdio::null());
    let process = ProcessGuard::spawn(&mut command);
    let site = Site { host: host.clone(), port };
    site.wait_for("/", 200, "hello")?;
    Ok((process, site))
}
