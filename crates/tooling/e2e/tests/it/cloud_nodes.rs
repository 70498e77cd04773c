//! Clusters whose nodes are the VMs of a simulated cloud account.

use crate::renting::create_pod;
use anyhow::{Context, Result, ensure};
use atproto_server::LocalNetwork;
use e2e::cloud::TestCloud;
use e2e::gateway::{GatewayEnv, User, block_on, local_network};
use e2e::ingress::{LISTEN_FLAG, Site};
use e2e::market::{Launch, LinkRelay};
use e2e::{Artifacts, Kubectl, Mode, TestEnv, WAIT_TIMEOUT, until};
use node_api::failure_report;
use serde_json::{Value, json};
use simulated_cloud::{Fault, Operation, REGION, TOKEN};
use std::fs;
use std::net::Ipv4Addr;
use std::os::unix::fs::PermissionsExt as _;
use std::process::{Command, Stdio};

pub(crate) const ON_CLOUD: &str = "--node-provider=cloud";

/// A web server whose page is on a volume. Each start of the Pod adds a line to it.
pub(crate) const WEB_WITH_VOLUME: &str = r#"
apiVersion: v1
kind: PersistentVolumeClaim
metadata: {name: site}
spec: {accessModes: [ReadWriteOnce], resources: {requests: {storage: 16Mi}}}
---
apiVersion: apps/v1
kind: Deployment
metadata: {name: web}
spec:
  selector: {matchLabels: {app: web}}
  template:
    metadata: {labels: {app: web}}
    spec:
      containers:
        - name: web
          image: localhost/busybox:1
          command: [sh, -c, "echo started >> /site/index.html; exec httpd -f -h /site"]
          volumeMounts: [{name: site, mountPath: /site}]
      volumes: [{name: site, persistentVolumeClaim: {claimName: site}}]
"#;

/// Publishes the Pods with the label `app=web`.
pub(crate) const WEB_INGRESS: &str = "
apiVersion: v1
kind: Service
metadata: {name: web}
spec: {selector: {app: web}, ports: [{port: 80}]}
---
apiVersion: networking.k8s.io/v1
kind: Ingress
metadata: {name: web}
spec: {defaultBackend: {service: {name: web, port: {number: 80}}}}
";

/// The servers that a gateway with cloud nodes needs.
pub(crate) struct Services {
    pub(crate) network: LocalNetwork,
    pub(crate) relay: LinkRelay,
}

impl Services {
    pub(crate) fn start() -> Result<Self> {
        let relay = LinkRelay::start(&Artifacts::from_environment()?, Ipv4Addr::LOCALHOST.into(), &Launch::default())?;
        Ok(Self { network: local_network()?, relay })
    }

    /// The flags of a gateway that runs no VMs itself, followed by `cloud_flags` and `others`.
    pub(crate) fn flags(&self, cloud_flags: &[String], others: &[&str]) -> Vec<String> {
        let mut flags = vec![
            format!("--link-relay={}", self.relay.url),
            format!("--plc-url={}", self.network.plc_url()),
            format!("--handle-resolver={}", self.network.pds_url()),
        ];
        let fixed =
            ["--gateway-listen=127.0.0.1:0", "--atproto-allow-network=127.0.0.0/8", "--atproto-allow-network=::1/128"];
        let fixed = fixed.into_iter().chain(["--allow-anyone", "--max-local-nodes=0", "--hold=1s"]);
        flags.extend(fixed.chain(others.iter().copied()).map(str::to_owned));
        flags.extend_from_slice(cloud_flags);
        flags
    }
}

pub(crate) fn as_strs(flags: &[String]) -> Vec<&str> {
    flags.iter().map(String::as_str).collect()
}

pub(crate) fn wait_for_vm_count(cloud: &TestCloud, count: usize) -> Result<()> {
    until(&format!("{count} cloud VM(s)"), WAIT_TIMEOUT, || Ok(cloud.api.vms().len() == count))
}

/// Presents the secret in `user_data` from a new link key, and returns the status.
pub(crate) fn replay_secret(user_data: &str) -> Result<http::StatusCode> {
    let (boot, enrolment) = node_api::cloud_config::parse_for_cloud(user_data).context("invalid user data")?;
    let request =
        http::Request::get(boot.secrets_path()).header("authorization", format!("Bearer {}", enrolment.secret));
    block_on(async {
        let options = links::Options { udp: links::Udp::Off, ..links::Options::default() };
        let endpoint = links::Endpoint::bind(links::SecretKey::generate(), options).await?;
        let client = endpoint.client(boot.ticket.parse()?);
        Ok(links::http::send(&client, links::http::ALPN, request.body(Default::default())?, 1 << 20).await?.status())
    })
}

