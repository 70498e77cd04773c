//! Tests of rented nodes that take minutes: the end of a contract, and an outage of the link relay.

use super::*;

/// The node must join and start its Pods in the first half of this time, and be replaced in the second.
const LIFETIME: &str = "--max-lifetime=8m";

/// Two replicas, which keep serving for a moment after they have left the Service.
const MANIFEST: &str = r#"
apiVersion: apps/v1
kind: Deployment
metadata: {name: web}
spec:
  replicas: 2
  selector: {matchLabels: {app: web}}
  template:
    metadata: {labels: {app: web}}
    spec:
      terminationGracePeriodSeconds: 6
      containers:
        - name: web
          image: localhost/busybox:1
          command: [httpd, -f, -p, "8080", -h, /etc]
          readinessProbe: {httpGet: {path: /hosts, port: 8080}, periodSeconds: 1, timeoutSeconds: 10}
          lifecycle: {preStop: {exec: {command: [sleep, "5"]}}}
---
apiVersion: v1
kind: Service
metadata: {name: web}
spec:
  selector: {app: web}
  ports: [{port: 80, targetPort: 8080}]
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata: {name: web}
spec:
  minAvailable: 1
  selector: {matchLabels: {app: web}}
"#;

#[test]
fn replacing_an_expiring_node_at_the_account_limit_fails_no_request() -> Result<()> {
    let market = Market::with_options(MarketOptions {
        gateway: Launch::with_flags(&["--account-max-nodes=1"]),
        bidders: vec![Launch::with_flags(&[LIFETIME])],
        ..MarketOptions::new(1)
    })?;
    let kubectl = market.cluster(CLUSTER, &["--max-nodes=1"])?;
    kubectl.apply(MANIFEST)?;
    kubectl.wait(&["deployment/web"], "--for=jsonpath={.status.readyReplicas}=2")?;
    let old_nodes = kubectl.names(&["nodes"])?;

    let (started, mut requests) = (std::time::Instant::now(), 0);
    while kubectl.names(&["nodes"])?.contains(&old_nodes[0]) {
        anyhow::ensure!(started.elapsed().as_secs() < 600, "the node was not replaced");
        let page = kubectl.output(&["get", "--raw", "/api/v1/namespaces/default/services/web:80/proxy/hosts"]);
        assert!(page.with_context(|| format!("request {requests} failed"))?.contains("web-"));
        requests += 1;
        std::thread::sleep(std::time::Duration::from_millis(200));
    }
    eprintln!("{requests} requests succeeded");
    assert_eq!(kubectl.names(&["nodes"])?.len(), 1);
    wait_for_event(&kubectl, "NodeExpiring", "expires soon")?;
    assert!(!kubectl.output(&["get", "events"])?.contains("NodeExpired"), "the drain did not finish in time");
    wait_for_rental(&market, |rental| rental["outcome"] == "Complete")?;
    market.cli.output(&format!("cluster delete {CLUSTER}"))?;
    teardown(market)
}

#[test]
fn a_node_outlasts_an_outage_of_the_link_relay() -> Result<()> {
    // With this grace period, a silent node is given up after 45 seconds.
    let market = start_market(1, &["--market-grace-period=10s"])?;
    let kubectl = market.cluster(CLUSTER, &[])?;
    create_pod(&kubectl)?;
    wait_for_pod(&kubectl)?;
    let machine_ids = || anyhow::Ok(market.machines()?.iter().map(e2e::Machine::id).collect::<Vec<_>>());
    let before = machine_ids()?;

    market.relay.crash();
    std::thread::sleep(std::time::Duration::from_secs(75));
    let ready = kubectl.output(&["get", "nodes", "--no-headers"])?;
    assert!(ready.contains("NotReady"), "the node must depend on the relay: {ready}");
    market.relay.restart()?;
    until("the node's new connection", WAIT_TIMEOUT, || {
        Ok(kubectl.run(&["exec", "sleeper", "--", "true"])?.status.success())
    })?;
    assert_eq!((before.len(), machine_ids()?), (1, before));
    let description = market.cli.output(&format!("cluster get {CLUSTER}"))?;
    assert!(!description.contains("BidderLost"), "{description}");
    market.cli.output(&format!("cluster delete {CLUSTER}"))?;
    teardown(market)
}

#[test]
fn a_deletion_shortly_before_the_expiry_is_refused_and_continues_afterwards() -> Result<()> {
    // The bidder has no room for a replacement.
    let bidders = vec![Launch::with_flags(&["--max-lifetime=3m", "--cpus=1"])];
    let market = Market::with_options(MarketOptions { bidders, ..MarketOptions::new(1) })?;
    let kubectl = market.cluster(CLUSTER, &[])?;
    // This Pod ignores SIGTERM, so it keeps the node in use after the scaler has deleted it.
    let overrides = r#"--overrides={"spec":{"terminationGracePeriodSeconds":600}}"#;
    kubectl.run_ok(&["run", "sleeper", "--image", IMAGE, overrides, "--command", "--", "sleep", "3600"])?;
    wait_for_pod(&kubectl)?;

    // A node has 20 seconds to flush its volumes.
    let expiry = wait_for_expiry(&market)?;
    let deletion_time = expiry - jiff::SignedDuration::from_secs(18);
    std::thread::sleep(jiff::Timestamp::now().duration_until(deletion_time).try_into()?);
    market.cli.run(&format!("cluster delete {CLUSTER}"))?.expect_error(&format!("the nodes expire at {expiry}"))?;
    until("the removal of the cluster", WAIT_TIMEOUT, || Ok(!market.cli.output("cluster list")?.contains(CLUSTER)))?;
    assert!(jiff::Timestamp::now() >= expiry);
    teardown(market)
}
