//! What every workload driver must do, as a reusable suite.
//!
//! A driver's tests implement [`Harness`] and call [`run`], which panics at the first broken promise, naming it. The
//! services are shell scripts. It needs a host on which the driver can run services.

use super::{Ending, Error, Launch, Limits, Network, Observed, Process, Secret, Workload};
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
const PATIENCE: Duration = Duration::from_secs(60);
const PAUSE: Duration = Duration::from_millis(10);
const LONG: Duration = Duration::from_secs(3600);
const SECRET: &str = "a-secret-that-nobody-else-may-see";

/// How the suite gets at a driver.
pub trait Harness: Sync {
    /// The driver as a daemon finds it that was just started: always of the same host and state.
    fn open(&self) -> Box<dyn Workload>;

    /// An empty directory that a service can be shown.
    fn scratch(&self) -> &Path;
}

/// A launch of a shell script as an instance that never was before.
///
/// # Panics
/// When there is no shell.
#[must_use]
pub fn script(text: &str) -> Launch {
    static MADE: AtomicU64 = AtomicU64::new(0);
    let id = (MADE.fetch_add(1, Ordering::Relaxed), std::process::id(), SystemTime::now());
    let program = must("the shell", fs::read(SHELL));
    Launch {
        instance: Digest::of(format!("{id:?}")),
        target: "conformance".parse().expect("a name"),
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

/// A promise in words, and what checks it.
type Promise = (&'static str, fn(&Stage<'_>));

/// Checks every promise.
///
/// # Panics
/// At the first promise that is broken.
pub fn run(harness: &dyn Harness) {
    let promises: [Promise; 12] = [
        ("what never was is absent", absent),
        ("an instance runs once, outlives the daemon and ends when asked", life),
        ("an end that nobody waited for is known", ends),
        ("a service that does not listen is ended by force", force),
        ("what a service started ends with it", descendants),
        ("credentials reach the service and nobody else", credentials),
        ("a service is nobody and writes only where it may", walls),
        ("a service without a network reaches nothing", network),
        ("a service without a network is reached at a socket in its own /tmp", socket),
        ("a service cannot take more memory than it may", memory),
        ("only the released program starts", released),
        ("what cannot start says why", unstartable),
    ];
    for (index, (promise, check)) in promises.into_iter().enumerate() {
        eprintln!("workload: {promise}");
        let directory = harness.scratch().join(index.to_string());
        must("a directory", fs::create_dir(&directory));
        check(&Stage { harness, directory });
    }
    let left = must("the list", harness.open().instances());
    assert!(left.is_empty(), "instances are left: {left:?}");
}

struct Stage<'a> {
    harness: &'a dyn Harness,
    directory: PathBuf,
}

impl Stage<'_> {
    /// Runs a script to its end and returns that and its output.
    fn finish(&self, launch: &Launch) -> (Ending, String) {
        let driver = self.harness.open();
        must("a start", driver.start(launch));
        let ending = ended(&*driver, &launch.instance);
        let text = must("the output", driver.logs(&launch.instance, 1 << 16));
        must("a removal", driver.remove(&launch.instance));
        (ending, String::from_utf8_lossy(&text).into_owned())
    }
}

fn must<T, E: std::fmt::Debug>(what: &str, result: Result<T, E>) -> T {
    result.unwrap_or_else(|error| panic!("{what} failed: {error:?}"))
}

fn until<T>(what: &str, mut check: impl FnMut() -> Option<T>) -> T {
    let start = Instant::now();
    loop {
        if let Some(value) = check() {
            return value;
        }
        assert!(start.elapsed() < PATIENCE, "waited {PATIENCE:?} for {what}");
        std::thread::sleep(PAUSE);
    }
}

/// What is observed, once it is known.
fn observed(driver: &dyn Workload, instance: &Digest) -> Observed {
    until("an observation", || match driver.observe(instance) {
        Err(Error::Unsettled(..)) => None,
        result => Some(must("an observation", result)),
    })
}

fn running(driver: &dyn Workload, instance: &Digest) -> Process {
    match observed(driver, instance) {
        Observed::Running(process) => process,
        other => panic!("it should run, but: {other:?}"),
    }
}

fn ended(driver: &dyn Workload, instance: &Digest) -> Ending {
    until("the end of the service", || match observed(driver, instance) {
        Observed::Exited(ending) => Some(ending),
        Observed::Running(_) => None,
        other => panic!("it should run or have ended, but: {other:?}"),
    })
}

fn printed(driver: &dyn Workload, instance: &Digest, text: &str) {
    until("the output of the service", || {
        let output = must("the output", driver.logs(instance, 1 << 16));
        String::from_utf8_lossy(&output).contains(text).then_some(())
    });
}

fn absent(stage: &Stage<'_>) {
    let driver = stage.harness.open();
    let instance = script("").instance;
    assert_eq!(observed(&*driver, &instance), Observed::Absent);
    must("a stop", driver.stop(&instance, LONG));
    must("a removal", driver.remove(&instance));
    assert_eq!(must("the output", driver.logs(&instance, 100)), b"");
}

