//! The conformance suite for runner drivers, and tests of the container engines' command line.
//!
//! A runner is the sandbox in which build steps run, and its affordances are the permissions that they get.

use super::log::Log;
use super::{Driver, StepError, StepPaths, check, engine, prepare_job, run};
use crate::config::binding::Runner;
use crate::config::recipe::Step;
use crate::system::cgroup::Cgroups;
use crate::system::command::CancelToken;
use std::fs::{self, Permissions};
use std::os::unix::fs::PermissionsExt;
use std::path::PathBuf;
use tempfile::TempDir;

/// A workspace and a runner's TOML configuration.
struct Fixture {
    directory: TempDir,
    runner: String,
}

impl Fixture {
    fn new(runner: &str) -> Self {
        let directory = test_support::tempdir();
        fs::set_permissions(directory.path(), Permissions::from_mode(0o711)).unwrap();
        let fixture = Self { directory, runner: format!("allowed_programs = [\"sh\"]\n{runner}") };
        for name in ["workspace", "scratch"] {
            fs::create_dir(fixture.path(name)).unwrap();
        }
        super::set_owner(&fixture.path("workspace"), fixture.runner().user.ids()).unwrap();
        fixture
    }

    fn path(&self, name: &str) -> PathBuf {
        self.directory.path().join(name)
    }

    fn runner(&self) -> Runner {
        toml::from_str(&self.runner).unwrap()
    }

    /// Runs a script and returns its result and log.
    fn run(&self, script: &str, cancel: &CancelToken) -> (Result<(), StepError>, String) {
        let environment: Vec<String> =
            self.runner().environment.keys().map(|name| format!("{:?}", name.as_str())).collect();
        let secrets: Vec<String> =
            self.runner().secret_files.keys().map(|name| format!("{:?}", name.as_str())).collect();
        let names = [environment, secrets].concat().join(",");
        let mut step: Step = toml::from_str(&format!(
            "id = \"a\"\nrunner = \"b\"\nargv = [\"sh\", \"-c\", \"\"]\nrequired_environment = [{names}]"
        ))
        .unwrap();
        step.argv[2] = script.parse().unwrap();
        let mut log = Log::create(&self.path("log")).unwrap();
        let (workspace, cache, scratch) = (&*self.path("workspace"), &*self.path("cache"), &*self.path("scratch"));
        let paths = StepPaths { name: "idunn-test", workspace, cache, scratch };
        // Without cgroup v2, the runner falls back to rlimits.
        let cgroups = Cgroups::open("/sys/fs/cgroup".as_ref(), "idunn-test-steps").ok();
        let result = run(&self.runner(), &step, None, paths, cgroups.as_ref(), &mut log, cancel);
        (result, fs::read_to_string(self.path("log")).unwrap())
    }

    fn run_ok(&self, script: &str) -> String {
        let (result, output) = self.run(script, &CancelToken::default());
        assert!(result.is_ok(), "{result:?}: {output}");
        output.trim().to_owned()
    }

    fn run_expecting_failure(&self, script: &str) -> String {
        let (result, output) = self.run(script, &CancelToken::default());
        assert!(
            matches!(result, Err(StepError::Failed(_) | StepError::TookTooMuch(_) | StepError::TimedOut(_))),
            "{result:?}: {output}"
        );
        result.unwrap_err().to_string()
    }
}

/// Checks isolation and limits. `driver` is the TOML that selects the driver, and `own_variables` lists the variables
/// that it or its image's shell sets.
fn run_conformance_suite(driver: &str, own_variables: &str) {
    check_isolation(driver, own_variables);
    check_permissions(driver);
    check_limits(driver);
    check_cancellation(driver);
}

fn check_isolation(driver: &str, own_variables: &str) {
    let fixture = Fixture::new(driver);
    // A step is unprivileged, and has no network and its own PID namespace.
    assert_ne!(fixture.run_ok("id -u"), "0");
    assert_eq!(fixture.run_ok("wc -l < /proc/net/route"), "1", "the routing table should have only its header");
    assert!(fixture.run_ok("ls /proc | grep -c '^[0-9]'").parse::<u32>().unwrap() < 8);
    assert!(
        fixture
            .run_ok("grep CapEff /proc/self/status; grep NoNewPrivs /proc/self/status")
            .contains("0000000000000000\nNoNewPrivs:\t1")
    );
    // Only the workspace and `/tmp` are writable.
    assert_eq!(fixture.run_ok("pwd; echo made > file; cat file; echo x > /tmp/x"), "/workspace\nmade");
    for path in ["/x", "/usr/x", "/etc/x", "/cache/x", "/var/x"] {
        fixture.run_expecting_failure(&format!("echo x > {path}"));
    }
    assert_eq!(fs::read_to_string(fixture.path("workspace/file")).unwrap(), "made\n");
    // No variables are inherited.
    let list_variables = format!("env | cut -d= -f1 | grep -vxE '{own_variables}' | sort | tr '\\n' ' '");
    assert_eq!(fixture.run_ok(&list_variables), "HOME LANG PATH PWD");
    // The exit status is reported.
    assert_eq!(fixture.run_expecting_failure("exit 7"), "it exited with code 7");
    assert!(fixture.run_expecting_failure("kill -9 $$").contains("was killed"));
}

