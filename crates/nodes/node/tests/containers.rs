//! Runs real containers. This executable is also the shim (the helper process that creates a container), so it does not
//! use the standard test harness.
//!
//! The test needs root and cgroup v2. On a cgroup v1 host it re-executes itself in a mount namespace with cgroup v2.

#![allow(clippy::unwrap_used, reason = "a test")]

use std::collections::BTreeMap;
use std::io::Write;
use std::path::{Path, PathBuf};
use std::process::{Command, ExitCode};
use std::time::Duration;
use test_support::WAIT_TIMEOUT;

use futures_util::StreamExt;
use node::container::logs::{LogOptions, Stream};
use node::container::{
    BindMount, ContainerSpec, Error, ExecSpec, ExitStatus, Resources, Runtime, RuntimeOptions, SHIM_COMMAND, Seccomp,
    Security, Session, UserSpec, pause_container, shim_main,
};
use node::image::{ImageOptions, Images, PreparedImage};
use rustix::process::Signal;
use tokio::io::{AsyncReadExt, AsyncWriteExt};

const CGROUP_MOUNT: &str = "/sys/fs/cgroup";
/// Set in the re-executed process to prevent endless recursion.
const REEXEC_ENV: &str = "CONTAINERS_TEST_INSIDE";

fn main() -> ExitCode {
    let arguments: Vec<String> = std::env::args().skip(1).collect();
    if let Some((SHIM_COMMAND, rest)) = arguments.split_first().map(|(first, rest)| (first.as_str(), rest)) {
        return ExitCode::from(u8::try_from(shim_main(rest)).unwrap_or(1));
    }
    if arguments.iter().any(|argument| argument == "--list") {
        if !arguments.iter().any(|argument| argument == "--ignored") {
            println!("containers: test");
        }
        return ExitCode::SUCCESS;
    }
    if !rustix::process::geteuid().is_root() {
        test_support::skip!("creating containers needs root");
    }
    if !Path::new(CGROUP_MOUNT).join("cgroup.controllers").exists() {
        assert!(std::env::var_os(REEXEC_ENV).is_none(), "no cgroup v2 after mounting it");
        return reexec_with_cgroup_v2();
    }
    let tokio_runtime = tokio::runtime::Builder::new_multi_thread().worker_threads(2).enable_all().build().unwrap();
    tokio_runtime.block_on(run_all());
    ExitCode::SUCCESS
}

/// Runs this program again where cgroup v2 is mounted.
fn reexec_with_cgroup_v2() -> ExitCode {
    let script = format!("mount -t cgroup2 cgroup2 {CGROUP_MOUNT} && exec \"$0\"");
    let executable = std::env::current_exe().unwrap();
    let status =
        Command::new("unshare").args(["--mount", "sh", "-c", &script]).arg(executable).env(REEXEC_ENV, "1").status();
    ExitCode::from(if status.unwrap().success() { 0 } else { 1 })
}

async fn run_all() {
    let directory = tempfile::tempdir().unwrap();
    let node = TestNode::new(directory.path()).await;
    let finished = tokio::time::timeout(Duration::from_secs(300), async {
        pod_cgroup_exists_before_the_shim_runs(&node).await;
        output_and_exit_code_are_reported(&node).await;
        container_is_isolated_from_the_node(&node).await;
        user_and_groups_are_applied(&node).await;
        exec_runs_inside_the_container(&node).await;
        terminals_carry_input_output_and_size(&node).await;
        attached_clients_share_the_output(&node).await;
        the_end_of_the_input_detaches_a_client(&node).await;
        signals_reach_the_container(&node).await;
        containers_share_the_pause_pid_namespace(&node).await;
        read_only_mounts_reject_writes(&node).await;
        container_is_confined_to_its_root(&node).await;
        volumes_and_devices_are_confined(&node).await;
        seccomp_profile_is_applied(&node).await;
        unusable_commands_fail_to_start(&node).await;
        exceeding_the_memory_limit_is_an_oom_kill(&node).await;
    });
    finished.await.expect("all tests end in time");
    assert!(node.runtime.ids().is_empty());
    assert_eq!(std::fs::read_dir(directory.path().join("run")).unwrap().count(), 0);
    assert!(!node.runtime.options().cgroup_root.join("podtest").exists());
    let mounts = std::fs::read_to_string("/proc/self/mounts").unwrap();
    assert!(!mounts.contains(directory.path().to_str().unwrap()), "{mounts}");
    let _ = std::fs::remove_dir(&node.runtime.options().cgroup_root);
}

