//! What every driver for runners must do, tried with those that this host has, and what engines are told.

use super::log::Log;
use super::{Driver, Place, StepError, check, engine, job, run};
use crate::binding::Runner;
use crate::cgroup::Cgroups;
use crate::command::Cancel;
use crate::declaration::Step;
use std::fs::{self, Permissions};
use std::os::unix::fs::PermissionsExt;
use std::path::PathBuf;
use tempfile::TempDir;

/// A workspace, and a runner whose settings may be added to.
struct World {
    directory: TempDir,
    runner: String,
}

impl World {
    fn new(runner: &str) -> Self {
        let directory = test_support::tempdir();
        fs::set_permissions(directory.path(), Permissions::from_mode(0o711)).unwrap();
        let world = Self { directory, runner: format!("allowed_programs = [\"sh\"]\n{runner}") };
        for name in ["workspace", "scratch"] {
            fs::create_dir(world.path(name)).unwrap();
        }
        super::give(&world.path("workspace"), world.runner().user.ids()).unwrap();
        world
    }

    fn path(&self, name: &str) -> PathBuf {
        self.directory.path().join(name)
    }

    fn runner(&self) -> Runner {
        toml::from_str(&self.runner).unwrap()
    }

    /// Runs a script; the answer is what it said.
    fn run(&self, script: &str, cancel: &Cancel) -> (Result<(), StepError>, String) {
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
        let place = Place { name: "idunn-test", workspace, cache, scratch };
        // Each process is limited by itself where this host has no groups of version 2.
        let cgroups = Cgroups::open("/sys/fs/cgroup".as_ref(), "idunn-test-steps").ok();
        let result = run(&self.runner(), &step, None, place, cgroups.as_ref(), &mut log, cancel);
        (result, fs::read_to_string(self.path("log")).unwrap())
    }

    fn says(&self, script: &str) -> String {
        let (result, said) = self.run(script, &Cancel::default());
        assert!(result.is_ok(), "{result:?}: {said}");
        said.trim().to_owned()
    }

    fn fails(&self, script: &str) -> String {
        let (result, said) = self.run(script, &Cancel::default());
        assert!(result.is_err(), "{said}");
        result.unwrap_err().to_string()
    }
}

/// The promise of a runner. `driver` is the part of a binding that chooses it.
fn conformance(driver: &str) {
    let world = World::new(driver);
    // It is nobody, alone, and without a network.
    assert_ne!(world.says("id -u"), "0");
    assert_eq!(world.says("wc -l < /proc/net/route"), "1");
    assert!(world.says("ls /proc | grep -c '^[0-9]'").parse::<u32>().unwrap() < 8);
    assert!(
        world
            .says("grep CapEff /proc/self/status; grep NoNewPrivs /proc/self/status")
            .contains("0000000000000000\nNoNewPrivs:\t1")
    );
    // It writes where it may, and only there.
    assert_eq!(world.says("pwd; echo made > file; cat file; echo x > /tmp/x"), "/workspace\nmade");
    for place in ["/x", "/usr/x", "/etc/x", "/cache/x", "/var/x"] {
        world.fails(&format!("echo x > {place}"));
    }
    assert_eq!(fs::read_to_string(world.path("workspace/file")).unwrap(), "made\n");
    // It has no variables but its own.
    assert_eq!(world.says("env | cut -d= -f1 | grep -v '^HOSTNAME$' | sort | tr '\\n' ' '"), "HOME LANG PATH PWD");
    // Its end is told as it was.
    assert_eq!(world.fails("exit 7"), "it ended with exit code 7");
    assert!(world.fails("kill -9 $$").contains("was killed"));

    let reader = World::new(&format!("{driver}\naffordances = [\"source-read\"]"));
    fs::write(reader.path("workspace/file"), "source").unwrap();
    assert_eq!(reader.says("cat file"), "source");
    reader.fails("echo x > file");

    let keeper = World::new(&format!("{driver}\naffordances = [\"source-read\", \"build-cache\"]"));
    keeper.says("echo kept > /cache/file");
    assert_eq!(keeper.says("cat /cache/file"), "kept");

    let secret = World::new("");
    fs::write(secret.path("secret"), "hidden").unwrap();
    fs::set_permissions(secret.path("secret"), Permissions::from_mode(0o600)).unwrap();
    let secret = World {
        runner: format!(
            "allowed_programs = [\"sh\"]\n{driver}\naffordances = [\"source-read\", \"secret-read\"]\nenvironment = {{ A = \"b c\" }}\nsecret_files = {{ KEY = {:?} }}",
            secret.path("secret")
        ),
        ..secret
    };
    assert_eq!(secret.says("cat $KEY; echo \" $A\""), "hidden b c");
    assert!(!secret.path("scratch/KEY").exists());

    let small = World::new(&format!(
        "{driver}\nmemory_mebibytes = 64\ntmpfs_mebibytes = 1\npids_limit = 40\nlog_mebibytes = 1"
    ));
    small.fails("head -c 2000000 /dev/zero > /tmp/x");
    small.fails("x=$(head -c 100000000 /dev/zero | tr '\\0' x); echo ${#x}");
    let said = small.says("head -c 3000000 /dev/zero | tr '\\0' x");
    assert!(
        said.len() < 1_100_000 && said.ends_with("==> 1951424 more bytes of output were dropped"),
        "{}",
        said.len()
    );
    // Last, for those that were killed count for a moment longer.
    if crate::command::is_root() {
        small.fails("for i in $(seq 60); do sleep 1000 & done; test $(ls /proc | grep -c '^[0-9]') -gt 55");
    }

    let greedy = World::new(&format!("{driver}\ndisk_mebibytes = 8"));
    greedy.says("head -c 6000000 /dev/zero > file");
    let excess = "its tree and its cache take 11 MiB of disk, more than the 8 that `disk_mebibytes` allows";
    assert_eq!(greedy.fails("head -c 6000000 /dev/zero > other"), excess);
    assert_eq!(greedy.fails("sleep 1000"), excess);

    let hasty = World::new(&format!("{driver}\ntimeout_seconds = 1"));
    assert_eq!(
        hasty.fails("(setsid sleep 1000 &); sleep 1000"),
        "it took longer than the 1 seconds that the runner allows"
    );

    let cancel = Cancel::default();
    let (result, _) = std::thread::scope(|scope| {
        let step = scope.spawn(|| world.run("echo on > begun; sleep 1000", &cancel));
        test_support::eventually_blocking("the step", || fs::metadata(world.path("workspace/begun")));
        cancel.cancel();
        step.join().unwrap()
    });
    assert!(matches!(result, Err(StepError::Cancelled)));
}

