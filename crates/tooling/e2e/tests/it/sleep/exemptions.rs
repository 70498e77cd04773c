//! A cluster's settings let it sleep despite emptyDirs and monitoring requests. These tests need no VM.

use super::{CLUSTER, start_cluster, unschedulable_site};
use anyhow::{Context, Result, ensure};
use e2e::ingress::wait_until_asleep;
use e2e::{Mode, WAIT_TIMEOUT, until};
use serde_json::json;
use std::io::{Read, Write};
use std::net::{Ipv4Addr, TcpStream};

mod long {
    use super::*;

    #[test]
    fn an_annotated_volume_allows_sleep_and_exempt_requests_do_not_end_it() -> Result<()> {
        let (env, kubectl, site) = start_cluster(Mode::InProcess, "--no-prepare")?;
        kubectl
            .apply(&unschedulable_site().replace("selector: {matchLabels", "replicas: 2\n  selector: {matchLabels"))?;
        until("the Pods", WAIT_TIMEOUT, || Ok(kubectl.names(&["pods"])?.len() == 2))?;
        let exemptions = ["--sleep-exempt-path=/healthz", "--sleep-exempt-user-agent=monitor"];
        env.run(&[&["cluster", "update", CLUSTER, "--sleep-after=1s"], &exemptions[..]].concat())?;
        let describe = || env.run(&["cluster", "get", CLUSTER]);
        until("both Pods in the condition", WAIT_TIMEOUT, || Ok(describe()?.matches("in volume tmp").count() == 2))?;
        ensure!(describe()?.contains("spec.sleep.discardEmptyDirs"), "the condition does not name the setting");

        let annotations = json!({"cluster-autoscaler.kubernetes.io/safe-to-evict-local-volumes": "tmp"});
        let patch = json!({"spec": {"strategy": {"type": "Recreate", "rollingUpdate": null},
            "template": {"metadata": {"annotations": annotations}}}});
        kubectl.run_ok(&["patch", "deployment/site", "--type=merge", "--patch", &patch.to_string()])?;
        wait_until_asleep(&env, CLUSTER)?;
        env.run(&["cluster", "update", CLUSTER, "--sleep-after=1h"])?;

        let refusal = "the cluster is asleep, and this request does not wake it";
        site.expect("/healthz/live", 503, refusal)?;
        let (mut socket, mut response) = (TcpStream::connect((Ipv4Addr::LOCALHOST, site.port))?, String::new());
        socket.set_read_timeout(Some(WAIT_TIMEOUT))?;
        socket.write_all(
            format!("GET / HTTP/1.0\r\nHost: {}\r\nUser-Agent: Site-Monitor/2\r\n\r\n", site.host).as_bytes(),
        )?;
        socket.read_to_string(&mut response)?;
        ensure!(response.contains(refusal), "unexpected response: {response}");

        let pod = kubectl.names(&["pods"])?.pop().context("no Pod")?;
        for arguments in [&["logs", &pod][..], &["exec", "deployment/site", "--", "true"], &["logs", "deleted-pod"]] {
            let errors = kubectl.run(arguments)?.expect_error("the cluster is asleep")?;
            ensure!(errors.contains("cluster wake"), "{errors}");
        }
        ensure!(describe()?.contains("Asleep=True"), "the cluster woke");
        let _request = site.send("/healthzone")?;
        until("the wake", WAIT_TIMEOUT, || Ok(describe()?.contains("Asleep=False")))?;
        env.teardown()
    }
}