struct TestNode {
    directory: PathBuf,
    runtime: Runtime,
    image: PreparedImage,
}

impl TestNode {
    async fn new(directory: &Path) -> Self {
        let images = Images::open(&directory.join("images"), ImageOptions::default()).unwrap();
        let imported = images
            .import_archive(build_image_archive(&["sh", "cat", "id", "sleep", "stty", "tty", "tail", "mknod"]))
            .await
            .unwrap();
        let image = images.find(&imported[0].id).unwrap();
        let cgroup_root = format!("{CGROUP_MOUNT}/containers-test-{}", std::process::id());
        let mut options = RuntimeOptions::new(directory.join("run"), directory.join("log"), cgroup_root);
        options.shim = std::env::current_exe().unwrap();
        Self { directory: directory.to_owned(), runtime: Runtime::open(options).unwrap(), image }
    }

    fn spec(&self, name: &str, script: &str) -> ContainerSpec {
        ContainerSpec {
            pod_uid: "test".into(),
            name: name.into(),
            attempt: 0,
            image: self.image.clone(),
            command: vec!["sh".into(), "-c".into(), script.into()],
            args: Vec::new(),
            env: vec![("GREETING".into(), "hello".into())],
            working_dir: None,
            user: UserSpec::default(),
            hostname: "pod".into(),
            network_namespace: None,
            ipc_namespace: None,
            pid_namespace: None,
            mounts: Vec::new(),
            resources: Resources::default(),
            security: Security::default(),
            read_only_root: false,
            tty: false,
            stdin: false,
            stdin_once: false,
            log_path: self.directory.join("log").join(format!("{name}.log")),
            sysctls: BTreeMap::new(),
        }
    }

    async fn start(&self, spec: &ContainerSpec) -> String {
        self.runtime.create_and_start(spec).await.unwrap_or_else(|error| panic!("{}: {error}", spec.name)).id
    }

    async fn log(&self, spec: &ContainerSpec, stream: Option<Stream>) -> String {
        let options = LogOptions { stream, ..LogOptions::default() };
        let mut chunks = self.runtime.logs(&spec.log_path, None, options).await.unwrap();
        let mut text = Vec::new();
        while let Some(chunk) = chunks.next().await {
            text.extend_from_slice(&chunk.unwrap());
        }
        String::from_utf8(text).unwrap()
    }

    /// Runs a container to completion and returns its status and output.
    async fn run(&self, spec: &ContainerSpec) -> (ExitStatus, String) {
        // An earlier run of the same name wrote to the same log.
        let _ = std::fs::remove_file(&spec.log_path);
        let id = self.start(spec).await;
        let status = self.wait(&id).await;
        // The order between the two streams is not deterministic.
        let mut log = self.log(spec, Some(Stream::Stdout)).await;
        log.push_str(&self.log(spec, Some(Stream::Stderr)).await);
        self.runtime.remove(&id).await.unwrap();
        (status, log)
    }

    async fn wait(&self, id: &str) -> ExitStatus {
        tokio::time::timeout(WAIT_TIMEOUT, self.runtime.wait(id)).await.expect("the container ends").unwrap()
    }

    async fn exec(&self, id: &str, script: &str) -> (i32, String, String) {
        let spec = ExecSpec { command: vec!["sh".into(), "-c".into(), script.into()], ..ExecSpec::default() };
        let mut session = self.runtime.exec(id, &spec).await.unwrap();
        let (mut stdout, mut stderr) = (String::new(), String::new());
        session.stdout.take().unwrap().read_to_string(&mut stdout).await.unwrap();
        session.stderr.take().unwrap().read_to_string(&mut stderr).await.unwrap();
        (wait_for_exit(&session).await.code, stdout, stderr)
    }
}

