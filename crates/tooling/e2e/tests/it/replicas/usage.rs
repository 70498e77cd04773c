//! The usage of an account outlasts a failover and the deletion of a cluster.

use super::fleet::{Fleet, REQUEST_TIMEOUT, clients_of};
use anyhow::{Context, Result, ensure};
use api::{NodeClaim, NodeClaimPhase};
use controller_runtime::{Client, ListOptions};
use e2e::gateway::{block_on, string};
use e2e::stores::Etcd;
use e2e::{IMAGE, Kubectl, Mode, WAIT_TIMEOUT, until};
use parking_lot::Mutex;
use replicas::Shard;
use serde_json::{Value, json};
use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::sync::Arc;
use std::time::{Duration, Instant};

const WORKSPACES: &str = "/apis/tenancy.kcp.io/v1alpha1/workspaces";
const CLUSTERS: &str = "/clusters/root:org/apis/socialweb.computer/v1alpha1/clusters";
const NODES_PER_CLUSTER: usize = 3;
/// With this much time, the rounding of the export to seconds is at most 0.5 %.
const MIN_NODE_SECONDS: f64 = 200.0;
const TOLERANCE: f64 = 0.01;
const POLL_INTERVAL: Duration = Duration::from_millis(50);
const OUTPUT_BYTES: f64 = 1e6;

/// A node as the test has seen it. Each change lies between the start of one poll and the end of the next.
struct Run {
    joined: Range<Instant>,
    released: Option<Range<Instant>>,
}

/// The test's own record of the nodes, by name.
#[derive(Clone, Default)]
struct Runs(Arc<Mutex<BTreeMap<String, Run>>>);

impl Runs {
    async fn observe(self, workspace: Client) {
        let mut last_poll = Instant::now();
        loop {
            tokio::time::sleep(POLL_INTERVAL).await;
            let started = Instant::now();
            let options = ListOptions::default();
            let listed = tokio::time::timeout(REQUEST_TIMEOUT, workspace.list::<NodeClaim>("", &options)).await;
            let Ok(Ok(mut claims)) = listed else { continue };
            claims.retain(|claim| claim.status.phase == NodeClaimPhase::Joined);
            self.update(claims.into_iter().map(|claim| claim.spec.node_name).collect(), last_poll..Instant::now());
            last_poll = started;
        }
    }

    fn update(&self, joined: BTreeSet<String>, period: Range<Instant>) {
        let mut runs = self.0.lock();
        for (node, run) in runs.iter_mut() {
            if !joined.contains(node) {
                run.released.get_or_insert(period.clone());
            }
        }
        for node in joined {
            runs.entry(node).or_insert(Run { joined: period.clone(), released: None });
        }
    }

    fn running(&self) -> usize {
        self.0.lock().values().filter(|run| run.released.is_none()).count()
    }

    /// Returns the node-seconds at some time in `now`, and the most by which they can be wrong.
    fn count(&self, now: &Range<Instant>) -> (f64, f64) {
        let mut minimum = 0.0;
        let mut maximum = 0.0;
        for run in self.0.lock().values() {
            let end = run.released.as_ref().unwrap_or(now);
            minimum += (end.start - run.joined.end).as_secs_f64();
            maximum += (end.end - run.joined.start).as_secs_f64();
        }
        (f64::midpoint(minimum, maximum), (maximum - minimum) / 2.0)
    }
}

fn current_month() -> String {
    jiff::Timestamp::now().strftime("%Y-%m").to_string()
}

/// The rows of `admin usage --csv`, each by the names of the columns.
struct Export(Vec<BTreeMap<String, String>>);

impl Export {
    /// The test can run across the end of `first_month`.
    fn read(fleet: &Fleet, replica: usize, first_month: &str) -> Result<Self> {
        let mut rows = Vec::new();
        for month in BTreeSet::from([first_month.to_owned(), current_month()]) {
            let csv = fleet.replicas[replica].env.run(&["admin", "usage", "--month", &month, "--csv"])?;
            let mut lines = csv.lines().map(|line| line.split(',').map(|cell| cell.trim_matches('"').to_owned()));
            let header = lines.next().context("the export has no header")?;
            rows.extend(lines.map(|cells| header.clone().zip(cells).collect()));
        }
        Ok(Self(rows))
    }

    fn sum(&self, cluster: &str, column: &str) -> f64 {
        let rows = self.0.iter().filter(|row| row["cluster"] == cluster);
        rows.filter_map(|row| row[column].parse::<f64>().ok()).sum()
    }

    fn outbound_bytes(&self, cluster: &str) -> f64 {
        self.sum(cluster, "outbound_gib") * f64::from(1 << 30)
    }
}

fn send(fleet: &Fleet, replica: usize, verb: &str, path: &str, body: &Value) -> Result<Value> {
    let server = format!("--server=https://{}", fleet.replicas[replica].address);
    let mut arguments = vec![server.as_str(), verb, "--raw", path];
    if verb == "create" {
        arguments.push("-f-");
    }
    let response = fleet.replicas[replica].env.root_kubectl().run_with(&arguments, body.to_string())?.ok()?;
    Ok(serde_json::from_str(&response)?)
}

fn wait_for_items(fleet: &Fleet, replica: usize, path: &str, count: usize) -> Result<()> {
    until(&format!("{count} items in {path}"), WAIT_TIMEOUT, || {
        let list = send(fleet, replica, "get", path, &Value::Null);
        Ok(list.is_ok_and(|list| list["items"].as_array().map(Vec::len) == Some(count)))
    })
}

