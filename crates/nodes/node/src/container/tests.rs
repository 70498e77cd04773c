//! Unit tests of the runtime. `tests/containers.rs` runs real containers.
//!
//! Most tests check the *plan*: the validated configuration that the runtime derives from a container's spec, and
//! passes to the helper process (the *shim*) that creates the container.

use std::collections::BTreeMap;
use std::ffi::OsString;
use std::os::unix::ffi::OsStringExt;
use std::path::PathBuf;

use rustix::thread::CapabilitySet;

use super::cgroup::limit_files;
use super::container::pump_output;
use super::launch::try_accept;
use super::logs::LogWriter;
use super::plan::{Plan, build_plan};
use super::process::describe_exec_error;
use super::runtime::parse_stop_signal;
use super::user::{ResolvedUser, UserRequest, resolve};
use super::{
    BindMount, ContainerSpec, Error, Invocation, PodSettings, Resources, RuntimeOptions, Seccomp, Security, UserSpec,
    seccomp,
};
use crate::image::PreparedImage;
use oci::ImageConfig;

fn base_spec() -> ContainerSpec {
    let words = |text: &str| text.split(' ').map(str::to_owned).collect::<Vec<_>>();
    ContainerSpec {
        pod_uid: "1-2".into(),
        name: "main".into(),
        attempt: 0,
        image: PreparedImage {
            id: "sha256:0".into(),
            repo_digest: None,
            config: ImageConfig {
                entrypoint: words("/entry -e"),
                cmd: words("default args"),
                env: words("PATH=/image A=image B=image"),
                working_dir: "/srv".into(),
                ..ImageConfig::default()
            },
            layers: Vec::new(),
            size: 0,
        },
        command: Vec::new(),
        args: Vec::new(),
        env: vec![("B".into(), "pod".into()), ("C".into(), "x=y".into())],
        working_dir: None,
        user: UserSpec::default(),
        hostname: "web".into(),
        network_namespace: Some("/run/netns/web".into()),
        ipc_namespace: None,
        pid_namespace: None,
        mounts: Vec::new(),
        resources: Resources::default(),
        security: Security::default(),
        read_only_root: false,
        tty: false,
        stdin: false,
        stdin_once: false,
        log_path: "/log".into(),
        sysctls: BTreeMap::new(),
    }
}

fn plan_for(spec: &ContainerSpec) -> Plan {
    build_plan(spec, &PodSettings::default(), &RuntimeOptions::new("/run/c", "/log", "/sys/fs/cgroup/pods"), "id")
        .unwrap()
}

fn expect_invalid(spec: &ContainerSpec) -> String {
    let options = RuntimeOptions::new("/run/c", "/log", "/sys/fs/cgroup/pods");
    match build_plan(spec, &PodSettings::default(), &options, "id") {
        Err(Error::Invalid(message)) => message,
        other => panic!("{other:?}"),
    }
}

fn spec_with(change: impl FnOnce(&mut ContainerSpec)) -> ContainerSpec {
    let mut spec = base_spec();
    change(&mut spec);
    spec
}

#[test]
fn command_and_args_replace_entrypoint_and_cmd() {
    let args = |command: &[&str], args: &[&str]| {
        let to_strings = |words: &[&str]| words.iter().map(|word| (*word).to_owned()).collect();
        let spec = spec_with(|spec| (spec.command, spec.args) = (to_strings(command), to_strings(args)));
        plan_for(&spec).process.arguments
    };
    assert_eq!(args(&[], &[]), ["/entry", "-e", "default", "args"]);
    assert_eq!(args(&[], &["a"]), ["/entry", "-e", "a"]);
    assert_eq!(args(&["c"], &[]), ["c"]);
    assert_eq!(args(&["c"], &["a"]), ["c", "a"]);
    let no_command = spec_with(|spec| spec.image.config = ImageConfig::default());
    assert_eq!(expect_invalid(&no_command), "no command specified");
}