#[test]
fn the_sandbox_keeps_the_promise_of_a_runner() {
    check(&World::new("").runner()).unwrap();
    conformance("");
}

#[test]
fn an_engine_is_told_every_limit_and_no_secret() {
    let world = World::new(&format!(
        "driver = \"docker\"\nimage = \"rust@sha256:{}\"\nenvironment = {{ MODE = \"quiet\" }}\ncpu_quota_percent = 150",
        "0".repeat(64)
    ));
    let runner = world.runner();
    let step: Step =
        toml::from_str("id = \"a\"\nrunner = \"b\"\nargv = [\"cargo\", \"build\"]\nrequired_environment = [\"MODE\"]")
            .unwrap();
    let (workspace, cache, scratch) = (&*world.path("workspace"), &*world.path("cache"), &*world.path("scratch"));
    let job = job(&runner, &step, None, Place { name: "idunn-1", workspace, cache, scratch }).unwrap();
    let command = engine::Engine("docker").command(&job).unwrap();
    let told: Vec<&str> = command.get_args().map(|argument| argument.to_str().unwrap()).collect();
    let told = told.join(" ").replace(world.directory.path().to_str().unwrap(), "");
    let expected = "run --rm --init --pull missing --name idunn-1 --network none --user 65532:65532 --cap-drop ALL \
        --security-opt no-new-privileges --read-only --log-driver none --memory=2048m --memory-swap=2048m --cpus=1.50 \
        --pids-limit=1024 --tmpfs=/tmp:rw,nosuid,nodev,exec,mode=1777,size=512m \
        --mount=type=bind,source=/workspace,target=/workspace --env-file /scratch/job.env --workdir /workspace \
        --entrypoint cargo rust@sha256:";
    assert!(told.starts_with(expected) && told.ends_with("0 build"), "{told}");
    let client: Vec<_> =
        command.get_envs().map(|(name, value)| (name.to_str().unwrap(), value.unwrap().to_str().unwrap())).collect();
    assert_eq!(client, [("HOME", "/root"), ("PATH", super::PROGRAMS)]);
    assert_eq!(fs::read_to_string(scratch.join("job.env")).unwrap(), "HOME=/tmp\nLANG=C.UTF-8\nMODE=quiet\n");
}

#[test]
fn an_old_bubblewrap_is_named_as_the_cause() {
    assert!(super::sandbox::explain("bwrap: Unknown option --disable-userns").contains("needs bubblewrap 0.8"));
}
