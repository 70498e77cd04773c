//! The conformance suite for workload drivers.
//!
//! A driver's tests implement [`Harness`] and call [`run`]. The services are shell scripts, so the driver must be able
//! to run services on the test host.
//!
//! A workload driver starts, observes and stops sandboxed processes. A `Launch` describes one such process, an
//! instance.

use super::{Error, Launch, Limits, Network, Observed, Process, ProcessExit, Secret, StartOptions, Workload};
use idunn_runtime::Digest;
use os_linux::process::find_by_argument;
use std::collections::BTreeMap;
use std::fs;
use std::io::Read;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant, SystemTime};

const SHELL: &str = "/bin/sh";
const TIMEOUT: Duration = Duration::from_secs(60);
const POLL_INTERVAL: Duration = Duration::from_millis(10);
const LONG_GRACE: Duration = Duration::from_secs(3600);
const MAX_LOG_BYTES: usize = 64 << 10;
const SECRET: &str = "conformance-test-secret";

/// Provides the driver under test.
pub trait Harness: Sync {
    /// Opens a new driver with the same state, as a restarted daemon would.
    fn open(&self) -> Box<dyn Workload>;

    /// Returns an empty directory that can be exposed to a service.
    fn scratch(&self) -> &Path;

    /// Whether the driver passes signing keys as descriptors, which only CultLib services need.
    fn passes_key_descriptors(&self) -> bool {
        false
    }
}

/// Returns a launch that runs a shell script with a unique instance ID.
///
/// # Panics
/// Panics if `/bin/sh` cannot be read.
pub fn script(text: &str) -> Launch {
    static COUNTER: AtomicU64 = AtomicU64::new(0);
    let id = (COUNTER.fetch_add(1, Ordering::Relaxed), std::process::id(), SystemTime::now());
    let program = expect_ok("the shell", fs::read(SHELL));
    Launch {
        instance: Digest::of(format!("{id:?}")),
        target: "conformance".parse().expect("the name is valid"),
        executable: SHELL.into(),
        executable_digest: Digest::of(program),
        arguments: vec!["-c".to_owned(), text.to_owned()],
        environment: BTreeMap::new(),
        credentials: BTreeMap::new(),
        listen: None,
        working_directory: "/".into(),
        user: None,
        group: None,
        read_only: Vec::new(),
        read_write: Vec::new(),
        devices: Vec::new(),
        network: Network::Host,
        limits: Limits { memory_bytes: 64 << 20, cpu_percent: 100, tasks: 32 },
    }
}

/// A description and a test function.
type TestCase = (&'static str, fn(&Fixture<'_>));

/// Runs every test case.
///
/// # Panics
/// Panics at the first failure.
pub fn run(harness: &dyn Harness) {
    let mut cases: Vec<TestCase> = vec![
        ("an unknown instance is absent", test_absent),
        ("an instance starts once, outlives the daemon and stops on request", test_lifecycle),
        ("the exit status is recorded without a daemon", test_exit_status),
        ("a service that ignores SIGTERM is killed", test_forced_stop),
        ("descendants exit with the service", test_descendants),
        ("only the service can read its credentials", test_credentials),
        ("a service is unprivileged and writes only to allowed paths", test_isolation),
        ("a service without a network has only loopback", test_network),
        ("a service without a network is reached at a socket in its own /tmp", test_private_socket),
        ("the memory limit is enforced", test_memory_limit),
        ("an executable with the wrong digest is rejected", test_digest_mismatch),
        ("start errors name their cause", test_start_errors),
    ];
    if harness.passes_key_descriptors() {
        cases.push(("signing keys can be passed as descriptors", test_key_descriptors));
    }
    for (index, (description, check)) in cases.into_iter().enumerate() {
        eprintln!("workload: {description}");
        let directory = harness.scratch().join(index.to_string());
        expect_ok("mkdir", fs::create_dir(&directory));
        check(&Fixture { harness, directory });
    }
    let remaining = expect_ok("list", harness.open().instances());
    assert!(remaining.is_empty(), "instances are left: {remaining:?}");
}

