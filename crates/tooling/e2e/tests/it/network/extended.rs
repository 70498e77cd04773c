//! The limits on a VM's bandwidth. A slow host can only lengthen a transfer, so the test checks lower bounds.

use super::MANIFEST;
use anyhow::{Result, ensure};
use e2e::{Artifacts, TestEnv, WAIT_TIMEOUT, until};
use std::io::Read;
use std::net::{Ipv4Addr, TcpListener};
use std::time::Instant;

/// Each transfer has 8 MiB, and each limit is 1 MiB per second.
const MIN_SECONDS: f64 = 7.5;
const VOLUME: &str = "
      volumeMounts: [{name: data, mountPath: /data}]
  volumes:
    - name: data
      ephemeral: {volumeClaimTemplate: {spec: {accessModes: [ReadWriteOnce], resources: {requests: {storage: 64Mi}}}}}";

#[test]
fn the_disks_and_the_network_cards_of_a_node_keep_to_their_limits() -> Result<()> {
    let outside = TcpListener::bind((Ipv4Addr::LOCALHOST, 0))?;
    let port = outside.local_addr()?.port();
    let receiver = std::thread::spawn(move || outside.accept()?.0.read_exact(&mut vec![0; 8 << 20]));
    let flags = ["--vm-disk-bandwidth=1Mi", "--vm-network-bandwidth=1Mi", &format!("--node-allow-host-port={port}")];
    let env = TestEnv::new(Artifacts::from_environment()?, &flags)?;
    let kubectl = env.cluster("limited", &[])?;
    let client_command = "command: [sleep, '1000']\n      resources: {requests: {cpu: 600m}}";
    kubectl.apply(&MANIFEST.replace(client_command, &format!("{client_command}{VOLUME}")))?;
    kubectl.wait(&["pod", "--all"], "--for=condition=Ready")?;
    let run = |pod: &str, script: &str| kubectl.run(&["exec", pod, "--", "sh", "-c", script]);
    let write = "dd if=/dev/zero bs=1M count=8";
    run("server", &format!("{write} of=/tmp/large"))?.ok()?;
    until("the Service", WAIT_TIMEOUT, || Ok(run("client", "timeout 10 wget -q -O - http://server/")?.ok().is_ok()))?;

    for script in [
        format!("{write} of=/data/file conv=fsync"),
        format!("{write} of=/tmp/file conv=fsync"),
        "wget -q -O /dev/null http://server/large".to_owned(),
        format!("{write} | nc 10.0.2.2 {port}"),
    ] {
        let started_at = Instant::now();
        run("client", &script)?.ok()?;
        let seconds = started_at.elapsed().as_secs_f64();
        ensure!(seconds >= MIN_SECONDS, "`{script}` took only {seconds:.1} s");
        eprintln!("`{script}` took {seconds:.1} s");
    }
    receiver.join().expect("the receiver does not panic")?;
    env.run(&["cluster", "delete", "limited"])?;
    env.teardown()
}