fn life(stage: &Stage<'_>) {
    let mut launch = script(
        "trap 'echo bye; exit 0' TERM; echo \"at $GAMECULT_IDUNN_CANDIDATE_BIND\"; while :; do sleep 0.05; done",
    );
    launch.listen = Some(([127, 0, 0, 1], 18840).into());
    let instance = launch.instance;
    let driver = stage.harness.open();
    must("a start", driver.start(&launch));
    let process = running(&*driver, &instance);
    assert_eq!(process.executable, launch.executable_digest, "it runs another program");
    printed(&*driver, &instance, "at 127.0.0.1:18840\n");

    must("a second start", driver.start(&launch));
    drop(driver);
    let driver = stage.harness.open();
    must("a start after a restart", driver.start(&launch));
    assert_eq!(running(&*driver, &instance), process, "it is another process");
    assert_eq!(must("the list", driver.instances()), [instance]);
    assert!(matches!(driver.remove(&instance), Err(Error::Running(_))), "a running instance was removed");

    must("a stop", driver.stop(&instance, LONG));
    assert_eq!(ended(&*driver, &instance), Ending::Code(0));
    must("a stop after the end", driver.stop(&instance, LONG));
    printed(&*driver, &instance, "bye\n");
    must("a start after the end", driver.start(&launch));
    assert_eq!(ended(&*driver, &instance), Ending::Code(0), "it started twice");
    must("a removal", driver.remove(&instance));
    assert_eq!(observed(&*driver, &instance), Observed::Absent);
}

fn ends(stage: &Stage<'_>) {
    for (text, expected) in [("exit 7", Ending::Code(7)), ("kill -KILL $$", Ending::Signal(9))] {
        let launch = script(text);
        must("a start", stage.harness.open().start(&launch));
        let driver = stage.harness.open();
        assert_eq!(ended(&*driver, &launch.instance), expected, "{text}");
        must("a removal", driver.remove(&launch.instance));
    }
}

fn force(stage: &Stage<'_>) {
    let launch = script("trap '' TERM; echo ready; while :; do sleep 0.05; done");
    let driver = stage.harness.open();
    must("a start", driver.start(&launch));
    printed(&*driver, &launch.instance, "ready");
    let ending = until("the end by force", || {
        must("a stop", driver.stop(&launch.instance, Duration::from_secs(1)));
        match observed(&*driver, &launch.instance) {
            Observed::Exited(ending) => Some(ending),
            _ => None,
        }
    });
    assert_eq!(ending, Ending::Signal(9));
    must("a removal", driver.remove(&launch.instance));
}

fn descendants(stage: &Stage<'_>) {
    // An argument that no other process has.
    let mark = format!("{}.5", 100_000 + u32::from(script("").instance.as_bytes()[0]) + std::process::id());
    let launch = script(&format!("trap '' HUP; (sleep {mark} &) ; setsid sleep {mark} & echo ready; wait"));
    let driver = stage.harness.open();
    must("a start", driver.start(&launch));
    until("its processes", || (must("processes", find_by_argument(&mark)).len() == 2).then_some(()));
    must("a stop", driver.stop(&launch.instance, Duration::ZERO));
    ended(&*driver, &launch.instance);
    assert_eq!(must("processes", find_by_argument(&mark)), [], "it left processes");
    must("a removal", driver.remove(&launch.instance));
}

fn credentials(stage: &Stage<'_>) {
    let mut launch = script(
        "test \"$(cat \"$CREDENTIALS_DIRECTORY/PRESENCE_KEY\")\" = \"$(cat \"$PRESENCE_KEY\")\" && wc -c < \"$PRESENCE_KEY\"; \
         stat -Lc %a \"$PRESENCE_KEY\"; wc -c < \"$CREDENTIALS_DIRECTORY/activation-key\"; trap 'exit 0' TERM; echo ready; while :; do sleep 0.05; done",
    );
    launch.credentials.insert("PRESENCE_KEY".to_owned(), Secret::new(SECRET));
    launch.credentials.insert("activation-key".to_owned(), Secret::new([0, 255]));
    assert!(!format!("{launch:?}").contains(SECRET), "a launch shows its secrets");
    let driver = stage.harness.open();
    must("a start", driver.start(&launch));
    printed(&*driver, &launch.instance, "ready");
    let output = must("the output", driver.logs(&launch.instance, 1 << 16));
    assert_eq!(String::from_utf8_lossy(&output), format!("{}\n400\n2\nready\n", SECRET.len()));
    let pid = running(&*driver, &launch.instance).id.pid;
    for file in ["environ", "cmdline"] {
        let text = must("a process", fs::read(format!("/proc/{pid}/{file}")));
        assert!(!String::from_utf8_lossy(&text).contains(SECRET), "{file} shows a secret");
    }
    must("a stop", driver.stop(&launch.instance, LONG));
    assert_eq!(ended(&*driver, &launch.instance), Ending::Code(0));
    must("a removal", driver.remove(&launch.instance));
}