fn wait_for_scaling_message(get_cluster: impl Fn() -> Result<Value>, text: &str) -> Result<()> {
    let mut conditions = Value::Null;
    let waited = until(text, WAIT_TIMEOUT, || {
        conditions = get_cluster()?["status"]["conditions"].take();
        Ok(conditions.to_string().contains(text))
    });
    waited.with_context(|| conditions.to_string())
}

/// The severity and the message of each finding of the check `cloud`.
fn cloud_findings(env: &TestEnv) -> Result<String> {
    let mut text = String::new();
    until("the check of the cloud", WAIT_TIMEOUT, || {
        text = env.root_kubectl().output(&["get", "--raw", "/doctor"])?;
        Ok(!text.contains("the cloud is not checked yet"))
    })?;
    let report: Value = serde_json::from_str(&text)?;
    let findings = report["findings"].as_array().into_iter().flatten().filter(|finding| finding["check"] == "cloud");
    Ok(findings.map(|finding| format!("{} {}\n", finding["severity"], finding["message"])).collect())
}

fn run_pod(kubectl: &Kubectl) -> Result<()> {
    create_pod(kubectl)?;
    kubectl.wait(&["pod/sleeper"], "--for=condition=Ready")
}

#[test]
fn a_volume_outlives_its_cloud_nodes_and_only_allowed_accounts_get_one() -> Result<()> {
    let services = Services::start()?;
    let cloud = TestCloud::simulated()?;
    let allowed = User::create(&services.network, "allowed.test")?;
    let stranger = User::create(&services.network, "stranger.test")?;
    let flags =
        services.flags(&cloud.serve_flags("command", 2), &[LISTEN_FLAG, &format!("--cloud-account={}", allowed.did)]);
    let gateway = GatewayEnv::connect(TestEnv::simulated(&as_strs(&flags))?)?;
    let env = &gateway.env;
    let kubectl = env.cluster("shop", &[ON_CLOUD])?;
    kubectl.apply(&format!("{WEB_WITH_VOLUME}---{WEB_INGRESS}"))?;
    let site = Site::of_cluster(&env.root_kubectl().get("cluster/shop")?)?;
    site.wait_for("/", 200, "started\n")?;

    let node = kubectl.list(&["nodes"])?.remove(0);
    assert_eq!(node["metadata"]["labels"][api::market::PROVIDER_LABEL], "cloud");
    let description = env.run(&["cluster", "get", "shop"])?;
    assert!(
        description.contains("--node-provider cloud") && description.contains("1 USD per hour for 1 x small"),
        "{description}"
    );
    let user_data = cloud.api.vms().remove(0).user_data;
    assert_eq!(replay_secret(&user_data)?, 401);
    let (boot, enrolment) = node_api::cloud_config::parse_for_cloud(&user_data).context("invalid user data")?;
    let download = atproto::http::Request::get(boot.agent_url.parse()?);
    assert_eq!(block_on(e2e::gateway::http_client().open(download))?.status(), 200);

    // A VM that powers off is still billed, so the server deletes it.
    cloud.api.power_off(cloud.api.vms()[0].id);
    site.wait_for("/", 200, "started\nstarted\n")?;
    kubectl.run_ok(&["scale", "deployment/web", "--replicas=0"])?;
    wait_for_vm_count(&cloud, 0)?;
    until("the end of the cost", WAIT_TIMEOUT, || Ok(!env.run(&["cluster", "get", "shop"])?.contains("CloudCost")))?;
    assert_eq!(cloud.api.history().len(), 2);

    let to_cloud = json!({"name": "app", "spec": {"nodes": {"cloud": true}}});
    gateway.cluster(&stranger.tokens(), "app")?;
    assert_eq!(gateway.outcome(&stranger.tokens(), "updateCluster", &to_cloud)?, "400 InvalidRequest");
    let (allowed_kubectl, _) = gateway.cluster(&allowed.tokens(), "app")?;
    gateway.call(&allowed.tokens(), "updateCluster", &to_cloud)?;
    run_pod(&allowed_kubectl)?;
    allowed_kubectl.run_ok(&["delete", "pod/sleeper"])?;
    wait_for_vm_count(&cloud, 0)?;
    assert_eq!(cloud.api.history().len(), 3);

    let export = env.run(&["admin", "usage", "--csv"])?;
    let cost_rows = Vec::from_iter(export.lines().filter(|row| row.ends_with(r#","USD""#)));
    assert!(cost_rows.iter().any(|row| row.contains(r#""root","","","shop","cloud""#)), "{export}");
    assert!(cost_rows.iter().any(|row| row.contains(allowed.did.as_str())), "{export}");
    let log = fs::read_to_string(env.directory().join("serve.log"))?;
    ensure!(
        !log.contains(TOKEN) && !log.contains(&enrolment.secret) && !user_data.contains(TOKEN),
        "a secret has leaked"
    );

    env.run(&["cluster", "update", "shop", "--node-provider=local"])?;
    assert_eq!(env.root_kubectl().get("cluster/shop")?["spec"]["nodes"], json!({"provider": "local"}));

    // The account's cluster still selects the cloud when the operator withdraws the permission.
    let mut env = gateway.env;
    env.stop()?;
    env.set_flags(&as_strs(&services.flags(&cloud.serve_flags("command", 2), &[])));
    env.start()?;
    let gateway = GatewayEnv::connect(env)?;
    let name = json!({"name": "app"});
    let kubeconfig = gateway.call(&allowed.tokens(), "getKubeconfig", &name)?["kubeconfig"].take();
    create_pod(&gateway.kubectl(&e2e::gateway::string(&kubeconfig)?)?)?;
    let get_cluster = || Ok(gateway.call(&allowed.tokens(), "getCluster", &name)?["cluster"].take());
    wait_for_scaling_message(get_cluster, "may not use the server's cloud")?;
    assert_eq!(cloud.api.history().len(), 3);
    gateway.env.teardown()?;
    services.relay.teardown()
}

#[test]
fn the_check_runs_a_pod_and_a_failure_has_the_words_of_the_guest_or_the_cloud() -> Result<()> {
    let services = Services::start()?;
    let cloud = TestCloud::simulated()?;
    let flags = services.flags(&cloud.serve_flags("hetzner", 2), &[]);
    let gateway = GatewayEnv::connect(TestEnv::simulated(&as_strs(&flags))?)?;
    let env = &gateway.env;
    let check = env.run(&["cloud", "check"])?;
    assert!(check.contains("its Pod wrote to a volume; to test DNS too, pass --resolve"), "{check}");
    assert_eq!((cloud.api.history().len(), cloud.api.vms().len()), (1, 0));

    cloud.api.inject(Operation::Create, Fault::FailedBoot);
    let mut check = Command::new(env.program());
    check.args(["cloud", "check", "--state"]).arg(env.directory().join("state"));
    let check = check.stdout(Stdio::null()).stderr(Stdio::piped()).spawn()?;
    wait_for_vm_count(&cloud, 1)?;
    let user_data = cloud.api.vms().remove(0).user_data;
    let report = |token: &str| -> Result<bool> {
        let log = data_encoding::BASE64.encode(b"socialweb-node: fatal: the disk is full\n");
        let mut curl = Command::new("curl");
        curl.args(["--disable", "--noproxy", "*", "--fail", "--silent", "--max-time", "60", "--request", "POST"]);
        curl.arg("--header").arg(format!("{}: {token}", failure_report::TOKEN_HEADER));
        curl.arg("--header").arg(format!("{}: {log}", failure_report::LOG_HEADER));
        Ok(curl.arg(gateway.url.join(failure_report::PATH)?.as_str()).status()?.success())
    };
    assert!(!report("0123")?);
    assert!(report(failure_report::token_in(&user_data).context("the user data has no token")?)?);
    let error = String::from_utf8(check.wait_with_output()?.stderr)?;
    assert!(error.contains("its log ends: socialweb-node: fatal: the disk is full"), "{error}");
    assert!(cloud.api.vms().is_empty());

    cloud.api.close_region(REGION);
    let error = format!("{:#}", env.run(&["cloud", "check"]).unwrap_err());
    assert!(error.contains("the location is disabled"), "{error}");
    let findings = cloud_findings(env)?;
    assert!(findings.contains("the location is disabled"), "{findings}");
    gateway.env.teardown()?;
    services.relay.teardown()
}

#[test]
fn a_server_without_a_cloud_warns_about_a_cluster_that_asks_for_one() -> Result<()> {
    const WARNING: &str = "this server has no cloud account, so the cluster gets no node";
    let env = TestEnv::simulated(&[])?;
    for (name, provider, expects_warning) in [("shop", ON_CLOUD, true), ("blog", "--node-provider=local", false)] {
        let mut create = Command::new(env.program());
        create.args(["cluster", "create", name, provider, "--state"]).arg(env.directory().join("state"));
        let output = create.output()?;
        assert!(output.status.success(), "{output:?}");
        assert_eq!(String::from_utf8_lossy(&output.stderr).contains(WARNING), expects_warning, "{output:?}");
    }
    let patch = r#"--patch={"spec":{"nodes":{"provider":null,"cloud":true}}}"#;
    let patched = env.root_kubectl().run(&["patch", "cluster/blog", "--type=merge", patch])?;
    assert!(patched.errors.contains(WARNING), "{}", patched.errors);
    env.teardown()
}

/// A drill copy of the server has neither the token nor the ledger, and refuses the cloud's flags.
fn check_drill(original: &TestEnv, flags: &[String]) -> Result<()> {
    let backup = original.directory().join("server.backup").display().to_string();
    original.run(&["admin", "backup", &backup])?;
    let mut drill = TestEnv::without_server(Artifacts::from_environment()?, &as_strs(flags))?;
    drill.set_mode(Mode::InProcess)?;
    let key = original.directory().join("state/encryption.key");
    drill.run(&["admin", "restore", &backup, "--drill", &format!("--encryption-key-file={}", key.display())])?;
    fs::copy(key, drill.directory().join("state/encryption.key"))?;
    assert!(format!("{:#}", drill.start().unwrap_err()).contains("Start it without --cloud"));
    let vault = crate::renting::open_vault(&drill.directory().join("state"))?;
    assert_eq!(block_on(vault::Vault::list(&vault, "cloud/"))?, [""; 0]);
    drill.discard()
}

#[test]
fn flags_that_would_waste_money_are_refused() -> Result<()> {
    let refusal = |line: &str| -> Result<String> {
        let directory = tempfile::tempdir()?;
        let state_flag = format!("--state={}", directory.path().display());
        let flags = Vec::from_iter(line.split(' ').chain([state_flag.as_str()]));
        let validate = || socialweb_computer::server_config(&flags)?.validate();
        Ok(format!("{:#}", validate().err().with_context(|| format!("{line} is accepted"))?))
    };
    let capped = "--cloud=hetzner --cloud-region=fsn1 --cloud-max-nodes=1";
    for (line, expected) in [
        ("--cloud=hetzner", "needs --cloud-max-nodes or --cloud-max-hourly-cost"),
        ("--cloud=hetzner --cloud-max-hourly-cost=5EUR", "without a currency"),
        ("--cloud=hetzner --cloud-max-nodes=1", "needs --cloud-region"),
        ("--cloud=command --cloud-max-nodes=1", "--cloud-command"),
        (capped, "needs a link relay"),
        (&format!("{capped} --cloud-account=alice.test"), "must be a DID"),
        (&format!("{capped} --link-relay=http://127.0.0.1:1"), "from a loopback address"),
    ] {
        let message = refusal(line)?;
        assert!(message.contains(expected), "{line}: {message}");
    }
    Ok(())
}

mod long {
    use super::*;

    #[test]
    fn a_paid_hour_is_used_and_the_vms_of_a_dead_server_can_be_deleted() -> Result<()> {
        let services = Services::start()?;
        let cloud = TestCloud::simulated()?;
        let foreign_vm = cloud.api.add_vm("0123456789abcdef", "of-another-server");
        let mut flags = services.flags(&cloud.serve_flags("hetzner", 2), &[]);
        let mut env = TestEnv::simulated(&as_strs(&flags))?;
        let check = env.run(&["cloud", "check"])?;
        assert!(check.contains("type small was Ready") && check.contains("this check has cost 1.25 EUR"), "{check}");
        assert_eq!((cloud.api.history().len(), cloud.api.vms().len()), (2, 1));
        let findings = cloud_findings(&env)?;
        assert!(
            findings.contains("type is small for 1.25 EUR per hour") && findings.contains("a round trip"),
            "{findings}"
        );

        // The vault has the token now.
        env.stop()?;
        flags.retain(|flag| !flag.starts_with("--cloud-token-file"));
        env.set_flags(&as_strs(&flags));
        env.start()?;
        let kubectl = env.cluster("shop", &[ON_CLOUD])?;
        for _ in 0..2 {
            run_pod(&kubectl)?;
            kubectl.run_ok(&["delete", "pod/sleeper"])?;
            wait_for_scaling_message(|| env.root_kubectl().get("cluster/shop"), "until their paid time ends")?;
        }
        assert_eq!(cloud.api.history().len(), 3);
        env.run(&["cluster", "fork", "shop", "copy"])?;
        assert_eq!(env.root_kubectl().get("cluster/copy")?["spec"]["nodes"]["cloud"], true);

        let inventory: Value = serde_json::from_str(&env.run(&["cloud", "list", "--output=json"])?)?;
        let server_flag = format!("--server={}", e2e::gateway::string(&inventory["serverId"])?);
        let access = cloud.access_flags("hetzner");
        let sweep = |env: &TestEnv, flags: &[&str]| {
            env.run(&[&["cloud", "sweep", &server_flag], flags, &as_strs(&access)].concat())
        };
        assert!(format!("{:#}", sweep(&env, &["--yes"]).unwrap_err()).contains("is running"));
        check_drill(&env, &flags)?;

        env.stop()?;
        env.set_flags(&as_strs(&services.flags(&[], &[])));
        env.start()?;
        assert!(cloud_findings(&env)?.starts_with(r#""error" "1 cloud VM(s) may still be billed"#));
        let root = env.root_kubectl();
        root.run_ok(&["delete", "cluster/shop", "--wait=false"])?;
        until("the refusal to release the node", WAIT_TIMEOUT, || {
            Ok(fs::read_to_string(env.directory().join("serve.log"))?.contains("cannot delete a cloud VM, because"))
        })?;
        assert_eq!(root.get("cluster/shop")?["status"]["nodes"], 1);
        env.stop()?;
        let listed = env.run(&[&["cloud", "list"], as_strs(&access).as_slice()].concat())?;
        assert_eq!(listed.lines().count(), 3, "{listed}");
        assert!(format!("{:#}", sweep(&env, &[]).unwrap_err()).contains("nothing was deleted"));
        assert!(sweep(&env, &["--yes"])?.starts_with("deleted 1 VM(s)"));
        assert_eq!(Vec::from_iter(cloud.api.vms().iter().map(|vm| vm.id)), [foreign_vm]);
        env.discard()?;
        services.relay.teardown()
    }

    #[test]
    fn failed_joins_stop_further_vms_until_a_check_succeeds() -> Result<()> {
        let services = Services::start()?;
        let cloud = TestCloud::simulated()?;
        let directory = tempfile::tempdir()?;
        let notifications = directory.path().join("notifications");
        let notifier = directory.path().join("notify");
        fs::write(&notifier, format!("#!/bin/sh\ncat >> '{}'\n", notifications.display()))?;
        fs::set_permissions(&notifier, fs::Permissions::from_mode(0o755))?;
        let cloud_flags = cloud.serve_flags("digitalocean", 5);
        let notify_flag = format!("--notify-command={}", notifier.display());
        let flags = services.flags(&cloud_flags, &["--cloud-join-timeout=1s", &notify_flag, "--notify-interval=1s"]);
        let mut env = TestEnv::simulated(&as_strs(&flags))?;
        for _ in 0..3 {
            cloud.api.inject(Operation::Create, Fault::FailedBoot);
        }
        for _ in 0..2 {
            let error = format!("{:#}", env.run(&["cloud", "check"]).unwrap_err());
            assert!(error.contains("the cloud VM of type small did not join the cluster within 1s"), "{error}");
        }
        let kubectl = env.cluster("shop", &[ON_CLOUD])?;
        create_pod(&kubectl)?;
        let stopped = "the last 3 did not join";
        until("an Event of the Pod", WAIT_TIMEOUT, || Ok(kubectl.output(&["events"])?.contains(stopped)))?;
        until("a notification", WAIT_TIMEOUT, || {
            Ok(fs::read_to_string(&notifications).unwrap_or_default().contains("no further VM is created"))
        })?;
        assert_eq!((cloud.api.history().len(), cloud.api.vms().len()), (3, 0));

        env.stop()?;
        env.set_flags(&as_strs(&services.flags(&cloud_flags, &[])));
        env.start()?;
        let findings = cloud_findings(&env)?;
        assert!(findings.contains("no further VM is created") && findings.contains("a quota of 1000"), "{findings}");
        env.run(&["cloud", "check"])?;
        kubectl.wait(&["pod/sleeper"], "--for=condition=Ready")?;
        assert!(!cloud_findings(&env)?.contains(r#""error""#));
        env.run(&["cluster", "delete", "shop"])?;
        assert_eq!((cloud.api.history().len(), cloud.api.vms().len()), (5, 0));
        env.teardown()?;
        services.relay.teardown()
    }
}
