//! The Pods of the benchmark, and the measurements that run in them.

use super::report::{CPU_PER_MIB, CPU_PER_MIB_OUTSIDE_VMS, RATE, REQUEST_RATE, Results};
use super::{Setup, cpu, servers};
use crate::ingress::{nginx_config, request_rate};
use anyhow::{Context, Result, ensure};
use e2e::gateway::string;
use e2e::ingress::Site;
use e2e::{Kubectl, WAIT_TIMEOUT, until};
use serde_json::{Value, json};

const MIB: f64 = 1024.0 * 1024.0;
const REQUESTS: u32 = 2000;
const CONNECTIONS: u32 = 32;

/// Names and options of fio jobs. Each ends with an fsync, which its time includes.
pub(super) const SEQUENTIAL_WRITES: [(&str, &str); 2] = [
    ("buffered writes of 1 MiB", "--bs=1M --size=256M"),
    ("direct writes of 16 KiB", "--bs=16k --size=256M --direct=1"),
];
/// The first is how PostgreSQL writes its log. The second also needs a commit of the file system's journal.
const COMMITS: [(&str, &str); 2] = [
    ("overwrite and fdatasync", "--bs=8k --size=1M --overwrite=1 --fdatasync=1"),
    ("append and fsync", "--bs=8k --size=256M --fsync=1"),
];

/// The Pods `client`, which has a volume, and `server`, each on a node of its own.
pub(super) struct Workload<'a> {
    pub kubectl: Kubectl,
    setup: &'a Setup<'a>,
}

impl<'a> Workload<'a> {
    pub(super) fn start(kubectl: Kubectl, setup: &'a Setup) -> Result<Self> {
        setup.registry.create_secret(&kubectl, "registry")?;
        let config = nginx_config("server { listen 80; return 200 hello; }");
        let script =
            format!("iperf3 --server >/dev/null & echo '{config}' >/tmp/nginx.conf; nginx -p /tmp -c nginx.conf");
        let mut server = pod("server", setup.image, &script);
        server["spec"]["containers"][0]["readinessProbe"] = json!({"tcpSocket": {"port": 80}, "timeoutSeconds": 60});
        let mut client = pod("client", setup.image, "busybox sleep 1d");
        client["spec"]["volumes"] = json!([{"name": "data", "persistentVolumeClaim": {"claimName": "data"}}]);
        client["spec"]["containers"][0]["volumeMounts"] = json!([{"name": "data", "mountPath": "/data"}]);
        let claim = json!({"apiVersion": "v1", "kind": "PersistentVolumeClaim", "metadata": {"name": "data"},
            "spec": {"accessModes": ["ReadWriteOnce"], "resources": {"requests": {"storage": "1Gi"}}}});
        [claim, server, client].iter().try_for_each(|object| kubectl.apply(&object.to_string()))?;
        kubectl.run_ok(&["expose", "pod", "server", "--port=80"])?;
        kubectl.run_ok(&["create", "ingress", "server", "--rule=/*=server:80"])?;
        let workload = Self { kubectl, setup };
        workload.wait_for_nodes(2)?;
        Ok(workload)
    }

    pub(super) fn add_idle_nodes(&self, count: u32) -> Result<()> {
        for index in 0..count {
            self.kubectl.apply(&pod(&format!("idle{index}"), self.setup.image, "busybox sleep 1d").to_string())?;
        }
        self.wait_for_nodes(2 + count)
    }

    fn wait_for_nodes(&self, count: u32) -> Result<()> {
        let are_ready = || Ok(self.kubectl.wait(&["pod", "--all"], "--for=condition=Ready").is_ok());
        until("ready Pods", 3 * WAIT_TIMEOUT, are_ready)?;
        ensure!(self.kubectl.names(&["nodes"])?.len() == count as usize, "each Pod must have a node of its own");
        Ok(())
    }

    pub(super) fn measure_pod_to_pod(&self, results: &mut Results, case: &str) -> Result<()> {
        let server_ip = string(&self.kubectl.get("pod/server")?["status"]["podIP"])?;
        let command = format!("iperf3 --json --client {server_ip} --time {}", self.setup.options.seconds);
        measure_transfer(results, case, || {
            let report: Value = serde_json::from_str(&self.run_in_client(&command)?)?;
            let received = &report["end"]["sum_received"];
            Ok((
                number(&received["bytes"]).with_context(|| report["error"].to_string())?,
                number(&received["seconds"])?,
            ))
        })
    }