struct Fixture<'a> {
    harness: &'a dyn Harness,
    directory: PathBuf,
}

impl Fixture<'_> {
    /// Runs a launch to completion and returns its exit status and output.
    fn run_to_exit(&self, launch: &Launch) -> (ProcessExit, String) {
        let driver = self.harness.open();
        expect_ok("start", driver.start(launch, &StartOptions::default()));
        let exit_status = wait_for_exit(&*driver, &launch.instance);
        let text = expect_ok("read logs", driver.logs(&launch.instance, MAX_LOG_BYTES));
        expect_ok("remove", driver.remove(&launch.instance));
        (exit_status, String::from_utf8_lossy(&text).into_owned())
    }
}

fn expect_ok<T, E: std::fmt::Debug>(operation: &str, result: Result<T, E>) -> T {
    result.unwrap_or_else(|error| panic!("{operation} failed: {error:?}"))
}

fn wait_until<T>(operation: &str, mut check: impl FnMut() -> Option<T>) -> T {
    let start = Instant::now();
    loop {
        if let Some(value) = check() {
            return value;
        }
        assert!(start.elapsed() < TIMEOUT, "waited {TIMEOUT:?} for {operation}");
        std::thread::sleep(POLL_INTERVAL);
    }
}

/// Observes an instance, retrying while it is in transition.
fn observe_settled(driver: &dyn Workload, instance: &Digest) -> Observed {
    wait_until("an observation", || match driver.observe(instance) {
        Err(Error::Unsettled(..)) => None,
        result => Some(expect_ok("an observation", result)),
    })
}

fn expect_running(driver: &dyn Workload, instance: &Digest) -> Process {
    match observe_settled(driver, instance) {
        Observed::Running(process) => process,
        other => panic!("it should run, but: {other:?}"),
    }
}

fn wait_for_exit(driver: &dyn Workload, instance: &Digest) -> ProcessExit {
    wait_until("the service to exit", || match observe_settled(driver, instance) {
        Observed::Exited(exit_status) => Some(exit_status),
        Observed::Running(_) => None,
        other => panic!("it should run or have ended, but: {other:?}"),
    })
}

fn wait_for_output(driver: &dyn Workload, instance: &Digest, text: &str) {
    wait_until("the output of the service", || {
        let output = expect_ok("read logs", driver.logs(instance, MAX_LOG_BYTES));
        String::from_utf8_lossy(&output).contains(text).then_some(())
    });
}

fn test_absent(fixture: &Fixture<'_>) {
    let driver = fixture.harness.open();
    let instance = script("").instance;
    assert_eq!(observe_settled(&*driver, &instance), Observed::Absent);
    expect_ok("stop", driver.stop(&instance, LONG_GRACE));
    expect_ok("remove", driver.remove(&instance));
    assert_eq!(expect_ok("read logs", driver.logs(&instance, 100)), b"");
}

fn test_lifecycle(fixture: &Fixture<'_>) {
    let mut launch = script(
        "trap 'echo bye; exit 0' TERM; echo \"at $GAMECULT_IDUNN_CANDIDATE_BIND\"; while :; do sleep 0.05; done",
    );
    launch.listen = Some(([127, 0, 0, 1], 18840).into());
    let instance = launch.instance;
    let driver = fixture.harness.open();
    expect_ok("start", driver.start(&launch, &StartOptions::default()));
    let process = expect_running(&*driver, &instance);
    assert_eq!(process.executable, launch.executable_digest, "the service should run the launched executable");
    wait_for_output(&*driver, &instance, "at 127.0.0.1:18840\n");

    expect_ok("a second start", driver.start(&launch, &StartOptions::default()));
    drop(driver);
    let driver = fixture.harness.open();
    expect_ok("a start after a restart", driver.start(&launch, &StartOptions::default()));
    assert_eq!(expect_running(&*driver, &instance), process, "the same process should still be running");
    assert_eq!(expect_ok("list", driver.instances()), [instance]);
    assert!(matches!(driver.remove(&instance), Err(Error::Running(_))), "removing a running instance should fail");

    expect_ok("stop", driver.stop(&instance, LONG_GRACE));
    assert_eq!(wait_for_exit(&*driver, &instance), ProcessExit::Code(0));
    expect_ok("a stop after the end", driver.stop(&instance, LONG_GRACE));
    wait_for_output(&*driver, &instance, "bye\n");
    expect_ok("a start after the end", driver.start(&launch, &StartOptions::default()));
    assert_eq!(wait_for_exit(&*driver, &instance), ProcessExit::Code(0), "an exited instance should not start again");
    expect_ok("remove", driver.remove(&instance));
    assert_eq!(observe_settled(&*driver, &instance), Observed::Absent);
}

