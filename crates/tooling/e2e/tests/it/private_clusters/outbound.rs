//! A copy opens no outside connection until its owner allows that, and says which ones it has blocked.

use super::outside_service::OutsideService;
use crate::remote_cli::Fixture;
use anyhow::{Result, ensure};
use e2e::ingress::LISTEN_FLAG;
use e2e::{Cli, IMAGE, Kubectl, Mode, WAIT_TIMEOUT, until};
use serde_json::json;

fn wait_for_event(kubectl: &Kubectl, text: &str) -> Result<()> {
    until("the Event", WAIT_TIMEOUT, || Ok(kubectl.output(&["events"])?.contains(text)))
}

#[test]
fn a_preview_names_the_connection_of_its_release_command_and_the_fix() -> Result<()> {
    let outside = OutsideService::start()?;
    let fixture = Fixture::with_mode(Mode::InProcess, &[LISTEN_FLAG])?;
    let cli = &fixture.cli;
    let app = format!("deploy {IMAGE} --name web --no-url");
    let mut production = cli.command(&format!("{app} --cluster shop --release-command"));
    Cli::run_command(production.arg(outside.call("/migrate")).args(["--", "sleep", "infinity"]))?.ok()?;
    assert_eq!(outside.count("/migrate"), 1);

    let preview = format!("{app} --cluster pr-1 --fork-of shop");
    let error = cli.run(&format!("{preview} --env V=1"))?.expect_error(&outside.destination())?;
    ensure!(error.contains("`cluster update pr-1 --outbound allow`"), "{error}");
    ensure!(cli.output("cluster get pr-1")?.contains(&outside.destination()));
    wait_for_event(&cli.kubectl("kubeconfig", "pr-1")?, &outside.destination())?;
    assert_eq!(outside.count("/migrate"), 1);

    cli.output(&format!("{preview} --env V=2 --outbound allow"))?;
    assert_eq!(outside.count("/migrate"), 2);
    ensure!(!cli.output("cluster get pr-1")?.contains("outbound"));
    for cluster in ["pr-1", "shop"] {
        cli.output(&format!("cluster delete {cluster}"))?;
    }
    fixture.gateway.env.teardown()
}

#[test]
fn the_server_calls_no_outside_webhook_or_vault_for_a_copy() -> Result<()> {
    let outside = OutsideService::start()?;
    let flags = ["--webhook-allow-network=127.0.0.1/32", "--secret-store-allow-network=127.0.0.1/32"];
    let env = e2e::TestEnv::simulated(&flags)?;
    env.cluster("shop", &[])?;
    let address = format!("127.0.0.1:{}", outside.port);
    let source = env.kubectl("shop")?;
    let webhook = json!({
        "apiVersion": "admissionregistration.k8s.io/v1", "kind": "ValidatingWebhookConfiguration",
        "metadata": {"name": "outside"},
        "webhooks": [{
            "name": "outside.example.test", "admissionReviewVersions": ["v1"], "sideEffects": "None",
            "clientConfig": {"url": format!("https://{address}/")},
            "rules": [{"operations": ["CREATE"], "apiGroups": [""], "apiVersions": ["v1"], "resources": ["configmaps"]}],
        }],
    });
    source.apply(&webhook.to_string())?;
    env.run(&["cluster", "fork", "shop", "copy"])?;
    let copy = env.kubectl("copy")?;
    copy.run(&["create", "configmap", "a"])?.expect_error(&format!("blocked a connection to {address}"))?;

    copy.run_ok(&["create", "secret", "generic", "vault", "--from-literal=token=mock"])?;
    let vault = json!({
        "server": format!("http://{address}"), "path": "secret",
        "auth": {"tokenSecretRef": {"name": "vault", "key": "token"}},
    });
    let store = json!({
        "apiVersion": "external-secrets.io/v1", "kind": "SecretStore", "metadata": {"name": "outside"},
        "spec": {"provider": {"vault": vault}},
    });
    copy.apply(&store.to_string())?;
    copy.until("secretstore/outside", |store| store["status"].to_string().contains("--outbound allow"))?;
    assert_eq!(outside.count(""), 0);
    env.run(&["cluster", "update", "copy", "--outbound=allow"])?;
    until("the call of the vault", WAIT_TIMEOUT, || Ok(outside.count("/v1/") > 0))?;
    env.teardown()
}

