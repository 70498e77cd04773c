//! The webhook of an account's owner receives crashes, limits and a lost sign-in.

use super::*;
use crate::remote_cli::Fixture;
use anyhow::ensure;
use atproto::oauth::schedule::Lifetimes;
use axum::extract::Path;
use axum::{Json, Router, routing};
use e2e::market::Market;
use e2e::{IMAGE, until};
use http::StatusCode;
use parking_lot::Mutex;
use serde_json::json;
use std::sync::Arc;
use std::time::Duration;

const TOKEN: &str = "secret-token";

/// Records the notifications for `/<name>/<TOKEN>`. `refusing` responds with 500, and `slow` only to a test.
struct Receiver {
    origin: String,
    received: Arc<Mutex<Vec<(String, Value)>>>,
    server: tokio::task::AbortHandle,
}

impl Receiver {
    #[expect(clippy::disallowed_methods, reason = "a peer of the code under test")]
    fn start() -> Result<Self> {
        let received = Arc::<Mutex<Vec<_>>>::default();
        let log = received.clone();
        let receive = move |Path(name): Path<String>, Json(notification): Json<Value>| async move {
            log.lock().push((name.clone(), notification.clone()));
            match name.as_str() {
                "refusing" => StatusCode::INTERNAL_SERVER_ERROR,
                "slow" if notification["event"] != "test" => std::future::pending().await,
                _ => StatusCode::NO_CONTENT,
            }
        };
        let router = Router::new().route(&format!("/{{name}}/{TOKEN}"), routing::post(receive));
        block_on(async {
            let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await?;
            let origin = format!("http://{}", listener.local_addr()?);
            let server = runtime::spawn(axum::serve(listener, router).into_future()).abort_handle();
            Ok(Self { origin, received, server })
        })
    }

    fn url(&self, name: &str) -> String {
        format!("{}/{name}/{TOKEN}", self.origin)
    }

    fn events(&self, name: &str, event: &str) -> Vec<Value> {
        let received = self.received.lock();
        let matching = received.iter().filter(|(to, notification)| to == name && notification["event"] == event);
        matching.map(|(_, notification)| notification.clone()).collect()
    }

    fn wait_for(&self, name: &str, event: &str, count: usize) -> Result<Value> {
        until(&format!("{event} at {name}"), WAIT_TIMEOUT, || Ok(self.events(name, event).len() >= count))?;
        Ok(self.events(name, event).remove(count - 1))
    }
}

impl Drop for Receiver {
    fn drop(&mut self) {
        self.server.abort();
    }
}

#[test]
fn the_webhook_of_a_member_gets_nothing_during_their_suspension() -> Result<()> {
    let receiver = Receiver::start()?;
    let fixture = Fixture::with_mode(Mode::InProcess, &["--usage-interval=1s"])?;
    let Fixture { cli, gateway, .. } = &fixture;
    let admin = |arguments: &[&str]| gateway.env.run(&[&["admin", "account"], arguments].concat());
    let member = crate::pipelines::removal::member_session(&fixture, "second.test")?;
    cli.output("member add second.test --role admin")?;
    gateway.call(&member, "putWebhook", &json!({"url": receiver.url("member")}))?;

    admin(&["suspend", "second.test"])?;
    admin(&["set-limits", HANDLE, "--traffic=0"])?;
    until("the withheld notification", WAIT_TIMEOUT, || {
        Ok(cli.json("webhook get")?["lastError"].as_str().is_some_and(|error| error.contains("is suspended")))
    })?;
    assert_eq!(receiver.events("member", "limitReached").len(), 0);

    admin(&["resume", "second.test"])?;
    admin(&["set-limits", HANDLE, "--node-hours=0"])?;
    receiver.wait_for("member", "limitReached", 1)?;
    fixture.gateway.env.teardown()
}

