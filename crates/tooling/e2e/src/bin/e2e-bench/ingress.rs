//! `cargo xtask bench ingress`: the time to the first byte from a sleeping cluster, and the request rate of an Ingress.
//!
//! The workload is one nginx Pod with a fixed response. For comparison, a second nginx runs on the host as a reverse
//! proxy. The host has no route to Pods, so that proxy reaches the Pod through a LoadBalancer port. The rate of the
//! port alone is measured too, as an upper bound for any HTTP proxy on this path.

use anyhow::{Context, Result, ensure};
use clap::Args;
use e2e::ingress::{LISTEN_FLAG, Site, free_port, single_port_flag, wait_until_asleep};
use e2e::{Artifacts, DebianImage, Kubectl, Registry, TestEnv, WAIT_TIMEOUT};
use serde_json::{Value, json};
use std::path::Path;
use std::process::{Child, Command};
use std::time::Instant;

const CLUSTER: &str = "bench";

#[derive(Args)]
pub(super) struct Options {
    /// Number of measured rounds. One additional round runs first, to fill the caches
    #[arg(long, default_value_t = 5, value_parser = clap::value_parser!(u32).range(1..))]
    pub(super) runs: u32,
    /// Requests per round and proxy
    #[arg(long, default_value_t = 10_000)]
    requests: u32,
    /// Number of concurrent keep-alive connections
    #[arg(long, default_value_t = 32)]
    connections: u32,
    /// Measure only the sleep modes, with a PostgreSQL application
    #[arg(long)]
    only_sleep_modes: bool,
    /// Skip the suspension of a 4Gi node
    #[arg(long)]
    pub(super) no_large_node: bool,
    /// Measure only `deploy`
    #[arg(long, conflicts_with = "only_sleep_modes")]
    only_deploy: bool,
}

pub(super) fn run(options: &Options) -> Result<()> {
    if options.only_deploy {
        return crate::deploy::run(options.runs);
    }
    if !options.only_sleep_modes {
        measure_nginx(options)?;
        crate::deploy::run(options.runs)?;
    }
    crate::suspension::run(options)
}

fn measure_nginx(options: &Options) -> Result<()> {
    let artifacts = Artifacts::from_environment()?;
    let registry = Registry::start()?;
    let manifest = deployment(&DebianImage::NGINX.push(&registry, &DebianImage::cache_dir()?)?).to_string();
    let env = TestEnv::new(artifacts, &[&registry.serve_flag(), LISTEN_FLAG, &single_port_flag()?])?;
    let kubectl = env.cluster(CLUSTER, &["--hold=1"])?;
    registry.create_secret(&kubectl, "registry")?;
    kubectl.run_ok(&["create", "service", "loadbalancer", "web", "--tcp=80"])?;
    kubectl.run_ok(&["create", "ingress", "web", "--rule=/*=web:80"])?;
    let ingress = Site::of_cluster(&env.root_kubectl().get(&format!("cluster/{CLUSTER}"))?)?;

    let [apply, wake] = measure_medians(options.runs, "seconds", ["apply to Ready", "first byte from sleep"], || {
        Ok([apply_to_ready(&env, &kubectl, &manifest)?, first_byte_from_sleep(&env, &ingress)?])
    })?;
    println!("first byte from sleep / apply to Ready: {:.2} (target: at most 1.3)\n", wake / apply);

    let load_balancer = Site::of_service(&kubectl, "web")?;
    let nginx = HostNginx::start(env.directory(), &load_balancer)?;
    let names = ["Ingress", "nginx", "LoadBalancer alone"];
    let [ingress_rate, nginx_rate, tcp_rate] = measure_medians(options.runs, "requests per second", names, || {
        let rate = |site| request_rate(site, options.requests, options.connections);
        Ok([rate(&ingress)?, rate(&nginx.site)?, rate(&load_balancer)?])
    })?;
    println!("Ingress / nginx: {:.2} (target: at least 0.5)", ingress_rate / nginx_rate);
    println!("Ingress / LoadBalancer alone: {:.2}\n", ingress_rate / tcp_rate);
    env.run(&["cluster", "delete", CLUSTER])?;
    env.teardown()
}

/// Runs a warm-up round and `runs` measured rounds, prints a table, and returns the median of each case.
pub(super) fn measure_medians<const CASES: usize>(
    runs: u32,
    unit: &str,
    names: [&str; CASES],
    round: impl Fn() -> Result<[f64; CASES]>,
) -> Result<[f64; CASES]> {
    round()?;
    let mut rounds = (0..runs).map(|_| round()).collect::<Result<Vec<_>>>()?;
    println!("{unit:<22} {:>9} {:>9} {:>9}", "minimum", "median", "maximum");
    Ok(std::array::from_fn(|case| {
        rounds.sort_by(|a, b| a[case].total_cmp(&b[case]));
        let [minimum, median, maximum] = [0, rounds.len() / 2, rounds.len() - 1].map(|index| rounds[index][case]);
        println!("{:<22} {minimum:>9.2} {median:>9.2} {maximum:>9.2}", names[case]);
        median
    }))
}