async fn wait_for_exit(session: &Session) -> ExitStatus {
    tokio::time::timeout(WAIT_TIMEOUT, session.control().wait()).await.expect("the process ends").unwrap()
}

/// Reads until the output contains `text`.
async fn read_until(reader: &mut (impl AsyncReadExt + Unpin), text: &str) {
    let mut output = String::new();
    while !output.contains(text) {
        let mut chunk = [0; 256];
        let count = tokio::time::timeout(WAIT_TIMEOUT, reader.read(&mut chunk)).await;
        let count = count.unwrap_or_else(|_| panic!("{text:?} timed out; received {output:?}")).unwrap();
        assert!(count > 0, "ended after {output:?} without {text:?}");
        output.push_str(&String::from_utf8_lossy(&chunk[..count]));
    }
}

/// The Pod's cgroup must exist before the shim runs, because concurrent shims would race to create it.
async fn pod_cgroup_exists_before_the_shim_runs(node: &TestNode) {
    let root = &node.runtime.options().cgroup_root;
    assert!(!root.exists(), "the cgroup root does not exist yet");
    let (shim, marker_file) = (node.directory.join("shim"), node.directory.join("seen"));
    let script = format!("#!/bin/sh\ntest -d {}/podfirst && : > {}\nexit 1\n", root.display(), marker_file.display());
    std::fs::write(&shim, script).unwrap();
    std::fs::set_permissions(&shim, std::os::unix::fs::PermissionsExt::from_mode(0o700)).unwrap();
    let options = RuntimeOptions { shim, ..node.runtime.options().clone() };
    let spec = ContainerSpec { pod_uid: "first".into(), ..node.spec("first", "exit 0") };
    Runtime::open(options).unwrap().create_and_start(&spec).await.unwrap_err();
    assert!(marker_file.exists());
}

async fn output_and_exit_code_are_reported(node: &TestNode) {
    let spec = node.spec("output", "echo $GREETING; echo bad >&2; printf end; exit 7");
    let id = node.start(&spec).await;
    let status = node.wait(&id).await;
    assert_eq!((status.code, status.signal, status.oom_killed), (7, None, false));
    assert_eq!(node.log(&spec, Some(Stream::Stdout)).await, "hello\nend");
    assert_eq!(node.log(&spec, Some(Stream::Stderr)).await, "bad\n");
    assert!(!node.runtime.is_running(&id));
    assert!(matches!(node.runtime.exec(&id, &ExecSpec::default()).await, Err(Error::NotRunning(_))));
    node.runtime.signal(&id, Signal::TERM).unwrap();
    node.runtime.remove(&id).await.unwrap();
    assert!(matches!(node.runtime.wait(&id).await, Err(Error::NotFound(_))));
}

async fn container_is_isolated_from_the_node(node: &TestNode) {
    let mut spec = node.spec(
        "isolation",
        "echo pid $$; cat /proc/sys/kernel/hostname; pwd; echo /proc/[0-9]*; \
         cat /proc/kcore; echo x > /proc/sys/kernel/hostname; echo x > /sys/x; echo home $HOME",
    );
    spec.working_dir = Some("/new/place".into());
    let (status, log) = node.run(&spec).await;
    assert_eq!(status.code, 0, "{log}");
    assert!(log.contains("pid 1\npod\n/new/place\n/proc/1\n"), "{log}");
    assert!(log.contains("home /root\n"), "{log}");
    assert_eq!(log.matches("Read-only file system").count(), 2, "{log}");
}

async fn user_and_groups_are_applied(node: &TestNode) {
    let mut spec = node.spec("users", "id -u; id -g; id -G; cat /proc/self/status");
    spec.user = UserSpec { uid: Some(33), supplemental_groups: vec![4000], ..UserSpec::default() };
    spec.security.no_new_privileges = true;
    spec.security.drop_capabilities = vec!["ALL".into()];
    let (_, log) = node.run(&spec).await;
    assert!(log.starts_with("33\n34\n34 50 4000\n"), "{log}");
    assert!(log.contains("NoNewPrivs:\t1") && log.contains("CapBnd:\t0000000000000000"), "{log}");
    spec.user = UserSpec::default();
    spec.image.config.user = "web:logs".into();
    let (_, log) = node.run(&spec).await;
    assert!(log.contains("33\n50\n"), "{log}");
    spec.image.config.user = "nobody".into();
    // The error must arrive even if the shim exits immediately.
    for _ in 0..40 {
        let error = node.runtime.create_and_start(&spec).await.unwrap_err().to_string();
        assert_eq!(error, "unable to find user nobody: no matching entries in passwd file");
    }
}

