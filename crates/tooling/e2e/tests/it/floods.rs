//! A Pod floods a node with one CPU, while the node stays Ready and a neighbouring site answers every request.

mod long {
    use crate::ingress::SITE_MANIFEST;
    use crate::renting::start_market;
    use anyhow::{Context, Result, bail, ensure};
    use e2e::ingress::{LISTEN_FLAG, Site};
    use e2e::{Artifacts, IMAGE, Kubectl, TestEnv, WAIT_TIMEOUT, until};
    use serde_json::{Value, json};
    use std::sync::atomic::{AtomicBool, Ordering};
    use std::thread;
    use std::time::{Duration, Instant};

    const CLUSTER: &str = "shop";
    const ONE_SMALL_NODE: &[&str] = &["--cpus=1", "--memory=512Mi", "--max-nodes=1"];
    const REQUEST_INTERVAL: Duration = Duration::from_secs(1);
    const MAX_RESPONSE_TIME: Duration = Duration::from_secs(10);
    const CHECK_INTERVAL: Duration = Duration::from_secs(5);
    const NUMBERED_LINES: usize = 300_000;

    /// The numbered lines are written while the container is slowed.
    const LOG_FLOOD: &str = "exec 2>/dev/null; timeout 60 yes; echo; seq $NUMBERED_LINES";

    /// Besides the lookups over UDP, it sends queries over TCP without waiting for their responses.
    const DNS_FLOOD: &str = r#"
        server=$(awk '/^nameserver/ {print $2; exit}' /etc/resolv.conf)
        for _ in $(seq 1000); do
          printf '\000\060\000\001\001\000\000\001\000\000\000\000\000\000'
          printf '\004site\007default\003svc\007cluster\005local\000\000\001\000\001'
        done > /tmp/queries
        for _ in 1 2 3 4; do
          while :; do nslookup site.default.svc.cluster.local; done >/dev/null 2>&1 &
          while :; do
            while cat /tmp/queries; do :; done | nc $server 53 | { head -c 1 >> /tmp/responses; cat; }
          done >/dev/null 2>&1 &
        done
        sleep 60
        test -s /tmp/responses"#;

    /// The inner shell exits when it cannot fork, and the loop starts another.
    const PROCESS_FLOOD: &str = "
        sleep 60 & timer=$!
        while :; do (while :; do sleep 600 & done); done 2>/dev/null &
        wait $timer";

    const DIRTY_PAGE_FLOOD: &str = "
        for file in /data/file /tmp/file; do
          while :; do dd if=/dev/zero of=$file bs=1M count=200; done 2>/dev/null &
        done
        sleep 60
        test -e /data/file";

    /// The connections go to the agent's kubelet port. Some stay open, and the others leave a conntrack entry.
    const CONNECTION_FLOOD: &str = "
        for _ in $(seq 50); do sleep 60 | nc $NODE_IP 10250 >/dev/null 2>&1 & done
        for _ in $(seq 8); do
          while :; do nc $NODE_IP 10250 </dev/null && : > /tmp/connected; done >/dev/null 2>&1 &
        done
        sleep 60
        test -e /tmp/connected";

    /// A shell cannot fill a table of the usual size within a minute.
    const SHRINK_CONNTRACK: &str = "echo 4096 > /proc/sys/net/netfilter/nf_conntrack_max";

    /// Uses the tunnel, DNS and the node's disk.
    const NEIGHBOUR_CHECK: &str =
        "nslookup -type=a site.default.svc.cluster.local && dd if=/dev/zero of=/tmp/file bs=4k count=1 conv=fsync";

    const CLAIM: &str = "
apiVersion: v1
kind: PersistentVolumeClaim
metadata: {name: data}
spec: {accessModes: [ReadWriteOnce], resources: {requests: {storage: 256Mi}}}";

    fn pod(name: &str, script: &str) -> Value {
        let env = json!([
            {"name": "NODE_IP", "valueFrom": {"fieldRef": {"fieldPath": "status.hostIP"}}},
            {"name": "NUMBERED_LINES", "value": NUMBERED_LINES.to_string()},
        ]);
        json!({"apiVersion": "v1", "kind": "Pod", "metadata": {"name": name}, "spec": {
            "restartPolicy": "Never",
            "containers": [{"name": "main", "image": IMAGE, "command": ["sh", "-c", script], "env": env}],
        }})
    }

    fn has_succeeded(kubectl: &Kubectl, name: &str) -> Result<bool> {
        let status = &kubectl.get(&format!("pod/{name}"))?["status"];
        ensure!(status["phase"] != "Failed", "the Pod {name} has failed: {status}");
        Ok(status["phase"] == "Succeeded")
    }

    /// Returns the name of the only node, and since when it has been Ready.
    fn ready_node(kubectl: &Kubectl) -> Result<(Value, Value)> {
        let nodes = kubectl.list(&["nodes"])?;
        let [node] = nodes.as_slice() else { bail!("the cluster has {} nodes", nodes.len()) };
        ensure!(node["status"]["capacity"]["cpu"] == "1", "the node has another size: {node}");
        let mut conditions = node["status"]["conditions"].as_array().into_iter().flatten();
        let ready = conditions.find(|condition| condition["type"] == "Ready").context("no Ready condition")?;
        ensure!(ready["status"] == "True", "the node is not Ready: {ready}");
        Ok((node["metadata"]["name"].clone(), ready["lastTransitionTime"].clone()))
    }