#[test]
fn pod_environment_overrides_image_environment() {
    let environment = |pairs: &[(&str, &str)]| {
        pairs.iter().map(|(name, value)| ((*name).to_owned(), OsString::from(*value))).collect::<BTreeMap<_, _>>()
    };
    let expected = [("A", "image"), ("B", "pod"), ("C", "x=y"), ("HOSTNAME", "web"), ("PATH", "/image")];
    assert_eq!(plan_for(&base_spec()).process.environment, environment(&expected));
    let without_image_env = spec_with(|spec| spec.image.config.env.clear());
    assert!(plan_for(&without_image_env).process.environment["PATH"].to_str().unwrap().starts_with("/usr/local/sbin:"));
}

#[test]
fn bytes_that_are_not_utf8_reach_the_shim() {
    let value = OsString::from_vec(b"a\xff".to_vec());
    let invocation =
        Invocation { command: vec!["c".into()], args: vec![value.clone()], env: vec![("B".into(), value.clone())] };
    let pod = PodSettings { invocation: Some(invocation), ..PodSettings::default() };
    let mount =
        BindMount { source: "/v".into(), sub_path: PathBuf::from(&value), target: "/m".into(), read_only: false };
    let spec = spec_with(|spec| spec.mounts = vec![mount]);
    let plan = build_plan(&spec, &pod, &RuntimeOptions::new("/run/c", "/log", "/sys/fs/cgroup/pods"), "id").unwrap();
    let received: Plan = serde_json::from_slice(&serde_json::to_vec(&plan).unwrap()).unwrap();
    assert_eq!(received.process.arguments[1], value);
    assert_eq!(received.process.environment["B"], value);
    assert_eq!(received.bind_mounts[0].sub_path, PathBuf::from(value));
}

#[test]
fn a_failed_exec_names_the_variable() {
    for (variable, kind) in [
        ("KEY=hunter\0", std::io::ErrorKind::InvalidInput),
        ("KEY=hunter-is-the-longest", std::io::ErrorKind::ArgumentListTooLong),
    ] {
        let spec = spec_with(|spec| spec.image.config.env.push(variable.to_owned()));
        let message = describe_exec_error(&plan_for(&spec).process, &std::io::Error::from(kind));
        assert!(message.contains("\"KEY\"") && !message.contains("hunter"), "{message}");
    }
}

#[test]
fn working_directory_defaults_to_the_image_and_then_to_root() {
    let directory = |spec: &ContainerSpec| plan_for(spec).process.working_directory;
    assert_eq!(directory(&base_spec()), PathBuf::from("/srv"));
    assert_eq!(directory(&spec_with(|spec| spec.working_dir = Some("/pod".into()))), PathBuf::from("/pod"));
    assert_eq!(directory(&spec_with(|spec| spec.image.config.working_dir.clear())), PathBuf::from("/"));
    expect_invalid(&spec_with(|spec| spec.working_dir = Some("pod".into())));
}

#[test]
fn capabilities_are_added_then_dropped() {
    let capabilities = |add: &[&str], drop: &[&str], privileged| {
        let to_strings = |words: &[&str]| words.iter().map(|word| (*word).to_owned()).collect();
        let spec = spec_with(|spec| {
            spec.security.add_capabilities = to_strings(add);
            spec.security.drop_capabilities = to_strings(drop);
            spec.security.privileged = privileged;
        });
        CapabilitySet::from_bits_retain(plan_for(&spec).process.capabilities)
    };
    let default = capabilities(&[], &[], false);
    assert_eq!(default.bits().count_ones(), 13);
    assert!(!default.intersects(CapabilitySet::SYS_ADMIN | CapabilitySet::MKNOD));
    let expected = CapabilitySet::CHOWN | CapabilitySet::NET_ADMIN;
    assert_eq!(capabilities(&["NET_ADMIN", "cap_chown"], &["ALL"], false), expected);
    assert_eq!(capabilities(&["ALL"], &[], false), CapabilitySet::all());
    assert_eq!(capabilities(&["ALL"], &["CHOWN"], false), CapabilitySet::all() - CapabilitySet::CHOWN);
    assert_eq!(capabilities(&[], &["ALL"], false), CapabilitySet::empty());
    assert_eq!(capabilities(&[], &["ALL"], true), CapabilitySet::all());
    expect_invalid(&spec_with(|spec| spec.security.add_capabilities = vec!["FLY".into()]));
}