fn start_cluster(fleet: &Fleet, replica: usize, name: &str) -> Result<Kubectl> {
    let nodes = json!({"podsPerNode": 1, "max": NODES_PER_CLUSTER});
    send(fleet, replica, "create", CLUSTERS, &json!({"metadata": {"name": name}, "spec": {"nodes": nodes}}))?;
    let path = format!("{CLUSTERS}/{name}");
    let is_ready = || Ok(send(fleet, replica, "get", &path, &Value::Null)?["status"]["phase"] == "Ready");
    until("the cluster", WAIT_TIMEOUT, is_ready)?;
    let issued = send(fleet, replica, "create", &format!("{path}/kubeconfig"), &json!({}))?;
    let env = &fleet.replicas[replica].env;
    let kubeconfig = env.directory().join(format!("{name}.kubeconfig"));
    std::fs::write(&kubeconfig, string(&issued["status"]["kubeconfig"])?)?;
    let kubectl = env.root_kubectl().with_kubeconfig(kubeconfig);
    let replicas = format!("--replicas={NODES_PER_CLUSTER}");
    kubectl.run_ok(&["create", "deployment", "web", &replicas, "--image", IMAGE, "--", "sleep", "3600"])?;
    Ok(kubectl)
}

mod long {
    use super::*;

    #[test]
    fn node_hours_are_exported_within_one_percent_after_a_failover_and_a_deletion() -> Result<()> {
        let etcd = Etcd::start(1)?;
        let store_url = |proxies: &[_]| etcd.url_for(proxies, "replicas");
        let fleet = Fleet::start(Mode::InProcess, 2, &etcd.addresses(), store_url, &["--usage-interval=1s"])?;
        fleet.wait_until_balanced()?;
        let first_month = current_month();
        let export = |replica: usize| Export::read(&fleet, replica, &first_month);

        let workspace = send(&fleet, 0, "create", WORKSPACES, &json!({"metadata": {"name": "org"}}))?;
        let shard = Shard::of(&string(&workspace["spec"]["cluster"])?);
        let owner =
            (0..2).find(|index| fleet.replicas[*index].shards().contains(shard)).context("there is no owner")?;
        let other = fleet.other(owner);
        wait_for_items(&fleet, other, CLUSTERS, 0)?;
        let root = clients_of(&fleet.replicas[other].env.root_kubectl(), &[fleet.replicas[other].address])?.remove(0);
        let runs = Runs::default();
        let observing = runs.clone().observe(root.cluster("root:org"));
        let observer = block_on(async { runtime::spawn(observing).abort_handle() });
        let shop = start_cluster(&fleet, owner, "shop")?;
        start_cluster(&fleet, owner, "blog")?;
        until("the nodes", WAIT_TIMEOUT, || Ok(runs.running() == 2 * NODES_PER_CLUSTER))?;

        // This output passes through both replicas.
        shop.wait(&["deployment/web"], "--for=condition=Available")?;
        let through_other = format!("--server=https://{}", fleet.replicas[other].address);
        let script = format!("truncate -s {OUTPUT_BYTES} /output; cat /output");
        shop.run_ok(&[&through_other, "exec", "deployment/web", "--", "sh", "-ec", &script])?;
        until("the traffic", WAIT_TIMEOUT, || Ok(export(other)?.outbound_bytes("shop") > 0.99 * OUTPUT_BYTES))?;

        fleet.replicas[owner].env.crash();
        until("the failover", WAIT_TIMEOUT, || Ok(fleet.replicas[other].shards().contains(shard)))?;
        fleet.replicas[owner].env.start()?;
        fleet.wait_until_balanced()?;
        let count_now = || runs.count(&(Instant::now()..Instant::now())).0;
        until("enough node time", WAIT_TIMEOUT, || Ok(count_now() >= MIN_NODE_SECONDS))?;
        let delete_shop = || Ok(send(&fleet, other, "delete", &format!("{CLUSTERS}/shop"), &Value::Null).is_ok());
        until("the deletion", WAIT_TIMEOUT, delete_shop)?;
        wait_for_items(&fleet, other, CLUSTERS, 1)?;
        until("the release of the nodes", WAIT_TIMEOUT, || Ok(runs.running() == NODES_PER_CLUSTER))?;

        // On a busy machine the test's own count can be too coarse to decide. The remaining nodes then make it more
        // exact.
        until("a difference within the tolerance", 3 * WAIT_TIMEOUT, || {
            let started = Instant::now();
            let export = export(other)?;
            let (counted, uncertainty) = runs.count(&(started..Instant::now()));
            let exported = 3600.0 * (export.sum("shop", "node_hours") + export.sum("blog", "node_hours"));
            let percent = 100.0 * (exported - counted) / counted;
            let result =
                format!("exported {exported:.2} s, counted {counted:.2} +- {uncertainty:.2} s: {percent:+.3} %");
            println!("{result}");
            let difference = (exported - counted).abs();
            ensure!(difference - uncertainty <= TOLERANCE * counted, "{result}");
            Ok(difference <= TOLERANCE * counted)
        })?;
        observer.abort();

        send(&fleet, other, "delete", &format!("{WORKSPACES}/org"), &Value::Null)?;
        wait_for_items(&fleet, other, WORKSPACES, 0)?;
        let last = export(other)?;
        let outbound_bytes = last.outbound_bytes("shop");
        ensure!((0.99..1.5).contains(&(outbound_bytes / OUTPUT_BYTES)), "the traffic is {outbound_bytes} bytes");
        ensure!(
            3600.0 * last.sum("shop", "node_hours") > 0.3 * MIN_NODE_SECONDS,
            "the deleted account has lost its time"
        );
        ensure!(export(owner)?.sum("blog", "node_hours") == last.sum("blog", "node_hours"), "the replicas disagree");
        fleet.replicas[owner].env.wait_for_no_machines()?;
        fleet.teardown()
    }
}