async fn exec_runs_inside_the_container(node: &TestNode) {
    let spec = node.spec("exec", "exec sleep 1000");
    let id = node.start(&spec).await;
    let (code, stdout, stderr) =
        node.exec(&id, "cat /proc/sys/kernel/hostname; cat /proc/1/comm; echo $GREETING; echo e >&2; exit 3").await;
    assert_eq!((code, stdout.as_str(), stderr.as_str()), (3, "pod\nsleep\nhello\n", "e\n"));
    // Closing stdin delivers EOF.
    let cat = ExecSpec { command: vec!["cat".into()], tty: false, stdin: true };
    let mut session = node.runtime.exec(&id, &cat).await.unwrap();
    let large_input = vec![b'x'; 300_000];
    let mut stdin = session.stdin.take().unwrap();
    let write = async {
        stdin.write_all(&large_input).await.unwrap();
        drop(stdin);
    };
    let mut echoed = Vec::new();
    let (_, read) = tokio::join!(write, session.stdout.as_mut().unwrap().read_to_end(&mut echoed));
    assert_eq!(read.unwrap(), large_input.len());
    assert_eq!(wait_for_exit(&session).await.code, 0);
    // An exec process can be killed.
    let sleep = ExecSpec { command: vec!["sleep".into(), "1000".into()], ..ExecSpec::default() };
    let session = node.runtime.exec(&id, &sleep).await.unwrap();
    session.control().signal(Signal::KILL).unwrap();
    assert_eq!(wait_for_exit(&session).await.code, 137);
    let missing = ExecSpec { command: vec!["nothing".into()], ..ExecSpec::default() };
    let error = node.runtime.exec(&id, &missing).await.err().unwrap().to_string();
    assert_eq!(error, "exec: \"nothing\": executable file not found in $PATH");
    // Concurrent execs.
    let outputs = [0, 1, 2, 3].map(|number| {
        let id = &id;
        async move { node.exec(id, &format!("echo {number}")).await.1 }
    });
    let outputs = futures_util::future::join_all(outputs).await;
    assert_eq!(outputs, ["0\n", "1\n", "2\n", "3\n"]);
    node.runtime.remove(&id).await.unwrap();
}

async fn containers_share_the_pause_pid_namespace(node: &TestNode) {
    let log = node.directory.join("log").join("pause.log");
    let mut pause = pause_container(node.runtime.options(), "test".into(), None, log);
    // Lowering the score needs CAP_SYS_RESOURCE, which root may lack here.
    pause.resources.oom_score_adj = None;
    // Unlike the node agent, this executable is dynamically linked.
    for libraries in ["/lib", "/lib64", "/usr/lib"].map(PathBuf::from).into_iter().filter(|path| path.is_dir()) {
        let (source, target) = (libraries.clone(), libraries);
        pause.mounts.push(BindMount { source, sub_path: PathBuf::new(), target, read_only: true });
    }
    let pause = node.start(&pause).await;
    let mut spec = node.spec("first", "exec sleep 1234");
    spec.pid_namespace = Some(node.runtime.namespace(&pause, "pid").unwrap());
    let first = node.start(&spec).await;
    let script = "(sleep 0 &); sleep 1; cat /proc/*/cmdline /proc/*/stat; cat /proc/1/environ";
    let (_, output) =
        node.run(&ContainerSpec { pid_namespace: spec.pid_namespace.clone(), ..node.spec("second", script) }).await;
    assert!(output.contains("pause\0") && output.contains("sleep\x001234"), "all processes are visible: {output:?}");
    assert!(!output.contains(") Z "), "orphans are reaped: {output:?}");
    assert!(output.contains("/proc/1/environ: Permission denied"), "PID 1 cannot be inspected: {output:?}");
    // The other containers survive the exit of one.
    assert!(node.runtime.is_running(&first) && node.runtime.is_running(&pause));
    node.runtime.remove(&first).await.unwrap();
    node.runtime.remove(&pause).await.unwrap();
}