fn walls(stage: &Stage<'_>) {
    let [open, closed] = ["open", "closed"].map(|name| {
        let path = stage.directory.join(name);
        must("a directory", fs::create_dir(&path));
        must("its mode", fs::set_permissions(&path, fs::Permissions::from_mode(0o777)));
        path
    });
    let theirs = must("a file", tempfile_in_tmp());
    let mut launch = script(&format!(
        "echo mine > {open}/file && echo wrote; (echo no > {closed}/file) 2>/dev/null && echo 'wrote read-only'; \
         (echo no > /etc/idunn-conformance) 2>/dev/null && echo 'wrote /etc'; \
         test -e {theirs} && echo 'sees the host'; echo own > /tmp/own && cat /tmp/own; \
         grep -E '^(CapEff|CapBnd|NoNewPrivs):' /proc/self/status | tr -d '\\t'; ls /proc | grep -c '^[0-9]'; id -u",
        open = open.display(),
        closed = closed.display(),
        theirs = theirs.display(),
    ));
    launch.read_write.push(open.clone());
    launch.read_only.push(closed);
    let (ending, output) = stage.finish(&launch);
    let _ = fs::remove_file(&theirs);
    let lines: Vec<&str> = output.lines().collect();
    let [wrote, own, effective, bounding, privileges, processes, uid] = lines[..] else {
        panic!("a wall is missing: {output}");
    };
    let none = "0000000000000000";
    assert_eq!((wrote, own, ending), ("wrote", "own", Ending::Code(0)), "{output}");
    assert_eq!((effective, bounding), (&*format!("CapEff:{none}"), &*format!("CapBnd:{none}")));
    assert_eq!(privileges, "NoNewPrivs:1");
    assert!(processes.parse::<u32>().is_ok_and(|count| count < 8), "it sees {processes} processes");
    assert_ne!(uid, "0", "it is root");
    assert_eq!(must("its file", fs::read_to_string(open.join("file"))), "mine\n");
}

fn tempfile_in_tmp() -> std::io::Result<PathBuf> {
    let path = std::env::temp_dir().join(format!("idunn-conformance-{}", std::process::id()));
    fs::write(&path, "theirs")?;
    Ok(path)
}

fn network(stage: &Stage<'_>) {
    let devices = "tail -n +3 /proc/net/dev | cut -d: -f1 | tr -d ' '";
    let mut launch = script(&format!("{devices}; grep -q 127.0.0.1 /proc/net/fib_trie && echo up"));
    launch.network = Network::None;
    assert_eq!(stage.finish(&launch).1, "lo\nup\n", "it has more or less than itself");
}

fn socket(stage: &Stage<'_>) {
    let mut launch = script(
        "exec perl -MIO::Socket::UNIX -e '$l = IO::Socket::UNIX->new(Local => \"/tmp/own\", Listen => 1) or die $!; \
         $c = $l->accept; print $c \"here\"'",
    );
    launch.network = Network::None;
    let driver = stage.harness.open();
    must("a start", driver.start(&launch));
    let id = running(&*driver, &launch.instance).id;
    let process = must("the process", os_linux::process::Process::open(id)).expect("it waits for a connection");
    let mut connection = until("the socket", || process.connect(Path::new("/tmp/own")).ok());
    let mut said = String::new();
    must("its words", connection.read_to_string(&mut said));
    assert_eq!((said.as_str(), ended(&*driver, &launch.instance)), ("here", Ending::Code(0)));
    must("a removal", driver.remove(&launch.instance));
}

fn memory(stage: &Stage<'_>) {
    let launch = script("x=0123456789abcdef; while :; do x=$x$x; done");
    let (ending, output) = stage.finish(&launch);
    assert_ne!(ending, Ending::Code(0), "{output}");
}

fn released(stage: &Stage<'_>) {
    let mut launch = script("echo no");
    launch.executable_digest = Digest::of("another program");
    let driver = stage.harness.open();
    let refused = driver.start(&launch);
    assert!(matches!(&refused, Err(Error::Refused(text)) if text.contains(SHELL)), "{refused:?}");
    assert_eq!(observed(&*driver, &launch.instance), Observed::Absent);
}

fn unstartable(stage: &Stage<'_>) {
    let driver = stage.harness.open();
    let missing = stage.directory.join("missing");
    type Change = fn(&mut Launch, PathBuf);
    let break_it: [(&str, Change); 3] = [
        ("missing", |launch, missing| launch.read_only.push(missing)),
        ("missing", |launch, missing| launch.working_directory = missing),
        ("group", |launch, _| launch.group = Some("no-such".to_owned())),
    ];
    for (word, change) in break_it {
        let mut launch = script("echo no");
        change(&mut launch, missing.clone());
        // Some drivers learn it only when the service has ended.
        let told = match driver.start(&launch) {
            Err(error) => format!("{error:?}"),
            Ok(()) => {
                assert_ne!(ended(&*driver, &launch.instance), Ending::Code(0));
                String::from_utf8_lossy(&must("the output", driver.logs(&launch.instance, 1 << 16))).into_owned()
            }
        };
        assert!(told.contains(word), "it does not name the {word}: {told}");
        assert!(!matches!(observed(&*driver, &launch.instance), Observed::Running(_)));
        must("a removal", driver.remove(&launch.instance));
    }
}