/// Measures from the creation of the Deployment at zero nodes until a watch shows its Pod as ready.
pub(super) fn apply_to_ready(env: &TestEnv, kubectl: &Kubectl, manifest: &str) -> Result<f64> {
    kubectl.run_ok(&["delete", "deployment/web", "--ignore-not-found"])?;
    e2e::until("zero nodes", WAIT_TIMEOUT, || Ok(kubectl.names(&["nodes,pods"])?.is_empty()))?;
    env.wait_for_no_machines()?;
    let watch = kubectl.stream(&["get", "pods", "--watch"])?;
    kubectl.apply(manifest)?;
    let applied_at = Instant::now();
    watch.wait_for_output("1/1", WAIT_TIMEOUT)?;
    Ok(applied_at.elapsed().as_secs_f64())
}

/// Lets the cluster fall asleep, and measures one request. The response fits in one packet.
fn first_byte_from_sleep(env: &TestEnv, ingress: &Site) -> Result<f64> {
    env.run(&["cluster", "update", CLUSTER, "--sleep-after=1s"])?;
    wait_until_asleep(env, CLUSTER)?;
    env.run(&["cluster", "update", CLUSTER, "--sleep-after=1h"])?;
    let sent_at = Instant::now();
    ingress.expect("/", 200, "hello")?;
    Ok(sent_at.elapsed().as_secs_f64())
}

/// Runs ApacheBench, and requires that every request succeeds.
pub(super) fn request_rate(site: &Site, requests: u32, connections: u32) -> Result<f64> {
    let output = Command::new("ab")
        .args(["-k", "-n", &requests.to_string(), "-c", &connections.to_string()])
        .args(["-H", &format!("Host: {}", site.host), &format!("http://127.0.0.1:{}/", site.port)])
        .output()
        .context("cannot run ab")?;
    let report = String::from_utf8_lossy(&output.stdout);
    let field = |label: &str| report.lines().find_map(|line| line.strip_prefix(label)?.split_whitespace().next());
    ensure!(field("Failed requests:") == Some("0") && field("Non-2xx").is_none(), "requests failed: {output:?}");
    Ok(field("Requests per second:").context("ab printed no rate")?.parse()?)
}

pub(super) fn deployment(image: &str) -> Value {
    let config = nginx_config("server { listen 80; return 200 hello; }");
    let container = json!({
        "name": "nginx", "image": image,
        "command": ["sh", "-c", format!("echo '{config}' > /tmp/nginx.conf; exec /usr/sbin/nginx -p /tmp -c nginx.conf")],
        "readinessProbe": {"tcpSocket": {"port": 80}, "periodSeconds": 1, "timeoutSeconds": 20},
    });
    let pod = json!({"metadata": {"labels": {"app": "web"}},
        "spec": {"imagePullSecrets": [{"name": "registry"}], "containers": [container]}});
    json!({"apiVersion": "apps/v1", "kind": "Deployment", "metadata": {"name": "web"},
        "spec": {"selector": {"matchLabels": {"app": "web"}}, "template": pod}})
}

/// The configuration of a single nginx process that writes only below its prefix directory.
pub(super) fn nginx_config(servers: &str) -> String {
    let temp_paths =
        ["client_body", "proxy", "fastcgi", "uwsgi", "scgi"].map(|name| format!("{name}_temp_path {name};"));
    format!(
        "daemon off; master_process off; pid nginx.pid; error_log stderr; events {{ worker_connections 1024; }} \
         http {{ access_log off; keepalive_requests 1000000; {} {servers} }}",
        temp_paths.concat()
    )
}

/// An nginx reverse proxy on the host, with keep-alive connections to its upstream. It is killed on drop.
pub(super) struct HostNginx {
    process: Child,
    pub site: Site,
}

impl HostNginx {
    pub(super) fn start(directory: &Path, upstream: &Site) -> Result<Self> {
        let site = Site { host: upstream.host.clone(), port: free_port()? };
        let servers = format!(
            r#"upstream pod {{ server 127.0.0.1:{}; keepalive 256; keepalive_requests 1000000; }}
            server {{
                listen 127.0.0.1:{};
                location / {{ proxy_pass http://pod; proxy_http_version 1.1; proxy_set_header Connection ""; }}
            }}"#,
            upstream.port, site.port
        );
        std::fs::write(directory.join("nginx.conf"), nginx_config(&servers))?;
        let process = Command::new("/usr/sbin/nginx").args(["-c", "nginx.conf", "-p"]).arg(directory).spawn()?;
        let nginx = Self { process, site };
        nginx.site.wait_for("/", 200, "hello")?;
        Ok(nginx)
    }

    pub(super) fn pid(&self) -> u32 {
        self.process.id()
    }
}

impl Drop for HostNginx {
    fn drop(&mut self) {
        // The process may have exited already.
        let _ = self.process.kill();
        let _ = self.process.wait();
    }
}