async fn terminals_carry_input_output_and_size(node: &TestNode) {
    let mut spec = node.spec("terminal", "tty; read line; echo \"got $line\"; exit 4");
    (spec.tty, spec.stdin) = (true, true);
    let id = node.start(&spec).await;
    let mut session = node.runtime.attach(&id, true).unwrap();
    assert!(session.stderr.is_none());
    // An exec session has its own terminal and window size.
    let shell = ExecSpec { command: vec!["sh".into()], tty: true, stdin: true };
    let mut exec_session = node.runtime.exec(&id, &shell).await.unwrap();
    exec_session.control().resize(100, 30).unwrap();
    exec_session.stdin.as_mut().unwrap().write_all(b"stty size; exit 6\n").await.unwrap();
    read_until(exec_session.stdout.as_mut().unwrap(), "30 100").await;
    assert_eq!(wait_for_exit(&exec_session).await.code, 6);
    session.stdin.as_mut().unwrap().write_all(b"word\n").await.unwrap();
    read_until(session.stdout.as_mut().unwrap(), "got word").await;
    assert_eq!(node.wait(&id).await.code, 4);
    assert_eq!(wait_for_exit(&session).await.code, 4);
    let log = node.log(&spec, None).await;
    assert!(log.starts_with("/dev/pts/0\r\n") && log.contains("got word"), "{log}");
    node.runtime.remove(&id).await.unwrap();
}

async fn attached_clients_share_the_output(node: &TestNode) {
    let mut spec =
        node.spec("attach", "while read line; do echo \"out $line\"; echo \"err $line\" >&2; done; echo over");
    (spec.stdin, spec.stdin_once) = (true, true);
    let id = node.start(&spec).await;
    let mut watcher = node.runtime.attach(&id, false).unwrap();
    let mut session = node.runtime.attach(&id, true).unwrap();
    assert!(watcher.stdin.is_none());
    let mut stdin = session.stdin.take().unwrap();
    stdin.write_all(b"1\n").await.unwrap();
    read_until(session.stdout.as_mut().unwrap(), "out 1\n").await;
    read_until(session.stderr.as_mut().unwrap(), "err 1\n").await;
    drop(stdin);
    // All attached clients receive the final output.
    read_until(watcher.stdout.as_mut().unwrap(), "out 1\nover\n").await;
    let mut rest = String::new();
    session.stdout.take().unwrap().read_to_string(&mut rest).await.unwrap();
    assert_eq!(rest, "over\n");
    assert_eq!(node.wait(&id).await.code, 0);
    node.runtime.remove(&id).await.unwrap();
}

async fn the_end_of_the_input_detaches_a_client(node: &TestNode) {
    let mut spec = node.spec("detach", "while read line; do echo \"got $line\"; done");
    spec.stdin = true;
    let id = node.start(&spec).await;
    for word in ["first", "second"] {
        let mut session = node.runtime.attach(&id, true).unwrap();
        session.stdin.as_mut().unwrap().write_all(format!("{word}\n").as_bytes()).await.unwrap();
        read_until(session.stdout.as_mut().unwrap(), &format!("got {word}\n")).await;
        session.stdin = None;
        assert_eq!(session.stdout.unwrap().read(&mut [0]).await.unwrap(), 0);
        assert!(node.runtime.is_running(&id));
    }
    node.runtime.remove(&id).await.unwrap();
}