#[test]
fn mounts_are_sorted_parents_first() {
    let mount = |target: &str| BindMount {
        source: "/node".into(),
        sub_path: PathBuf::new(),
        target: target.into(),
        read_only: false,
    };
    let spec = spec_with(|spec| spec.mounts = vec![mount("/data/inner/most"), mount("/data"), mount("/data/inner")]);
    let targets: Vec<_> = plan_for(&spec).bind_mounts.into_iter().map(|bind| bind.target).collect();
    assert_eq!(targets, ["/data", "/data/inner", "/data/inner/most"].map(PathBuf::from));
    expect_invalid(&spec_with(|spec| spec.mounts = vec![mount("relative")]));
    expect_invalid(&spec_with(|spec| spec.mounts = vec![mount("/")]));
}

#[test]
fn resources_map_to_cgroup_files() {
    let resources = Resources {
        cpu_shares: Some(1024),
        cpu_quota: Some(50_000),
        memory_limit: Some(16 << 20),
        pids_limit: Some(64),
        oom_score_adj: Some(2000),
    };
    let expected = [
        ("memory.max", "16777216"),
        ("memory.swap.max", "0"),
        ("memory.oom.group", "1"),
        ("cpu.weight", "39"),
        ("cpu.max", "50000 100000"),
        ("pids.max", "64"),
    ];
    assert_eq!(limit_files(&resources), expected.map(|(file, value)| (file, value.to_owned())));
    assert!(limit_files(&Resources::default()).is_empty());
    let spec = spec_with(|spec| spec.resources = resources);
    assert_eq!(plan_for(&spec).process.oom_score_adj, 1000);
}

#[test]
fn pod_uid_cannot_escape_the_cgroup_root() {
    for uid in ["", "..", "a/../../b"] {
        expect_invalid(&spec_with(|spec| spec.pod_uid = uid.into()));
    }
    assert_eq!(plan_for(&base_spec()).cgroup, PathBuf::from("/sys/fs/cgroup/pods/pod1-2/id"));
    let outside_cgroup_mount = RuntimeOptions::new("/run/c", "/log", "/other");
    assert!(
        build_plan(&base_spec(), &PodSettings::default(), &outside_cgroup_mount, "id")
            .unwrap_err()
            .to_string()
            .contains("not in the cgroup file system")
    );
}

#[test]
fn privileged_containers_are_unmasked() {
    let default_plan = plan_for(&base_spec());
    assert!(default_plan.mask_kernel_paths && !default_plan.privileged);
    let privileged = plan_for(&spec_with(|spec| spec.security.privileged = true));
    assert!(!privileged.mask_kernel_paths && privileged.privileged);
}

const PASSWD: &str =
    "root:x:0:0:root:/root:/bin/sh\nbroken\nweb:x:33:34:web:/srv/web:/bin/false\n100:x:7:7::/:/bin/sh\n";
const GROUP: &str = "root:x:0:\nwww:x:34:\nlogs:x:50:other,web\n";

fn resolve_user(
    image_user: &str,
    uid: Option<u32>,
    gid: Option<u32>,
    supplemental: &[u32],
) -> Result<ResolvedUser, String> {
    let groups = supplemental.to_vec();
    let request =
        UserRequest { image_user: image_user.into(), uid, gid, supplemental_groups: groups, ..UserRequest::default() };
    resolve(&request, PASSWD, GROUP).map_err(|error| error.to_string())
}

fn user(uid: u32, gid: u32, groups: &[u32], home: &str) -> ResolvedUser {
    ResolvedUser { uid, gid, groups: groups.to_vec(), home: home.into() }
}