#[test]
fn a_drill_copy_blocks_each_cluster_until_it_is_opened() -> Result<()> {
    let env = e2e::TestEnv::simulated(&[])?;
    env.cluster("shop", &[])?.run_ok(&["create", "cronjob", "mail", "--image", IMAGE, "--schedule=@yearly"])?;
    env.run(&["cluster", "fork", "shop", "staging", "--outbound=allow", "--cronjobs=run", "--stopped"])?;
    let backup = env.directory().join("server.backup").display().to_string();
    env.run(&["admin", "backup", &backup])?;
    let key = env.directory().join("state/encryption.key");
    let mut drill = e2e::TestEnv::without_server(e2e::Artifacts::from_environment()?, &[])?;
    drill.set_mode(Mode::InProcess)?;
    drill.run(&["admin", "restore", &backup, &format!("--encryption-key-file={}", key.display()), "--drill"])?;
    std::fs::copy(key, drill.directory().join("state/encryption.key"))?;
    let is_blocked = |server: &e2e::TestEnv, cluster: &str| {
        anyhow::Ok(server.run(&["cluster", "get", cluster])?.contains("--outbound block"))
    };

    drill.start()?;
    ensure!(is_blocked(&drill, "shop")? && is_blocked(&drill, "staging")?);
    drill.run(&["cluster", "start", "staging"])?;
    for name in ["shop", "staging"] {
        assert_eq!(drill.kubectl(name)?.get("cronjob/mail")?["spec"]["suspend"], true, "{name}");
    }
    let shop = drill.root_kubectl().get("cluster/shop")?;
    assert_eq!(shop["metadata"]["annotations"][api::access::MODE_ANNOTATION], "private");
    drill.run(&["cluster", "update", "staging", "--outbound=allow"])?;
    drill.stop()?;
    drill.start()?;
    ensure!(is_blocked(&drill, "shop")? && !is_blocked(&drill, "staging")?);
    ensure!(!is_blocked(&env, "shop")?);
    drill.teardown()?;
    env.teardown()
}

mod long {
    use super::*;

    #[test]
    fn the_isolation_of_a_copy_covers_each_kind_of_pod_on_a_running_vm() -> Result<()> {
        let outside = OutsideService::start()?;
        let env = e2e::TestEnv::with_mode(Mode::Vms, &[&format!("--node-allow-host-port={}", outside.port)])?;
        env.cluster("shop", &[])?;
        env.run(&["cluster", "fork", "shop", "copy"])?;
        let kubectl = env.kubectl("copy")?;
        let pods = [("plain", false), ("host", true)];
        for (name, is_on_host) in pods {
            let script = format!("{}; sleep 9999", outside.call("/start"));
            let probe = json!({"httpGet": {"host": "10.0.2.2", "port": outside.port}, "failureThreshold": 9999});
            let container =
                json!({"name": "main", "image": IMAGE, "command": ["sh", "-c", script], "livenessProbe": probe});
            let spec =
                json!({"hostNetwork": is_on_host, "terminationGracePeriodSeconds": 0, "containers": [container]});
            kubectl.apply(
                &json!({"apiVersion": "v1", "kind": "Pod", "metadata": {"name": name}, "spec": spec}).to_string(),
            )?;
        }
        kubectl.wait(&["pods", "--all"], "--for=condition=Ready")?;
        let overrides = r#"--overrides={"spec":{"terminationGracePeriodSeconds":0}}"#;
        kubectl.run_ok(&["run", "root", "--image", IMAGE, "--privileged", overrides, "--", "sleep", "9999"])?;
        kubectl.until("pod/root", |pod| pod["status"].to_string().contains("--outbound allow"))?;
        let succeeds = |pod: &str, script: &str| {
            anyhow::Ok(kubectl.run(&["exec", pod, "--", "sh", "-c", script])?.status.success())
        };
        let wait_until_calls = |expected: bool| {
            until("the new setting", WAIT_TIMEOUT, || {
                let results = pods.iter().map(|(pod, _)| succeeds(pod, &outside.call("/later")));
                Ok(results.collect::<Result<Vec<bool>>>()? == [expected; 2])
            })
        };
        for (pod, _) in pods {
            ensure!(!succeeds(pod, &outside.call("/exec"))?, "{pod} has reached the outside service");
            ensure!(succeeds(pod, "nc -w 5 10.96.0.1 443 < /dev/null")?, "{pod} does not reach the API");
        }
        until("the Event of the Pod", WAIT_TIMEOUT, || {
            Ok(kubectl.output(&["events", "--for=pod/plain"])?.contains(&outside.destination()))
        })?;
        wait_for_event(&kubectl, "Liveness probe failed")?;
        assert_eq!(outside.count(""), 0);

        env.run(&["cluster", "update", "copy", "--outbound=allow"])?;
        wait_until_calls(true)?;
        kubectl.wait(&["pod/root"], "--for=condition=Ready")?;
        env.run(&["cluster", "update", "copy", "--outbound=block"])?;
        wait_until_calls(false)?;
        kubectl.until("pod/root", |pod| pod["status"].to_string().contains("--outbound allow"))?;

        // A suspended node must learn of a change before its containers run again.
        env.run(&["cluster", "update", "copy", "--outbound=allow", "--sleep-mode=suspend"])?;
        wait_until_calls(true)?;
        let script = format!("while true; do {}; usleep 50000; done > /dev/null 2>&1 &", outside.call("/loop"));
        ensure!(succeeds("plain", &script)?);
        until("the loop", WAIT_TIMEOUT, || Ok(outside.count("/loop") > 0))?;
        env.run(&["cluster", "sleep", "copy"])?;
        env.run(&["cluster", "update", "copy", "--outbound=block"])?;
        let earlier_calls = outside.count("/loop");
        env.run(&["cluster", "wake", "copy"])?;
        wait_until_calls(false)?;
        assert_eq!(outside.count("/loop"), earlier_calls);
        env.run(&["cluster", "delete", "copy"])?;
        env.teardown()
    }
}