async fn signals_reach_the_container(node: &TestNode) {
    let spec = node.spec("signals", "trap 'exit 5' TERM; echo ready; while :; do sleep 0.05; done");
    let id = node.start(&spec).await;
    let options = LogOptions { follow: true, ..LogOptions::default() };
    let mut log = node.runtime.logs(&spec.log_path, Some(&id), options).await.unwrap();
    let first = tokio::time::timeout(WAIT_TIMEOUT, log.next()).await.unwrap().unwrap().unwrap();
    assert_eq!(&first[..], b"ready\n");
    node.runtime.signal(&id, Signal::TERM).unwrap();
    assert_eq!(node.wait(&id).await.code, 5);
    // Following ends with the container.
    assert!(tokio::time::timeout(WAIT_TIMEOUT, log.next()).await.unwrap().is_none());
    node.runtime.remove(&id).await.unwrap();

    let id = node.start(&node.spec("killed", "sleep 1000 & sleep 1000")).await;
    node.runtime.kill_all(&id).unwrap();
    let status = node.wait(&id).await;
    assert_eq!((status.code, status.signal, status.oom_killed), (137, Some(9), false));
    node.runtime.remove(&id).await.unwrap();
    // Removing a running container kills it.
    let id = node.start(&node.spec("removed", "sleep 1000")).await;
    node.runtime.remove(&id).await.unwrap();
}

async fn read_only_mounts_reject_writes(node: &TestNode) {
    let data = node.directory.join("data");
    std::fs::create_dir_all(data.join("in")).unwrap();
    std::fs::write(data.join("in/file"), "content\n").unwrap();
    let mount = |target: &str, read_only| bind_mount(data.join("in"), target, read_only);
    let mut spec = node.spec(
        "mounts",
        "cat /data/file; echo new > /data/made; echo x > /fixed/made; echo x > /root-file && cat /root-file",
    );
    spec.mounts = vec![mount("/data", false), mount("/fixed", true)];
    let (_, log) = node.run(&spec).await;
    assert!(log.contains("content\n") && log.contains("x\n"), "{log}");
    assert_eq!(log.matches("Read-only file system").count(), 1, "{log}");
    assert_eq!(std::fs::read_to_string(data.join("in/made")).unwrap(), "new\n");
    spec.read_only_root = true;
    let (_, log) = node.run(&spec).await;
    assert_eq!(log.matches("Read-only file system").count(), 2, "{log}");
    // The image is unchanged.
    assert!(!image_contains(&node.image, "root-file"));
}

/// Checks capabilities, masked paths and confinement to the root directory.
async fn container_is_confined_to_its_root(node: &TestNode) {
    let script = "cat /proc/self/status; cat /proc/self/mounts; echo null > /dev/null";
    let mut spec = node.spec("confinement", script);
    let (_, log) = node.run(&spec).await;
    // The 13 default capabilities, for root.
    assert!(log.contains("CapInh:\t0000000000000000\nCapPrm:\t00000000a00425fb\nCapEff:\t00000000a00425fb"), "{log}");
    assert!(log.contains("CapBnd:\t00000000a00425fb\nCapAmb:\t0000000000000000\nNoNewPrivs:\t0"), "{log}");
    assert!(log.contains("tmpfs /sys/firmware tmpfs ro,") && log.contains("proc /proc/sys proc ro,"), "{log}");
    // The root is the overlay, and the node's mounts are not visible.
    assert!(log.contains("overlay / overlay") && !log.contains(" /run ") && !log.contains("/dev/null: "), "{log}");
    spec.command = ["sh", "-c", "cat /proc/self/status; echo again > /dev/stdout"].map(str::to_owned).into();
    spec.user.uid = Some(33);
    let (_, log) = node.run(&spec).await;
    assert!(log.contains("CapPrm:\t0000000000000000\nCapEff:\t0000000000000000\nCapBnd:\t00000000a00425fb"), "{log}");
    assert!(log.contains("\nagain\n"), "{log}");

    // Dangling and escaping symlinks in the image resolve within the root.
    let data = node.directory.join("bound");
    std::fs::write(&data, "bound\n").unwrap();
    let mut spec = node.spec("links", "cat /nowhere; cat /missing/place; cat /etc/bound");
    let mount = |target: &str| bind_mount(data.clone(), target, true);
    spec.mounts = vec![mount("/nowhere"), mount("/out/etc/bound")];
    let (_, log) = node.run(&spec).await;
    assert_eq!(log, "bound\nbound\nbound\n");
    assert!(!Path::new("/etc/bound").exists());

    // An inherited descriptor cannot be used as the working directory.
    for number in 3..10 {
        let mut spec = node.spec("way-out", "pwd; ls");
        spec.working_dir = Some(format!("/proc/self/fd/{number}").into());
        let error = node.runtime.create_and_start(&spec).await.unwrap_err().to_string();
        assert!(error.starts_with(&format!("chdir to /proc/self/fd/{number}: ")), "{error}");
    }
}