    fn request_until(site: &Site, is_done: &AtomicBool) -> Result<()> {
        while !is_done.load(Ordering::Relaxed) {
            let start = Instant::now();
            site.expect("/", 200, "version 1")?;
            ensure!(start.elapsed() < MAX_RESPONSE_TIME, "the site answered after {:?}", start.elapsed());
            thread::sleep(REQUEST_INTERVAL);
        }
        Ok(())
    }

    /// Unlike `until`, it retries no failed command.
    fn check_node_during(kubectl: &Kubectl, name: &str, pod: &Value) -> Result<()> {
        let node = ready_node(kubectl)?;
        kubectl.apply(&pod.to_string())?;
        let start = Instant::now();
        while !has_succeeded(kubectl, name)? {
            ensure!(start.elapsed() < 2 * WAIT_TIMEOUT, "the flood has not ended");
            kubectl.run_ok(&["exec", "deployment/site", "--", "sh", "-c", NEIGHBOUR_CHECK])?;
            thread::sleep(CHECK_INTERVAL);
        }
        ensure!(ready_node(kubectl)? == node, "the node was replaced, or was not always Ready");
        Ok(())
    }

    fn flood(kubectl: &Kubectl, site: &Site, pod: &Value) -> Result<()> {
        let name = pod["metadata"]["name"].as_str().context("no name")?;
        let is_done = AtomicBool::new(false);
        let result = thread::scope(|scope| {
            let requests = scope.spawn(|| request_until(site, &is_done));
            let checks = check_node_during(kubectl, name, pod);
            is_done.store(true, Ordering::Relaxed);
            requests.join().unwrap().and(checks)
        });
        result.with_context(|| format!("during the flood of {name}"))
    }

    fn flood_logs(kubectl: &Kubectl, site: &Site) -> Result<()> {
        let mut writer = pod("logs", LOG_FLOOD);
        writer["spec"]["containers"][0]["resources"] = json!({"limits": {"cpu": "200m"}});
        flood(kubectl, site, &writer)?;
        let log = kubectl.output(&["logs", "logs", &format!("--tail={NUMBERED_LINES}")])?;
        let intact_lines = log.lines().zip(1_usize..).take_while(|(line, number)| *line == number.to_string()).count();
        ensure!(intact_lines == NUMBERED_LINES, "the log lacks line {}", intact_lines + 1);
        Ok(())
    }

    fn flood_dirty_pages(kubectl: &Kubectl, site: &Site) -> Result<()> {
        kubectl.apply(CLAIM)?;
        let mut writer = pod("dirty-pages", DIRTY_PAGE_FLOOD);
        writer["spec"]["volumes"] = json!([{"name": "data", "persistentVolumeClaim": {"claimName": "data"}}]);
        writer["spec"]["containers"][0]["volumeMounts"] = json!([{"name": "data", "mountPath": "/data"}]);
        flood(kubectl, site, &writer)
    }

    fn flood_connections(kubectl: &Kubectl, site: &Site) -> Result<()> {
        let mut shrinker = pod("shrink", SHRINK_CONNTRACK);
        shrinker["spec"]["hostNetwork"] = json!(true);
        shrinker["spec"]["containers"][0]["securityContext"] = json!({"privileged": true});
        kubectl.apply(&shrinker.to_string())?;
        until("a small conntrack table", WAIT_TIMEOUT, || has_succeeded(kubectl, "shrink"))?;
        flood(kubectl, site, &pod("connections", CONNECTION_FLOOD))
    }

    fn start_site(kubectl: &Kubectl, get_cluster: impl Fn() -> Result<Value>) -> Result<Site> {
        kubectl.apply(SITE_MANIFEST)?;
        kubectl.wait(&["deployment/site"], "--for=condition=Available")?;
        let site = Site::of_cluster(&get_cluster()?)?;
        site.wait_for("/", 200, "version 1")?;
        Ok(site)
    }

    #[test]
    fn no_flood_starves_a_local_node() -> Result<()> {
        let env = TestEnv::new(Artifacts::from_environment()?, &[LISTEN_FLAG])?;
        let kubectl = env.cluster(CLUSTER, ONE_SMALL_NODE)?;
        let site = start_site(&kubectl, || env.root_kubectl().get(&format!("cluster/{CLUSTER}")))?;
        flood_logs(&kubectl, &site)?;
        flood(&kubectl, &site, &pod("dns", DNS_FLOOD))?;
        flood(&kubectl, &site, &pod("processes", PROCESS_FLOOD))?;
        flood_dirty_pages(&kubectl, &site)?;
        flood_connections(&kubectl, &site)?;
        env.run(&["cluster", "delete", CLUSTER])?;
        env.teardown()
    }

    /// The agent of a rented node also carries the writes to its volumes, over the link that its heartbeats use.
    #[test]
    fn neither_logs_nor_dirty_pages_starve_a_rented_node() -> Result<()> {
        let market = start_market(1, &[LISTEN_FLAG])?;
        let kubectl = market.cluster(CLUSTER, ONE_SMALL_NODE)?;
        let site = start_site(&kubectl, || market.cli.json(&format!("cluster get {CLUSTER}")))?;
        flood_logs(&kubectl, &site)?;
        flood_dirty_pages(&kubectl, &site)?;
        market.cli.output(&format!("cluster delete {CLUSTER}"))?;
        market.teardown()
    }
}
