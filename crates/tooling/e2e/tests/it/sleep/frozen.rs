//! A suspension freezes the processes that have left their Pod's cgroup, and a resume resets the connections that left
//! the cluster.

use crate::volumes::shell;
use anyhow::{Context, Result, ensure};
use e2e::{IMAGE, Kubectl, TestEnv, WAIT_TIMEOUT, until};
use std::collections::HashSet;
use std::fs;
use std::net::TcpListener;
use std::time::UNIX_EPOCH;

const POD: &str = "frozen";
/// The length of a line of the manifest's script `write`.
const LINE_BYTES: usize = 32;

/// Like the entrypoint of Docker-in-Docker, this also moves the agent out of the root cgroup.
const BUSYBOX_SETUP: &str = r#"
    cd /sys/fs/cgroup
    mkdir -p init docker/job docker/paused paused
    for pid in $(pidof socialweb-node); do echo $pid > init/cgroup.procs || :; done
    echo 1 | tee paused/cgroup.freeze docker/paused/cgroup.freeze
    sh /scripts/write nested & echo $! > docker/job/cgroup.procs
    sh /scripts/write root & echo $! | tee cgroup.procs /state/root.pid
    nc -ll -p 7000 -e cat &
    sh /scripts/connect outside 10.0.2.2 $port &
    sh /scripts/connect outside-service $outside_ip 7000 &
    nsenter -t 1 -n sh /scripts/connect outside-from-node $outside_ip 7000 &
    sh /scripts/connect loopback 127.0.0.1 7000 &
    sh /scripts/connect service $frozen_ip 7000 &
    nsenter -t 1 -n sh /scripts/connect service-from-node $frozen_ip 7000 &
"#;

/// The Pod of `frozen.yaml`, and a server on the host that never sends. The cluster needs the claim `counter`.
pub(super) struct Workload {
    outside_server: TcpListener,
    writers: &'static [&'static str],
    /// The names of those that leave the cluster begin with `outside`.
    connections: &'static [&'static str],
}

/// The volume of a suspended cluster.
pub(super) struct SavedVolume {
    content: Vec<u8>,
    /// In Unix seconds.
    read_at: u64,
}

impl SavedVolume {
    pub(super) fn read(env: &TestEnv, kubectl: &Kubectl) -> Result<Self> {
        let dir = env.directory().join("state/clusters").join(kubectl.logical_cluster()?).join("volumes");
        let path = fs::read_dir(dir)?.next().context("the cluster has no volume")??.path();
        Ok(Self { content: fs::read(path)?, read_at: UNIX_EPOCH.elapsed()?.as_secs() })
    }
}

impl Workload {
    pub(super) fn new() -> Result<Self> {
        Ok(Self {
            outside_server: TcpListener::bind("127.0.0.1:0")?,
            writers: &["nested", "root"],
            connections: &[
                "outside",
                "outside-service",
                "outside-from-node",
                "loopback",
                "service",
                "service-from-node",
            ],
        })
    }

    pub(super) fn serve_flag(&self) -> Result<String> {
        Ok(format!("--node-allow-host-port={}", self.outside_server.local_addr()?.port()))
    }

    pub(super) fn start(&self, kubectl: &Kubectl) -> Result<()> {
        self.start_with(kubectl, IMAGE, BUSYBOX_SETUP)
    }

    fn start_with(&self, kubectl: &Kubectl, image: &str, setup: &str) -> Result<()> {
        let port = self.outside_server.local_addr()?.port().to_string();
        let manifest = include_str!("../manifests/frozen.yaml");
        kubectl.apply(&manifest.replace("OUTSIDE_PORT", &port).replace("POD_IMAGE", image))?;
        kubectl.wait(&["pod/frozen"], "--for=condition=Ready")?;
        let cluster_ip = |service| kubectl.output(&["get", "service", service, "-o=jsonpath={.spec.clusterIP}"]);
        let variables = format!("port={port} outside_ip={} frozen_ip={}", cluster_ip("outside")?, cluster_ip(POD)?);
        let log = || shell(kubectl, POD, "tail -n 40 /state/log; ls /state /data").unwrap_or_default();
        shell(kubectl, POD, &format!("exec > /state/log 2>&1; {variables}; touch /state/running; ({setup}) &"))?;
        let connections = self.connections.iter().map(|name| format!("/state/{name}.connection"));
        let files: Vec<_> = connections.chain(self.writers.iter().map(|name| format!("/data/{name}.lines"))).collect();
        let wait_for_files = format!("until ls {}; do sleep 1; done", files.join(" "));
        // An emulated dockerd can need longer than the timeout of one command.
        until("the writers and the connections", 3 * WAIT_TIMEOUT, || Ok(shell(kubectl, POD, &wait_for_files).is_ok()))
            .with_context(log)
    }

    /// Checks the Pod after a resume, and deletes it.
    pub(super) fn check_and_delete(&self, kubectl: &Kubectl, volume: &SavedVolume) -> Result<()> {
        self.check_connections(kubectl)?;
        self.check_writers(kubectl, volume)?;
        let script = "cd /sys/fs/cgroup; cat paused/cgroup.freeze docker/paused/cgroup.freeze
            cat /proc/$(cat /state/root.pid)/cgroup; rm /state/running";
        assert_eq!(shell(kubectl, POD, script)?, "1\n1\n0::/", "the thaw did not restore the cgroups");
        kubectl.run_ok(&["delete", "pod/frozen", "--grace-period=1"])
    }

