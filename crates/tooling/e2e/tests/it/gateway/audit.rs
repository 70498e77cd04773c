//! Tests the audit log that a gateway keeps by default.

use super::*;
use e2e::Mode;
use serde_json::json;
use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::path::Path;

/// Describes each event as `USER VERB NAME CODE`, where `NAME` is the resource or the method.
fn summarize(log: &str) -> Result<Vec<String>> {
    let summarize = |line| {
        let event: Value = serde_json::from_str(line)?;
        let text = |pointer| event.pointer(pointer).and_then(Value::as_str).unwrap_or_default();
        let path = text("/requestURI").split('?').next().unwrap_or_default();
        let last_segment = path.rsplit(['/', '.']).next().unwrap_or_default();
        Ok(format!("{} {} {last_segment} {}", text("/user/username"), text("/verb"), event["responseStatus"]["code"]))
    };
    log.lines().map(summarize).collect()
}

fn wait_for_event(file: &Path, expected: &str) -> Result<String> {
    let mut log = String::new();
    e2e::until(expected, WAIT_TIMEOUT, || {
        log = fs::read_to_string(file)?;
        Ok(log.ends_with('\n') && summarize(&log)?.iter().any(|event| event.ends_with(expected)))
    })?;
    Ok(log)
}

#[test]
fn a_gateway_audits_writes_by_default() -> Result<()> {
    let (network, mut gateway, user) = open_gateway(Mode::ChildProcess, &[])?;
    let session = gateway.sign_in(HANDLE)?;
    let (kubectl, _) = gateway.cluster(&session, "ci")?;
    kubectl.run_ok(&["create", "deployment", "web", "--image=none", "--replicas=0"])?;
    kubectl.until("deployment/web", |deployment| deployment["status"]["observedGeneration"] == 1)?;
    let secret = json!({"cluster": "ci", "path": "apps/db", "data": {"password": "hunter2"}});
    gateway.call(&user.tokens(), "putSecret", &secret)?;
    gateway.call(&session, "listClusters", &json!({}))?;
    assert_eq!(gateway.outcome(&Credential::Anonymous, "deleteCluster", &json!({"name": "ci"}))?, "401 Unauthorized");
    assert_eq!(gateway.outcome(&session, "wakeCluster", &json!({"name": "none"}))?, "404 ClusterNotFound");
    gateway.env.root_kubectl().run_ok(&["create", "namespace", "operator"])?;

    let directory = gateway.env.directory().to_owned();
    let file = directory.join("state/audit/audit.log");
    let log = wait_for_event(&file, "create namespaces 201")?;
    let mut events = summarize(&log)?;
    events.dedup();
    let expected = [
        "get callback 303",
        "post createCluster 200",
        "post getKubeconfig 200",
        "create deployments 201",
        "post putSecret 200",
        "post wakeCluster 404",
    ];
    assert_eq!(events[..events.len() - 1], expected.map(|event| format!("{} {event}", user.did)), "{log}");
    assert!(log.contains(r#""gateway.socialweb.computer/path":"apps/db""#), "{log}");
    assert!(!log.contains("hunter2") && !log.contains("code="), "the log has a secret: {log}");
    assert_eq!(fs::metadata(&file)?.permissions().mode() & 0o777, 0o600);

    // The operator's own policy replaces the default log, and so does turning it off.
    let (policy, own_file) = (directory.join("policy.yaml"), directory.join("own.log"));
    fs::write(&policy, "{apiVersion: audit.k8s.io/v1, kind: Policy, rules: [{level: Metadata, verbs: [post]}]}")?;
    let own_flags = format!("--audit-policy-file={} --audit-log-path={}", policy.display(), own_file.display());
    fs::remove_file(&file)?;
    for audit_flags in ["--no-audit-log", &own_flags] {
        let flags =
            format!("--gateway-listen=127.0.0.1:0 --allow-anyone --plc-url={} {audit_flags}", network.plc_url());
        gateway.env.crash();
        gateway.env.set_flags(&flags.split(' ').collect::<Vec<_>>());
        gateway.env.start()?;
        gateway = GatewayEnv::connect(gateway.env)?;
        gateway.call(&session, "controlPlaneUp", &json!({"name": "ci"}))?;
        assert!(!file.exists(), "the default log is kept with {audit_flags}");
    }
    wait_for_event(&own_file, &format!("{} post controlPlaneUp 200", user.did))?;
    gateway.env.teardown()
}
