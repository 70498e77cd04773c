//! Emulated arm64 nodes on an x86-64 host. `cargo xtask e2e arm64` builds their agent and runs these tests.

mod image;

use crate::FAST_SCALE_DOWN;
use anyhow::{Context, Result};
use e2e::gateway::string;
use e2e::market::{Launch, Market, MarketOptions};
use e2e::{Artifacts, Kubectl, Registry, TestEnv, WAIT_TIMEOUT, until};
use serde_json::json;
use test_artifacts::ARM64_AGENT_VARIABLE;

const CLAIM: &str = "
apiVersion: v1
kind: PersistentVolumeClaim
metadata: {name: data}
spec: {accessModes: [ReadWriteOnce], resources: {requests: {storage: 64Mi}}}
";

fn arm64_agent() -> Result<String> {
    std::env::var(ARM64_AGENT_VARIABLE).context("run these tests with `cargo xtask e2e arm64`")
}

/// A Pod with a container for each seccomp profile.
struct ProbePod<'a> {
    name: &'a str,
    image: &'a str,
    architecture: Option<&'a str>,
    /// Whether it mounts [`CLAIM`] at `/data`.
    has_volume: bool,
}

impl ProbePod<'_> {
    fn create(&self, kubectl: &Kubectl) -> Result<()> {
        let container = |name: &str, mode: &str, profile: &str| {
            let security = json!({"seccompProfile": {"type": profile}});
            json!({"name": name, "image": self.image, "command": ["/probe", mode], "securityContext": security})
        };
        let containers = [container("main", "serve", "RuntimeDefault"), container("unconfined", "pause", "Unconfined")];
        let mut spec = json!({"terminationGracePeriodSeconds": 1, "containers": containers});
        if let Some(architecture) = self.architecture {
            spec["nodeSelector"] = json!({"kubernetes.io/arch": architecture});
        }
        if self.has_volume {
            spec["volumes"] = json!([{"name": "data", "persistentVolumeClaim": {"claimName": "data"}}]);
            spec["containers"][0]["volumeMounts"] = json!([{"name": "data", "mountPath": "/data"}]);
        }
        let pod = json!({"apiVersion": "v1", "kind": "Pod", "metadata": {"name": self.name}, "spec": spec});
        kubectl.apply(&pod.to_string())?;
        kubectl.wait(&[&format!("pod/{}", self.name)], "--for=condition=Ready")
    }
}

fn probe(kubectl: &Kubectl, pod: &str, container: &str, arguments: &[&str]) -> Result<String> {
    kubectl.output(&[&["exec", pod, "--container", container, "--", "/probe"], arguments].concat())
}

fn check_seccomp(kubectl: &Kubectl, pod: &str) -> Result<()> {
    assert_eq!(probe(kubectl, pod, "main", &["syscalls"])?, "clone3=ENOSYS\nopenat=EFAULT\nmkdirat=EFAULT\n");
    // Without the filter, the kernel rejects the arguments of these calls before it checks for a capability.
    let unconfined = probe(kubectl, pod, "unconfined", &["syscalls"])?;
    for expected in ["mount=EFAULT", "unshare=EINVAL", "clone=EINVAL", "keyctl=EOPNOTSUPP", "io_uring_setup=EFAULT"] {
        assert!(unconfined.lines().any(|line| line == expected), "no {expected} in {unconfined}");
    }
    Ok(())
}

/// Checks what the Pod's Node says about its architecture and its memory.
fn check_node(kubectl: &Kubectl, pod: &str, architecture: &str) -> Result<()> {
    let name = string(&kubectl.get(&format!("pod/{pod}"))?["spec"]["nodeName"])?;
    let node = kubectl.get(&format!("node/{name}"))?;
    assert_eq!(node["metadata"]["labels"]["kubernetes.io/arch"], architecture);
    assert_eq!(node["status"]["nodeInfo"]["architecture"], architecture);
    let number = |text: &str| text.trim_matches(|character: char| !character.is_ascii_digit()).parse::<u64>();
    let meminfo = probe(kubectl, pod, "main", &["print", "/proc/meminfo"])?;
    let available_kib = number(meminfo.lines().find(|line| line.starts_with("MemAvailable")).context("no memory")?)?;
    let allocatable_mib = number(&string(&node["status"]["allocatable"]["memory"])?)?;
    assert!(available_kib >> 10 >= allocatable_mib * 19 / 20, "{allocatable_mib} MiB are allocatable:\n{meminfo}");
    Ok(())
}