    fn check_connections(&self, kubectl: &Kubectl) -> Result<()> {
        let external: Vec<_> = self.connections.iter().filter(|name| name.starts_with("outside")).collect();
        let mut report = String::new();
        until("the resets", WAIT_TIMEOUT, || {
            report = ended_connections(kubectl)?;
            Ok(report.matches("ended").count() >= external.len())
        })
        .with_context(|| report.clone())?;
        for name in external {
            let expected = format!("{name}.connection:cat: read error: Connection reset by peer");
            ensure!(report.contains(&expected), "{name} was not reset:\n{report}");
        }
        ensure!(report.lines().all(|line| line.starts_with("outside")), "an internal connection ended:\n{report}");
        Ok(())
    }

    /// Checks that each line with a time before the resume is in the saved volume. This also detects a process that runs
    /// before the clock is set.
    fn check_writers(&self, kubectl: &Kubectl, volume: &SavedVolume) -> Result<()> {
        let saved_lines = volume.content.chunks(LINE_BYTES).filter_map(|line| line.strip_suffix(b"\n"));
        let saved_lines: HashSet<_> = saved_lines.collect();
        let is_old = |line: &&str| {
            let time = line.split_whitespace().nth(1).and_then(|time| time.parse::<u64>().ok());
            time.is_none_or(|time| time < volume.read_at)
        };
        for name in self.writers {
            let mut lines = String::new();
            until("a write after the resume", WAIT_TIMEOUT, || {
                lines = shell(kubectl, POD, &format!("cat /data/{name}.lines"))?;
                Ok(!lines.lines().all(|line| is_old(&line)))
            })?;
            let (saved, unsaved): (Vec<_>, Vec<_>) =
                lines.lines().filter(is_old).partition(|line| saved_lines.contains(line.as_bytes()));
            // The freeze can fall between the reading of the clock and the write.
            ensure!(!saved.is_empty() && unsaved.len() <= 1, "{name} wrote after the flush: {unsaved:#?}");
        }
        Ok(())
    }
}

/// Returns lines of the form `NAME.connection:TEXT`.
fn ended_connections(kubectl: &Kubectl) -> Result<String> {
    shell(kubectl, POD, "cd /state; grep . *.connection || :")
}

mod extended {
    use super::*;
    use crate::sleep::{CLUSTER, delete_cluster};
    use e2e::{Artifacts, DebianImage, Registry};

    const DOCKER_SETUP: &str = r#"
        dockerd &
        until docker version; do sleep 2; done
        mkdir -p /image/bin
        cp -L /bin/busybox /image/bin/
        /image/bin/busybox --install /image/bin
        tar -C /image -c . | docker import - busybox
        run() { docker run --detach -v /scripts:/scripts -v /state:/state -v /data:/data "$@"; }
        run --name paused busybox sleep 9999
        docker pause paused
        run --name server busybox nc -ll -p 7000 -e cat
        server_ip=$(docker inspect --format '{{.NetworkSettings.IPAddress}}' server)
        nc -ll -p 7000 -e cat &
        run busybox sh -c "
            sh /scripts/connect outside 10.0.2.2 $port &
            sh /scripts/connect outside-service $outside_ip 7000 &
            sh /scripts/connect container $server_ip 7000 &
            sh /scripts/connect service $frozen_ip 7000 &
            sh /scripts/write docker"
    "#;

    #[test]
    fn a_container_under_dockerd_is_frozen_and_only_a_resume_resets_its_connections() -> Result<()> {
        let registry = Registry::start_public()?;
        let image = DebianImage::DOCKER.push(&registry, &DebianImage::cache_dir()?)?;
        let connections = &["outside", "outside-service", "container", "service"];
        let workload = Workload { writers: &["docker"], connections, ..Workload::new()? };
        let env = TestEnv::new(Artifacts::from_environment()?, &[&registry.serve_flag(), &workload.serve_flag()?])?;
        let kubectl = env.cluster(CLUSTER, &["--sleep-mode=suspend", "--memory=1Gi"])?;
        kubectl.apply(include_str!("../manifests/counter.yaml"))?;
        workload.start_with(&kubectl, &image, DOCKER_SETUP)?;
        let sleep = || {
            let mut result = Ok(String::new());
            until("the end of all traffic", WAIT_TIMEOUT, || {
                result = env.run(&["cluster", "sleep", CLUSTER]);
                Ok(!result.as_ref().is_err_and(|error| format!("{error:#}").contains("is open")))
            })?;
            result
        };

        // A file in the place of this directory makes the save fail after the freeze.
        let saved_directory = env.wait_for_machine()?.directory().join("saved");
        fs::write(&saved_directory, "")?;
        ensure!(sleep().is_err(), "the node was saved");
        fs::remove_file(saved_directory)?;
        until("the thaw", WAIT_TIMEOUT, || Ok(ended_connections(&kubectl).is_ok()))?;
        assert_eq!(ended_connections(&kubectl)?, "", "a cancelled suspension ended connections");

        sleep()?;
        let volume = SavedVolume::read(&env, &kubectl)?;
        workload.check_connections(&kubectl)?;
        workload.check_writers(&kubectl, &volume)?;
        let script = "cat /sys/fs/cgroup/docker/$(docker inspect --format '{{.Id}}' paused)/cgroup.freeze";
        assert_eq!(shell(&kubectl, POD, script)?, "1", "the paused container was thawed");
        delete_cluster(env)
    }
}