#[test]
fn pod_user_overrides_image_user_and_names_resolve_through_passwd() {
    assert_eq!(resolve_user("", None, None, &[]), Ok(user(0, 0, &[0], "/root")));
    assert_eq!(resolve_user("web", None, None, &[]), Ok(user(33, 34, &[34, 50], "/srv/web")));
    assert_eq!(resolve_user("web:logs", None, None, &[9]), Ok(user(33, 50, &[9, 50], "/srv/web")));
    assert_eq!(resolve_user("33:77", None, None, &[]), Ok(user(33, 77, &[50, 77], "/srv/web")));
    assert_eq!(resolve_user("1234", None, None, &[]), Ok(user(1234, 0, &[0], "/")));
    // The pod's user does not take the image's group.
    assert_eq!(resolve_user("web:www", Some(1000), None, &[]), Ok(user(1000, 0, &[0], "/")));
    assert_eq!(resolve_user("web", Some(33), Some(5), &[]), Ok(user(33, 5, &[5, 50], "/srv/web")));
    // A numeric user is a uid, even if a user has that name.
    assert_eq!(resolve_user("100", None, None, &[]), Ok(user(100, 0, &[0], "/")));
    assert_eq!(
        resolve_user("nobody", None, None, &[]),
        Err("unable to find user nobody: no matching entries in passwd file".into())
    );
    assert!(resolve_user("web:none", None, None, &[]).unwrap_err().contains("unable to find group none"));
}

#[test]
fn ids_that_resolve_to_root_are_rejected() {
    // setresuid(2) treats this value as "unchanged".
    let range_error = Err("uids and gids must be in range 0-2147483647".to_owned());
    assert_eq!(resolve_user("4294967295", None, None, &[]), range_error);
    assert_eq!(resolve_user("", Some(u32::MAX), None, &[]), range_error);
    assert_eq!(resolve_user("web", None, None, &[u32::MAX]), range_error);
    for image_user in ["", "root", "00", "+0"] {
        let request = UserRequest { image_user: image_user.into(), non_root: true, ..UserRequest::default() };
        let error = resolve(&request, PASSWD, GROUP).unwrap_err().to_string();
        assert_eq!(error, "container has runAsNonRoot and image will run as root", "{image_user}");
    }
}

#[test]
fn only_namespaced_sysctls_are_accepted() {
    let with_sysctl = |name: &str| spec_with(|spec| spec.sysctls = [(name.to_owned(), "1".to_owned())].into());
    for namespaced in ["kernel.sem", "net.core.somaxconn", "fs.mqueue.msg_max"] {
        assert!(plan_for(&with_sysctl(namespaced)).sysctls.contains_key(namespaced), "{namespaced}");
    }
    // In the slash form, dots are part of a component.
    assert!(
        plan_for(&with_sysctl("net/ipv4/conf/eth0.1/rp_filter")).sysctls.contains_key("net.ipv4.conf.eth0/1.rp_filter")
    );
    for traversal in ["net/../kernel/core_pattern", "net.//.kernel.core_pattern"] {
        expect_invalid(&with_sysctl(traversal));
    }
    for other in ["vm.max_map_count", "kernel.core_pattern", "kernel.sem/../core_pattern"] {
        assert_eq!(
            expect_invalid(&with_sysctl(other)),
            format!("sysctl {other:?} is not in a separate kernel namespace")
        );
    }
    let mut host_namespace = with_sysctl("net.core.somaxconn");
    host_namespace.network_namespace = None;
    expect_invalid(&host_namespace);
    let mut host_namespace = with_sysctl("kernel.sem");
    host_namespace.ipc_namespace = Some("/proc/self/ns/ipc".into());
    expect_invalid(&host_namespace);
}

#[test]
fn stop_signals_are_parsed() {
    use rustix::process::Signal;
    for (name, signal) in [("SIGQUIT", Signal::QUIT), ("INT", Signal::INT), ("28", Signal::WINCH), ("", Signal::TERM)] {
        assert_eq!(parse_stop_signal(name), signal, "{name}");
    }
    for (name, number) in
        [("SIGRTMIN+3", 37), ("RTMAX-1", 63), ("RTMIN", 34), ("40", 40), ("RTMIN+31", 15), ("RTMAX1", 15)]
    {
        assert_eq!(parse_stop_signal(name).as_raw(), number, "{name}");
    }
}