fn bind_mount(source: PathBuf, target: &str, read_only: bool) -> BindMount {
    BindMount { source, sub_path: PathBuf::new(), target: target.into(), read_only }
}

/// Symlinks cannot escape a volume, and an unprivileged container cannot open the device nodes that it creates.
async fn volumes_and_devices_are_confined(node: &TestNode) {
    let volume = node.directory.join("volume");
    std::fs::create_dir(&volume).unwrap();
    std::os::unix::fs::symlink("/", volume.join("out")).unwrap();
    std::fs::write(volume.join("file"), "in the volume\n").unwrap();
    let mut spec = node.spec("volumes", "cat /seen/file; : > /seen/made; pwd");
    spec.mounts = vec![bind_mount(volume.clone(), "/seen", false)];
    spec.mounts[0].sub_path = "out".into();
    spec.working_dir = Some("/seen/new/place".into());
    let (_, log) = node.run(&spec).await;
    assert_eq!(log, "in the volume\n/seen/new/place\n");
    assert!(volume.join("made").exists() && volume.join("new/place").exists() && !Path::new("/made").exists());

    // A new subPath inherits the volume's permissions.
    std::fs::set_permissions(&volume, std::os::unix::fs::PermissionsExt::from_mode(0o2777)).unwrap();
    let mut spec = node.spec("made", "echo written > /made/by/file && cat /made/by/file");
    spec.mounts = vec![bind_mount(volume.clone(), "/made/by", false)];
    spec.mounts[0].sub_path = "a/b".into();
    spec.user.uid = Some(33);
    assert_eq!(node.run(&spec).await.1, "written\n");

    let mut spec = node.spec("devices", "mknod /own c 1 3 && echo x > /own; echo x > /dev/null && echo $?");
    spec.security.add_capabilities = vec!["MKNOD".into()];
    let (_, log) = node.run(&spec).await;
    assert!(log.starts_with("0\n") && log.contains("/own: Permission denied"), "{log}");
    let script = "for dir in /dev /dev/shm /volume; do mknod $dir/own c 1 3 && echo x > $dir/own; done";
    let mut in_mounts = node.spec("mounted-devices", script);
    in_mounts.security.add_capabilities = vec!["MKNOD".into()];
    in_mounts.mounts = vec![bind_mount(volume.clone(), "/volume", false)];
    let (_, log) = node.run(&in_mounts).await;
    assert_eq!(log.matches("/own: Permission denied").count(), 3, "{log}");
    spec.security.privileged = true;
    let (_, log) = node.run(&spec).await;
    assert_eq!(log, "0\n");

    // Only a privileged container sees the node's cgroups.
    let cgroup_root = node.runtime.options().cgroup_root.display();
    let mut spec = node.spec("cgroups", &format!("test -d {cgroup_root}; echo $?"));
    assert_eq!(node.run(&spec).await.1, "1\n");
    spec.security.privileged = true;
    assert_eq!(node.run(&spec).await.1, "0\n");
}

fn image_contains(image: &PreparedImage, path: &str) -> bool {
    image.layers.iter().any(|layer| layer.join(path).exists())
}

async fn seccomp_profile_is_applied(node: &TestNode) {
    let mut spec = node.spec("filter", "cat /proc/self/status");
    let (_, log) = node.run(&spec).await;
    assert!(log.contains("Seccomp:\t0"), "{log}");
    spec.security.seccomp = Seccomp::RuntimeDefault;
    let (status, log) = node.run(&spec).await;
    assert!(status.code == 0 && log.contains("Seccomp:\t2"), "{log}");
}