    pub(super) fn measure_download(&self, results: &mut Results, case: &str) -> Result<()> {
        let download = format!("busybox wget -q -O /dev/null http://10.0.2.2:{}/", self.setup.download_port);
        let script = format!("busybox time -f %e {download} 2>&1");
        measure_transfer(results, case, || {
            Ok((servers::DOWNLOAD_BYTES as f64, self.run_in_client(&script)?.trim().parse()?))
        })
    }

    pub(super) fn measure_writes(&self, results: &mut Results, place: &str) -> Result<()> {
        SEQUENTIAL_WRITES.into_iter().try_for_each(|(name, job)| {
            measure_transfer(results, &format!("{place}, {name}"), || {
                let writes = self.run_fio(job)?;
                Ok((number(&writes["io_bytes"])?, number(&writes["runtime"])? / 1000.0))
            })
        })
    }

    /// Returns the name and the milliseconds of each kind of commit.
    pub(super) fn measure_commits(&self, results: &mut Results, place: &str) -> Result<Vec<(&'static str, f64)>> {
        let measure = |(name, job)| {
            let [milliseconds] = results.measure(&format!("{place}, {name}"), ["ms/commit"], || {
                let writes = self.run_fio(job)?;
                Ok([number(&writes["runtime"])? / number(&writes["total_ios"])?])
            })?;
            Ok((name, milliseconds))
        };
        COMMITS.into_iter().map(measure).collect()
    }

    /// Runs a job on a new file, and returns the statistics of its writes.
    fn run_fio(&self, job: &str) -> Result<Value> {
        let common = "--name=job --filename=/data/file --rw=write --fallocate=none --end_fsync=1 --time_based";
        let fio = format!("fio --output-format=json {common} --runtime={} {job}", self.setup.options.seconds);
        let output = self.run_in_client(&format!("busybox rm -f /data/file && busybox sync && {fio}"))?;
        let mut report: Value = serde_json::from_str(&output).context(output)?;
        Ok(report["jobs"][0]["write"].take())
    }

    fn run_in_client(&self, script: &str) -> Result<String> {
        self.kubectl.output(&["exec", "client", "--", "busybox", "sh", "-c", script])
    }
}

pub(super) fn measure_requests(results: &mut Results, case: &str, site: &Site) -> Result<()> {
    site.wait_for("/", 200, "hello")?;
    let round = || {
        let (rate, time) = cpu::measure(|| request_rate(site, REQUESTS, CONNECTIONS))?;
        Ok([rate, time.outside_vms / f64::from(REQUESTS)])
    };
    results.measure(case, [REQUEST_RATE, "CPU ms outside VMs"], round).map(drop)
}

/// `transfer` returns its bytes and its seconds.
fn measure_transfer(results: &mut Results, case: &str, transfer: impl Fn() -> Result<(f64, f64)>) -> Result<()> {
    let round = || {
        let ((bytes, seconds), time) = cpu::measure(&transfer)?;
        let mib = bytes / MIB;
        Ok([mib / seconds, time.total / mib, time.outside_vms / mib])
    };
    results.measure(case, [RATE, CPU_PER_MIB, CPU_PER_MIB_OUTSIDE_VMS], round).map(drop)
}

/// A Pod that needs more than half of a node.
fn pod(name: &str, image: &str, script: &str) -> Value {
    let container = json!({"name": name, "image": image, "command": ["busybox", "sh", "-c", script],
        "resources": {"requests": {"cpu": "600m"}}});
    json!({"apiVersion": "v1", "kind": "Pod", "metadata": {"name": name, "labels": {"app": name}},
        "spec": {"imagePullSecrets": [{"name": "registry"}], "terminationGracePeriodSeconds": 1, "containers": [container]}})
}

fn number(value: &Value) -> Result<f64> {
    value.as_f64().context("the report of iperf3 or fio lacks a result")
}