#[test]
fn an_owner_hears_of_a_crash_once_and_of_limits_beside_a_slow_webhook() -> Result<()> {
    let receiver = Receiver::start()?;
    let fixture = Fixture::with_mode(Mode::InProcess, &["--usage-interval=1s"])?;
    let Fixture { cli, gateway, .. } = &fixture;
    let set_limit = |handle: &str, flag: &str| gateway.env.run(&["admin", "account", "set-limits", handle, flag]);
    let refusal = cli.run(&format!("webhook set {}", receiver.url("refusing")))?.expect_error("responded with 500")?;
    assert_eq!(cli.json("webhook get")?, json!({}));
    let accepted = cli.run_with_input("webhook set -", receiver.url("first").as_bytes())?.ok()?;
    assert_eq!(cli.json("webhook get")?, json!({"origin": receiver.origin}));
    ensure!(!refusal.contains(TOKEN) && !accepted.contains(TOKEN), "{refusal} {accepted}");
    assert_eq!(receiver.wait_for("first", "test", 1)?["did"], fixture.user(HANDLE)?.did.as_str());

    // The other account's notification stays undelivered for the rest of the test.
    let other = fixture.user("second.test")?.tokens();
    gateway.call(&other, "putWebhook", &json!({"url": receiver.url("slow")}))?;
    set_limit("second.test", "--traffic=0")?;
    receiver.wait_for("slow", "limitReached", 1)?;

    cli.output("cluster create shop")?;
    let kubectl = cli.kubectl("shop.kubeconfig", "shop")?;
    kubectl.run_ok(&["create", "deployment", "web", "--replicas=2", "--image", IMAGE, "--", "sh", "-c", "exit 3"])?;
    let crash = receiver.wait_for("first", "crash", 1)?;
    ensure!(crash["cluster"] == "shop" && crash["namespace"] == "default" && crash["exitCode"] == 3, "{crash}");
    until("further crashes of both Pods", WAIT_TIMEOUT, || {
        let has_crashed_again = |pod: &Value| pod["status"]["containerStatuses"][0]["restartCount"].as_u64() >= Some(2);
        Ok(kubectl.list(&["pods"])?.iter().all(has_crashed_again))
    })?;

    let download = |size: &str| {
        kubectl.run_ok(&["exec", "shell", "--", "sh", "-ec", &format!("truncate -s {size} /output; cat /output")])
    };
    kubectl.run_ok(&["run", "shell", "--image", IMAGE, "--", "sleep", "3600"])?;
    kubectl.wait(&["pod/shell"], "--for=condition=Ready")?;
    set_limit(HANDLE, "--traffic=2Mi")?;
    download("1800K")?;
    assert_eq!(receiver.wait_for("first", "limitWarning", 1)?["limit"], 2 << 20);
    download("300K")?;
    assert_eq!(receiver.wait_for("first", "limitReached", 1)?["resource"], "trafficBytes");
    let counts = ["crash", "limitWarning", "limitReached"].map(|event| receiver.events("first", event).len());
    assert_eq!((counts, receiver.events("slow", "crash").len()), ([1, 1, 1], 0));

    until("the failure of the slow webhook", WAIT_TIMEOUT, || {
        let webhook = gateway.call(&other, "getWebhook", &json!({}))?;
        Ok(webhook["lastError"].as_str().is_some_and(|error| error.ends_with("timed out") && !error.contains(TOKEN)))
    })?;
    receiver.wait_for("slow", "limitReached", 2)?;
    let put = || gateway.outcome(&other, "putWebhook", &json!({"url": receiver.url("refusing")}));
    let outcomes = (0..10).map(|_| put()).collect::<Result<Vec<_>>>()?;
    assert_eq!(outcomes[8..], ["400 InvalidRequest", "403 Forbidden"]);
    assert_eq!([cli.json("webhook delete")?, cli.json("webhook get")?], [json!({"deleted": true}), json!({})]);
    cli.output("cluster delete shop")?;
    fixture.gateway.env.teardown()
}

#[test]
fn an_owner_hears_of_a_volume_that_is_full_at_the_limit_of_the_account() -> Result<()> {
    let receiver = Receiver::start()?;
    let fixture = Fixture::with_mode(Mode::InProcess, &["--account-max-volume-size=96Mi"])?;
    let cli = &fixture.cli;
    cli.output(&format!("webhook set {}", receiver.url("first")))?;
    cli.output("cluster create shop")?;
    let kubectl = cli.kubectl("shop.kubeconfig", "shop")?;
    crate::volume_growth::start_writer(&kubectl, "64Mi")?;
    crate::volumes::shell(&kubectl, "writer", "truncate -s 95M /data/file")?;
    let full = receiver.wait_for("first", "volumeFull", 1)?;
    ensure!(full["cluster"] == "shop" && full["claim"] == "data" && full["limit"] == 96 << 20, "{full}");
    ensure!(full["text"].to_string().contains("the account is at its volume limit"), "{full}");
    cli.output("cluster delete shop")?;
    fixture.gateway.env.teardown()
}