#[test]
fn seccomp_filters_depend_on_capabilities() {
    let unprivileged_filters = seccomp::compile_filters(CapabilitySet::empty()).unwrap();
    assert_eq!(unprivileged_filters.len(), 2);
    let admin_filters = seccomp::compile_filters(CapabilitySet::SYS_ADMIN).unwrap();
    assert_eq!(admin_filters.len(), 1);
    assert!(admin_filters[0].len() < unprivileged_filters[1].len());
    assert_eq!(Security::default().seccomp, Seccomp::Unconfined);
}

#[tokio::test]
async fn failed_start_is_cleaned_up_and_unknown_ids_are_not_found() {
    let directory = tempfile::tempdir().unwrap();
    let mut options = RuntimeOptions::new(
        directory.path().join("run"),
        directory.path().join("log"),
        directory.path().join("cgroup/pods"),
    );
    options.cgroup_mount = directory.path().join("cgroup");
    options.shim = "/bin/false".into();
    let runtime = super::Runtime::open(options).unwrap();
    let spec = spec_with(|spec| spec.log_path = directory.path().join("log/0.log"));
    let error = runtime.create_and_start(&spec).await.unwrap_err();
    assert!(matches!(error, Error::Start(_)), "{error:?}");
    assert_eq!(std::fs::read_dir(directory.path().join("run")).unwrap().count(), 0);
    assert!(runtime.ids().is_empty());
    assert!(matches!(runtime.wait("other").await, Err(Error::NotFound(_))));
    assert!(!runtime.is_running("other"));
    runtime.remove("other").await.unwrap();
}

#[tokio::test]
async fn the_number_of_containers_is_bounded() {
    let directory = tempfile::tempdir().unwrap();
    let mut options = RuntimeOptions::new(directory.path(), directory.path(), "/sys/fs/cgroup/pods");
    options.max_containers = 0;
    let runtime = super::Runtime::open(options).unwrap();
    let error = runtime.create_and_start(&base_spec()).await.unwrap_err();
    assert!(matches!(error, Error::Limit { limit: 0, .. }), "{error:?}");
}

/// The pipe stays open, and the stop signal arrives before the first read.
#[tokio::test]
async fn stopped_pump_drains_buffered_output() {
    use tokio::io::AsyncWriteExt;
    let directory = tempfile::tempdir().unwrap();
    let path = directory.path().join("0.log");
    let (mut pipe_writer, stdout) = tokio::net::unix::pipe::pipe().unwrap();
    let lines: String = (0..5000).map(|line| format!("line {line}\n")).collect();
    pipe_writer.write_all(lines.as_bytes()).await.unwrap();
    stdout.readable().await.unwrap();
    let log = LogWriter::open(&path, 1 << 20, 2).unwrap();
    let (stop, stopped) = tokio::sync::oneshot::channel();
    stop.send(()).unwrap();
    let output = super::container::OutputChannel::new(1);
    pump_output(Some(Box::new(stdout)), None, log, output, stopped).await;
    let text = std::fs::read_to_string(&path).unwrap();
    assert_eq!(text.lines().count(), 5000);
    assert!(text.ends_with(" stdout F line 4999\n"), "{}", &text[text.len() - 40..]);
    drop(pipe_writer);
}

#[tokio::test]
async fn message_of_an_exited_shim_is_received() {
    let directory = tempfile::tempdir().unwrap();
    let path = directory.path().join("sock");
    let control = tokio::net::UnixListener::bind(&path).unwrap();
    assert!(try_accept(&control).unwrap().is_none());
    let mut shim = std::os::unix::net::UnixStream::connect(&path).unwrap();
    std::io::Write::write_all(&mut shim, b"error").unwrap();
    drop(shim);
    let mut message = String::new();
    let mut stream = try_accept(&control).unwrap().expect("a connection is pending");
    tokio::io::AsyncReadExt::read_to_string(&mut stream, &mut message).await.unwrap();
    assert_eq!(message, "error");
}

#[test]
fn strict_groups_exclude_the_memberships_in_the_image() {
    for (strict_groups, expected) in [(false, vec![5, 7, 9]), (true, vec![5, 9])] {
        let request =
            UserRequest { uid: Some(5), supplemental_groups: vec![9], strict_groups, ..UserRequest::default() };
        assert_eq!(resolve(&request, "app:x:5:5::/:", "staff:x:7:app").unwrap().groups, expected);
    }
}