fn test_exit_status(fixture: &Fixture<'_>) {
    for (text, expected) in [("exit 7", ProcessExit::Code(7)), ("kill -KILL $$", ProcessExit::Signal(9))] {
        let launch = script(text);
        expect_ok("start", fixture.harness.open().start(&launch, &StartOptions::default()));
        let driver = fixture.harness.open();
        assert_eq!(wait_for_exit(&*driver, &launch.instance), expected, "{text}");
        expect_ok("remove", driver.remove(&launch.instance));
    }
}

fn test_forced_stop(fixture: &Fixture<'_>) {
    let launch = script("trap '' TERM; echo ready; while :; do sleep 0.05; done");
    let driver = fixture.harness.open();
    expect_ok("start", driver.start(&launch, &StartOptions::default()));
    wait_for_output(&*driver, &launch.instance, "ready");
    let exit_status = wait_until("the service to be killed", || {
        expect_ok("stop", driver.stop(&launch.instance, Duration::from_secs(1)));
        match observe_settled(&*driver, &launch.instance) {
            Observed::Exited(exit_status) => Some(exit_status),
            _ => None,
        }
    });
    assert_eq!(exit_status, ProcessExit::Signal(9));
    expect_ok("remove", driver.remove(&launch.instance));
}

fn test_descendants(fixture: &Fixture<'_>) {
    // An argument that no other process has.
    let marker = format!("{}.5", 100_000 + u32::from(script("").instance.as_bytes()[0]) + std::process::id());
    let launch = script(&format!("trap '' HUP; (sleep {marker} &) ; setsid sleep {marker} & echo ready; wait"));
    let driver = fixture.harness.open();
    expect_ok("start", driver.start(&launch, &StartOptions::default()));
    wait_until("its processes", || (expect_ok("processes", find_by_argument(&marker)).len() == 2).then_some(()));
    expect_ok("stop", driver.stop(&launch.instance, Duration::ZERO));
    wait_for_exit(&*driver, &launch.instance);
    assert_eq!(expect_ok("processes", find_by_argument(&marker)), [], "no descendant should remain");
    expect_ok("remove", driver.remove(&launch.instance));
}

fn test_credentials(fixture: &Fixture<'_>) {
    let mut launch = script(
        "test \"$(cat \"$CREDENTIALS_DIRECTORY/SERVICE_KEY\")\" = \"$(cat \"$SERVICE_KEY\")\" && wc -c < \"$SERVICE_KEY\"; \
         stat -Lc %a \"$SERVICE_KEY\"; wc -c < \"$CREDENTIALS_DIRECTORY/instance-key\"; trap 'exit 0' TERM; echo ready; while :; do sleep 0.05; done",
    );
    launch.credentials.insert("SERVICE_KEY".to_owned(), Secret::new(SECRET));
    launch.credentials.insert("instance-key".to_owned(), Secret::new([0, 255]));
    assert!(!format!("{launch:?}").contains(SECRET), "Debug output should hide secrets");
    let driver = fixture.harness.open();
    expect_ok("start", driver.start(&launch, &StartOptions::default()));
    wait_for_output(&*driver, &launch.instance, "ready");
    let output = expect_ok("read logs", driver.logs(&launch.instance, MAX_LOG_BYTES));
    assert_eq!(String::from_utf8_lossy(&output), format!("{}\n400\n2\nready\n", SECRET.len()));
    let pid = expect_running(&*driver, &launch.instance).id.pid;
    for file in ["environ", "cmdline"] {
        let text = expect_ok("a process", fs::read(format!("/proc/{pid}/{file}")));
        assert!(!String::from_utf8_lossy(&text).contains(SECRET), "{file} should not contain the secret");
    }
    expect_ok("stop", driver.stop(&launch.instance, LONG_GRACE));
    assert_eq!(wait_for_exit(&*driver, &launch.instance), ProcessExit::Code(0));
    expect_ok("remove", driver.remove(&launch.instance));
}