#[test]
fn one_cluster_rents_nodes_of_both_architectures() -> Result<()> {
    let (agent, registry) = (arm64_agent()?, Registry::start_public()?);
    let image = &image::push(&registry)?;
    let gateway = Launch::with_flags(&["--market-foreign-agent", &agent, &registry.serve_flag()]);
    let bidders = vec![Launch::default(), Launch::with_flags(&["--guest-architecture=arm64", "--agent", &agent])];
    let market = Market::with_options(MarketOptions { gateway, bidders, ..MarketOptions::new(2) })?;
    let kubectl = market.cluster("mixed", FAST_SCALE_DOWN)?;
    kubectl.apply(CLAIM)?;
    ProbePod { name: "default", image, architecture: None, has_volume: false }.create(&kubectl)?;
    ProbePod { name: "arm", image, architecture: Some("arm64"), has_volume: true }.create(&kubectl)?;
    for bidder in &market.bidders {
        assert_eq!(bidder.machines()?.len(), 1);
    }
    for (pod, architecture, peer, peer_machine) in
        [("default", "amd64", "arm", "aarch64"), ("arm", "arm64", "default", "x86_64")]
    {
        check_node(&kubectl, pod, architecture)?;
        check_seccomp(&kubectl, pod)?;
        let peer_ip = string(&kubectl.get(&format!("pod/{peer}"))?["status"]["podIP"])?;
        let fetch = || probe(&kubectl, pod, "main", &["fetch", &peer_ip]);
        until("a reply from the other node", WAIT_TIMEOUT, || {
            Ok(fetch().is_ok_and(|reply| reply.trim() == peer_machine))
        })?;
    }

    // The volume moves to the other architecture.
    assert_eq!(probe(&kubectl, "arm", "main", &["append", "/data/machines"])?, "aarch64\n");
    kubectl.run_ok(&["delete", "pod", "arm"])?;
    ProbePod { name: "reader", image, architecture: Some("amd64"), has_volume: true }.create(&kubectl)?;
    assert_eq!(probe(&kubectl, "reader", "main", &["append", "/data/machines"])?, "aarch64\nx86_64\n");

    kubectl.run_ok(&["delete", "pods", "--all"])?;
    market.teardown()
}

#[test]
fn a_local_node_has_a_volume_and_is_suspended_and_resumed() -> Result<()> {
    let registry = Registry::start_public()?;
    let image = &image::push(&registry)?;
    let artifacts = Artifacts { agent: arm64_agent()?.into(), ..Artifacts::from_environment()? };
    let env = TestEnv::new(artifacts, &["--guest-architecture=arm64", &registry.serve_flag()])?;
    let kubectl = env.cluster("local", FAST_SCALE_DOWN)?;
    kubectl.apply(CLAIM)?;
    ProbePod { name: "main", image, architecture: None, has_volume: true }.create(&kubectl)?;
    check_node(&kubectl, "main", "arm64")?;
    assert_eq!(probe(&kubectl, "main", "main", &["append", "/data/machines"])?, "aarch64\n");
    probe(&kubectl, "main", "main", &["append", "/scratch"])?;

    env.run(&["cluster", "update", "local", "--sleep-mode=suspend"])?;
    // The server may not have noticed yet that the last stream has ended.
    until("the suspension", WAIT_TIMEOUT, || match env.run(&["cluster", "sleep", "local"]) {
        Err(error) if format!("{error:#}").contains("is open") => Ok(false),
        output => output.map(|_| true),
    })?;
    assert!(env.helper_processes()?.is_empty());
    env.run(&["cluster", "wake", "local"])?;
    // A new container would not have this file.
    assert_eq!(probe(&kubectl, "main", "main", &["print", "/scratch"])?, "aarch64\n");
    assert_eq!(probe(&kubectl, "main", "main", &["append", "/data/machines"])?, "aarch64\naarch64\n");

    kubectl.run_ok(&["delete", "pod", "main"])?;
    env.wait_for_no_machines()?;
    env.teardown()
}