/// Checks the permissions that the `affordances` setting grants.
fn check_permissions(driver: &str) {
    let read_only = Fixture::new(&format!("{driver}\naffordances = [\"source-read\"]"));
    fs::write(read_only.path("workspace/file"), "source").unwrap();
    assert_eq!(read_only.run_ok("cat file"), "source");
    read_only.run_expecting_failure("echo x > file");

    let cached = Fixture::new(&format!("{driver}\naffordances = [\"source-read\", \"build-cache\"]"));
    cached.run_ok("echo kept > /cache/file");
    assert_eq!(cached.run_ok("cat /cache/file"), "kept");

    let with_secret = Fixture::new("");
    fs::write(with_secret.path("secret"), "hidden").unwrap();
    fs::set_permissions(with_secret.path("secret"), Permissions::from_mode(0o600)).unwrap();
    let with_secret = Fixture {
        runner: format!(
            "allowed_programs = [\"sh\"]\n{driver}\naffordances = [\"source-read\", \"secret-read\"]\nenvironment = {{ A = \"b c\" }}\nsecret_files = {{ KEY = {:?} }}",
            with_secret.path("secret")
        ),
        ..with_secret
    };
    assert_eq!(with_secret.run_ok("cat $KEY; echo \" $A\""), "hidden b c");
    assert!(!with_secret.path("scratch/KEY").exists());
}

fn check_limits(driver: &str) {
    let low_limits = Fixture::new(&format!(
        "{driver}\nmemory_mebibytes = 64\ntmpfs_mebibytes = 1\npids_limit = 40\nlog_mebibytes = 1"
    ));
    low_limits.run_expecting_failure("head -c 2000000 /dev/zero > /tmp/x");
    low_limits.run_expecting_failure("x=$(head -c 100000000 /dev/zero | tr '\\0' x); echo ${#x}");
    let output = low_limits.run_ok("head -c 3000000 /dev/zero | tr '\\0' x");
    assert!(
        output.len() < 1_100_000 && output.ends_with("==> 1951424 more bytes of output were dropped"),
        "{}",
        output.len()
    );
    // Test this last, because killed processes count against the limit for a moment longer.
    if crate::system::command::is_root() {
        low_limits.run_expecting_failure(
            "for i in $(seq 60); do sleep 1000 & done; test $(ls /proc | grep -c '^[0-9]') -gt 55",
        );
    }

    let small_disk = Fixture::new(&format!("{driver}\ndisk_mebibytes = 8"));
    small_disk.run_ok("head -c 6000000 /dev/zero > file");
    let disk_error = "its workspace and cache use 11 MiB, but `disk_mebibytes` is 8";
    // The file gets its whole size at once, so that no measurement sees a part of it.
    assert_eq!(small_disk.run_expecting_failure("fallocate -l 6000000 other"), disk_error);
    assert_eq!(small_disk.run_expecting_failure("sleep 1000"), disk_error);

    let short_timeout = Fixture::new(&format!("{driver}\ntimeout_seconds = 1"));
    assert_eq!(
        short_timeout.run_expecting_failure("(setsid sleep 1000 &); sleep 1000"),
        "it exceeded the runner's timeout of 1 s"
    );
}

fn check_cancellation(driver: &str) {
    let fixture = Fixture::new(driver);
    let cancel = CancelToken::default();
    let (result, _) = std::thread::scope(|scope| {
        let step = scope.spawn(|| fixture.run("echo on > begun; sleep 1000", &cancel));
        test_support::eventually_blocking("the step", || fs::metadata(fixture.path("workspace/begun")));
        cancel.cancel();
        step.join().unwrap()
    });
    assert!(matches!(result, Err(StepError::Cancelled)));
}

#[test]
fn bubblewrap_passes_the_conformance_suite() {
    check(&Fixture::new("").runner()).unwrap();
    run_conformance_suite("", "HOSTNAME");
}