fn test_key_descriptors(fixture: &Fixture<'_>) {
    let mut launch = script(
        "trap 'echo $(stat -Lc %u:%a:%h /dev/fd/3 /dev/fd/4; cat <&3; cat <&4) >&2; exit 0' TERM; \
         test $LISTEN_PID = $$ && echo $LISTEN_FDS $LISTEN_FDNAMES; while :; do sleep 0.05; done",
    );
    let [instance_key, service_key] = super::descriptors::NAMES;
    launch.credentials.insert(instance_key.to_owned(), Secret::new("first\n"));
    launch.credentials.insert(service_key.to_owned(), Secret::new("second\n"));
    let driver = fixture.harness.open();
    expect_ok("start", driver.start(&launch, &StartOptions::default()));
    wait_for_output(&*driver, &launch.instance, &format!("2 {instance_key}:{service_key}\n"));
    // The service inspects the files on SIGTERM, after the driver has finished its start.
    expect_ok("stop", driver.stop(&launch.instance, LONG_GRACE));
    assert_eq!(wait_for_exit(&*driver, &launch.instance), ProcessExit::Code(0));
    let uid = rustix::process::geteuid().as_raw();
    wait_for_output(&*driver, &launch.instance, &format!("{uid}:400:1 {uid}:400:1 first second\n"));
    expect_ok("remove", driver.remove(&launch.instance));
}

fn test_isolation(fixture: &Fixture<'_>) {
    let [writable, read_only] = ["open", "closed"].map(|name| {
        let path = fixture.directory.join(name);
        expect_ok("mkdir", fs::create_dir(&path));
        expect_ok("its mode", fs::set_permissions(&path, fs::Permissions::from_mode(0o777)));
        path
    });
    let host_file = expect_ok("a file", tempfile_in_tmp());
    let mut launch = script(&format!(
        "echo mine > {writable}/file && echo wrote; (echo no > {read_only}/file) 2>/dev/null && echo 'wrote read-only'; \
         (echo no > /etc/idunn-conformance) 2>/dev/null && echo 'wrote /etc'; \
         test -e {host_file} && echo 'sees the host'; echo own > /tmp/own && cat /tmp/own; \
         grep -E '^(CapEff|CapBnd|NoNewPrivs):' /proc/self/status | tr -d '\\t'; ls /proc | grep -c '^[0-9]'; id -u",
        writable = writable.display(),
        read_only = read_only.display(),
        host_file = host_file.display(),
    ));
    launch.read_write.push(writable.clone());
    launch.read_only.push(read_only);
    let (exit_status, output) = fixture.run_to_exit(&launch);
    let _ = fs::remove_file(&host_file);
    let lines: Vec<&str> = output.lines().collect();
    let [wrote, tmp_content, effective, bounding, privileges, processes, uid] = lines[..] else {
        panic!("the sandbox is incomplete: {output}");
    };
    let no_capabilities = "0000000000000000";
    assert_eq!((wrote, tmp_content, exit_status), ("wrote", "own", ProcessExit::Code(0)), "{output}");
    assert_eq!((effective, bounding), (&*format!("CapEff:{no_capabilities}"), &*format!("CapBnd:{no_capabilities}")));
    assert_eq!(privileges, "NoNewPrivs:1");
    assert!(
        processes.parse::<u32>().is_ok_and(|count| count < 8),
        "the service should see only its own processes, but sees {processes}"
    );
    assert_ne!(uid, "0", "the service should not run as root");
    assert_eq!(expect_ok("its file", fs::read_to_string(writable.join("file"))), "mine\n");
}