#[test]
fn an_owner_hears_of_a_deleted_cluster_that_is_purged_for_lack_of_space() -> Result<()> {
    if !crate::confinement::is_root() {
        test_support::skip!("needs root, because it mounts a small file system");
    }
    // Declared first, so that the server stops before the disk is unmounted.
    let disk;
    let receiver = Receiver::start()?;
    let fixture = Fixture::with_mode(Mode::InProcess, &[])?;
    let cli = &fixture.cli;
    let clusters = fixture.gateway.env.directory().join("state/clusters");
    std::fs::create_dir_all(&clusters)?;
    disk = crate::volumes::SmallDisk::mount_at(clusters.clone(), 400)?;
    cli.output(&format!("webhook set {}", receiver.url("first")))?;
    cli.output("cluster create shop")?;
    let kubectl = cli.kubectl("shop.kubeconfig", "shop")?;
    kubectl.apply(&crate::volumes::claim("data", "64Mi").to_string())?;
    kubectl.until("pvc/data", |claim| claim["status"]["phase"] == "Bound")?;
    let logical_cluster = e2e::gateway::string(&cli.json("cluster get shop")?["status"]["logicalCluster"])?;
    let volume = e2e::gateway::string(&kubectl.get("pvc/data")?["spec"]["volumeName"])?;
    let image = clusters.join(format!("{logical_cluster}/volumes/{volume}.img"));
    until("the volume's image", WAIT_TIMEOUT, || Ok(image.exists()))?;
    std::fs::write(image, vec![1; 64 << 20])?;
    cli.output("cluster delete shop")?;

    disk.fill(240)?;
    assert_eq!(receiver.wait_for("first", "clusterPurged", 1)?["cluster"], "shop");
    fixture.gateway.env.teardown()
}

mod long {
    use super::*;

    #[test]
    fn an_owner_hears_of_a_lost_sign_in_once_also_after_a_restart() -> Result<()> {
        let receiver = Receiver::start()?;
        let market = Market::simulated(0, &["--token-refresh-interval=1s", "--tombstone-sweep-interval=1s"])?;
        market.cli.output(&format!("webhook set {}", receiver.url("tenant")))?;
        market.cluster("shop", &[])?;
        let count_after_sweeps = || {
            std::thread::sleep(Duration::from_secs(3));
            receiver.events("tenant", "signInRequired").len()
        };
        assert_eq!(count_after_sweeps(), 0);

        let pds = &market.network.local;
        let ended = Lifetimes::new(Duration::ZERO, Duration::ZERO);
        pds.set_session_lifetimes(ended, ended);
        receiver.wait_for("tenant", "signInRequired", 1)?;
        market.gateway.env.stop()?;
        market.gateway.env.start()?;
        assert_eq!(count_after_sweeps(), 1);
        market.teardown()
    }
}

#[test]
fn the_operator_account_hears_of_a_crash_in_a_cluster_of_root() -> Result<()> {
    let receiver = Receiver::start()?;
    let gateway = GatewayEnv::simulated(&local_network()?, &[])?;
    let operator = operator_account::Operator(&gateway);
    operator.call("putWebhook", json!({"url": receiver.url("operator")}))?;
    let kubectl = operator.cluster("shop")?;
    kubectl.run_ok(&["create", "deployment", "web", "--image", IMAGE, "--", "sh", "-c", "exit 3"])?;
    let crash = receiver.wait_for("operator", "crash", 1)?;
    ensure!(crash["cluster"] == "shop" && crash["did"] == api::account::OPERATOR_DID, "{crash}");
    gateway.env.run(&["cluster", "delete", "shop", "--yes"])?;
    gateway.env.teardown()
}