/// Gives Podman its own settings, storage and an image of BusyBox, and runs the arguments. The limits and `runc` also
/// work on hosts with cgroup v1, or where root cannot raise its limits.
const PODMAN_SETUP: &str = r#"set -e
mkdir -p etc image/bin
cat >etc/containers.conf <<END
containers.default_ulimits = ["nofile=1024:1024", "nproc=4096:4096"]
network.network_config_dir = "$PWD/networks"
[engine]
runtime = "runc"
cgroup_manager = "cgroupfs"
events_logger = "none"
lock_type = "file"
tmp_dir = "$PWD/tmp"
END
printf '[storage]\ndriver = "vfs"\ngraphroot = "%s/graph"\nrunroot = "%s/run"\n' "$PWD" "$PWD" >etc/storage.conf
echo '{"default": [{"type": "insecureAcceptAnything"}]}' >etc/policy.json
mount --bind etc /etc/containers
cp /bin/busybox image/bin
chroot image /bin/busybox --install -s /bin
tar -C image -cf image.tar .
podman import --quiet image.tar localhost/step
IDUNN_TEST_IMAGE=$(podman inspect --format '{{index .RepoDigests 0}}' localhost/step) exec "$@"
"#;

/// Each step takes about a second, so only `IDUNN_CONTAINERS=1` runs the whole suite.
#[test]
fn podman_passes_the_conformance_suite() {
    if let Ok(image) = std::env::var("IDUNN_TEST_IMAGE") {
        let driver = format!("driver = \"podman\"\nimage = {image:?}");
        check(&Fixture::new(&driver).runner()).unwrap();
        return match std::env::var_os("IDUNN_CONTAINERS") {
            Some(_) => run_conformance_suite(&driver, "HOSTNAME|SHLVL|TERM|container"),
            None => check_permissions(&driver),
        };
    }
    if !crate::system::command::is_root() {
        test_support::skip!("the Podman runner needs root");
    }
    let directory = test_support::tempdir();
    fs::set_permissions(directory.path(), Permissions::from_mode(0o711)).unwrap();
    let output = std::process::Command::new("unshare")
        .args(["--mount", "--net", "sh", "-c", PODMAN_SETUP, "sh"])
        .arg(std::env::current_exe().unwrap())
        .args(["--exact", "build::runner::tests::podman_passes_the_conformance_suite"])
        .current_dir(directory.path())
        .output()
        .unwrap();
    let text = String::from_utf8_lossy(&output.stdout) + String::from_utf8_lossy(&output.stderr);
    assert!(text.contains("ok. 1 passed"), "it needs the Debian packages podman, runc and catatonit: {text}");
}

#[test]
fn engine_command_has_all_limits_and_no_variable_values() {
    let fixture = Fixture::new(&format!(
        "driver = \"docker\"\nimage = \"rust@sha256:{}\"\nenvironment = {{ MODE = \"quiet\" }}\ncpu_quota_percent = 150",
        "0".repeat(64)
    ));
    let runner = fixture.runner();
    let step: Step =
        toml::from_str("id = \"a\"\nrunner = \"b\"\nargv = [\"cargo\", \"build\"]\nrequired_environment = [\"MODE\"]")
            .unwrap();
    let (workspace, cache, scratch) = (&*fixture.path("workspace"), &*fixture.path("cache"), &*fixture.path("scratch"));
    let job = prepare_job(&runner, &step, None, StepPaths { name: "idunn-1", workspace, cache, scratch }).unwrap();
    let command = engine::Engine("docker").command(&job).unwrap();
    let arguments: Vec<&str> = command.get_args().map(|argument| argument.to_str().unwrap()).collect();
    let arguments = arguments.join(" ").replace(fixture.directory.path().to_str().unwrap(), "");
    let expected = "run --rm --init --pull missing --name idunn-1 --network none --user 65532:65532 --cap-drop ALL \
        --security-opt no-new-privileges --read-only --log-driver none --memory=2048m --memory-swap=2048m --cpus=1.50 \
        --pids-limit=1024 --tmpfs=/tmp:rw,nosuid,nodev,exec,mode=1777,size=512m \
        --mount=type=bind,source=/workspace,target=/workspace \
        --mount=type=bind,source=/scratch/machine-id,target=/etc/machine-id,readonly \
        --env-file /scratch/job.env --workdir /workspace \
        --entrypoint cargo rust@sha256:";
    assert!(arguments.starts_with(expected) && arguments.ends_with("0 build"), "{arguments}");
    let client_environment: Vec<_> =
        command.get_envs().map(|(name, value)| (name.to_str().unwrap(), value.unwrap().to_str().unwrap())).collect();
    assert_eq!(client_environment, [("HOME", "/root"), ("PATH", super::DEFAULT_PATH)]);
    assert_eq!(fs::read_to_string(scratch.join("job.env")).unwrap(), "HOME=/tmp\nLANG=C.UTF-8\nMODE=quiet\n");
}

#[test]
fn an_old_bubblewrap_is_named_as_the_cause() {
    assert!(super::sandbox::explain_failure("bwrap: Unknown option --disable-userns").contains("needs bubblewrap 0.8"));
}