fn tempfile_in_tmp() -> std::io::Result<PathBuf> {
    let path = std::env::temp_dir().join(format!("idunn-conformance-{}", std::process::id()));
    fs::write(&path, "theirs")?;
    Ok(path)
}

fn test_network(fixture: &Fixture<'_>) {
    let devices = "tail -n +3 /proc/net/dev | cut -d: -f1 | tr -d ' '";
    let mut launch = script(&format!("{devices}; grep -q 127.0.0.1 /proc/net/fib_trie && echo up"));
    launch.network = Network::None;
    assert_eq!(fixture.run_to_exit(&launch).1, "lo\nup\n", "expected only a loopback interface");
}

fn test_private_socket(fixture: &Fixture<'_>) {
    let mut launch = script(
        "exec perl -MIO::Socket::UNIX -e '$l = IO::Socket::UNIX->new(Local => \"/tmp/own\", Listen => 1) or die $!; \
         $c = $l->accept; print $c \"here\"'",
    );
    launch.network = Network::None;
    let driver = fixture.harness.open();
    expect_ok("start", driver.start(&launch, &StartOptions::default()));
    let id = expect_running(&*driver, &launch.instance).id;
    let process = expect_ok("the process", os_linux::process::Process::open(id)).expect("it waits for a connection");
    let mut connection = wait_until("the socket", || process.connect(Path::new("/tmp/own")).ok());
    let mut output = String::new();
    expect_ok("read from the socket", connection.read_to_string(&mut output));
    assert_eq!((output.as_str(), wait_for_exit(&*driver, &launch.instance)), ("here", ProcessExit::Code(0)));
    expect_ok("remove", driver.remove(&launch.instance));
}

fn test_memory_limit(fixture: &Fixture<'_>) {
    let launch = script("x=0123456789abcdef; while :; do x=$x$x; done");
    let (exit_status, output) = fixture.run_to_exit(&launch);
    assert_ne!(exit_status, ProcessExit::Code(0), "{output}");
}

fn test_digest_mismatch(fixture: &Fixture<'_>) {
    let mut launch = script("echo no");
    launch.executable_digest = Digest::of("another program");
    let driver = fixture.harness.open();
    let refused = driver.start(&launch, &StartOptions::default());
    assert!(matches!(&refused, Err(Error::Refused(text)) if text.contains(SHELL)), "{refused:?}");
    assert_eq!(observe_settled(&*driver, &launch.instance), Observed::Absent);
}

fn test_start_errors(fixture: &Fixture<'_>) {
    let driver = fixture.harness.open();
    let missing = fixture.directory.join("missing");
    type Change = fn(&mut Launch, PathBuf);
    let mutations: [(&str, Change); 3] = [
        ("missing", |launch, missing| launch.read_only.push(missing)),
        ("missing", |launch, missing| launch.working_directory = missing),
        ("group", |launch, _| launch.group = Some("no-such".to_owned())),
    ];
    for (expected_cause, change) in mutations {
        let mut launch = script("echo no");
        change(&mut launch, missing.clone());
        // Some drivers detect the error only after the process has exited.
        let output = match driver.start(&launch, &StartOptions::default()) {
            Err(error) => format!("{error:?}"),
            Ok(()) => {
                assert_ne!(wait_for_exit(&*driver, &launch.instance), ProcessExit::Code(0));
                String::from_utf8_lossy(&expect_ok("read logs", driver.logs(&launch.instance, MAX_LOG_BYTES)))
                    .into_owned()
            }
        };
        assert!(output.contains(expected_cause), "the error should mention {expected_cause:?}: {output}");
        assert!(!matches!(observe_settled(&*driver, &launch.instance), Observed::Running(_)));
        expect_ok("remove", driver.remove(&launch.instance));
    }
}