async fn unusable_commands_fail_to_start(node: &TestNode) {
    let mut spec = node.spec("failures", "");
    for (command, expected) in [
        ("nothing", "exec: \"nothing\": executable file not found in $PATH"),
        ("/nothing", "exec: \"/nothing\": stat /nothing: no such file or directory"),
        ("/etc", "exec: \"/etc\": is a directory"),
        ("/etc/passwd", "exec: \"/etc/passwd\": permission denied"),
    ] {
        spec.command = vec![command.into()];
        let error = node.runtime.create_and_start(&spec).await.unwrap_err();
        assert!(matches!(error, Error::Start(_)));
        assert_eq!(error.to_string(), expected);
    }
}

async fn exceeding_the_memory_limit_is_an_oom_kill(node: &TestNode) {
    let controllers = std::fs::read_to_string(Path::new(CGROUP_MOUNT).join("cgroup.controllers")).unwrap();
    if !controllers.split_whitespace().any(|controller| controller == "memory") {
        test_support::skip_check("the memory limit needs the memory controller of cgroup v2");
        return;
    }
    let mut spec = node.spec("memory", "tail /dev/zero");
    spec.resources.memory_limit = Some(16 << 20);
    let (status, log) = node.run(&spec).await;
    assert!(status.oom_killed, "{status:?} {log}");
    assert_eq!(status.code, 137);
}

/// Builds a `docker save` archive from programs of this host and their libraries.
fn build_image_archive(programs: &[&str]) -> std::fs::File {
    let mut layer = tar::Builder::new(Vec::new());
    let mut added_libraries = std::collections::BTreeSet::new();
    for program in programs {
        let path = ["/bin", "/usr/bin"].map(|directory| Path::new(directory).join(program));
        let path =
            path.into_iter().find(|path| path.exists()).unwrap_or_else(|| panic!("this machine has no {program}"));
        let libraries = Command::new("ldd").arg(&path).output().unwrap();
        let libraries = String::from_utf8(libraries.stdout).unwrap();
        let libraries = libraries.split_whitespace().filter(|word| word.starts_with('/')).map(PathBuf::from);
        for source in libraries {
            if added_libraries.insert(source.clone()) {
                append_file(&mut layer, source.strip_prefix("/").unwrap(), &std::fs::read(&source).unwrap(), 0o755);
            }
        }
        append_file(&mut layer, &Path::new("bin").join(program), &std::fs::read(&path).unwrap(), 0o755);
    }
    let passwd = b"root:x:0:0:root:/root:/bin/sh\nweb:x:33:34:web:/srv:/bin/sh\n";
    append_file(&mut layer, Path::new("etc/passwd"), passwd, 0o644);
    append_file(&mut layer, Path::new("etc/group"), b"root:x:0:\nweb:x:34:\nlogs:x:50:web\n", 0o644);
    for (path, target) in [("nowhere", "missing/place"), ("out", "../../../../../..")] {
        let mut header = tar::Header::new_gnu();
        header.set_entry_type(tar::EntryType::Symlink);
        header.set_size(0);
        header.set_mode(0o777);
        header.set_uid(0);
        header.set_gid(0);
        layer.append_link(&mut header, path, target).unwrap();
    }
    let layer = layer.into_inner().unwrap();
    let diff_id = node::image::Digest::of(&layer);
    let config = serde_json::json!({
        "os": "linux", "architecture": "amd64", "config": {}, "rootfs": { "type": "layers", "diff_ids": [diff_id] },
    });
    let manifest = serde_json::json!([{ "Config": "config.json", "RepoTags": ["test:1"], "Layers": ["layer.tar"] }]);
    let mut archive = tar::Builder::new(Vec::new());
    append_file(&mut archive, Path::new("layer.tar"), &layer, 0o644);
    append_file(&mut archive, Path::new("config.json"), config.to_string().as_bytes(), 0o644);
    append_file(&mut archive, Path::new("manifest.json"), manifest.to_string().as_bytes(), 0o644);
    let mut file = tempfile::tempfile().unwrap();
    file.write_all(&archive.into_inner().unwrap()).unwrap();
    file
}

fn append_file(archive: &mut tar::Builder<Vec<u8>>, path: &Path, content: &[u8], mode: u32) {
    let mut header = tar::Header::new_gnu();
    header.set_size(content.len() as u64);
    header.set_mode(mode);
    header.set_uid(0);
    header.set_gid(0);
    archive.append_data(&mut header, path, content).unwrap();
}
