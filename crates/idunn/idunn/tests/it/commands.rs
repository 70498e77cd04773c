//! Tests of `idunn run`, the step before release, jobs and workers, and that all of them are fenced with the lease.

use crate::app::{BINDING, PYTHON_APP, RECIPE};
use crate::test_env::{TestEnv, combined_output, send_signal};
use rustix::pty::{OpenptFlags, ioctl_tiocgptpeer, openpt, unlockpt};
use std::fs::{self, File};
use std::io::{Read, Write};
use std::os::unix::process::ExitStatusExt;
use std::process::{Command, Stdio};
use std::sync::mpsc::channel;
use test_support::{ProcessGuard, WAIT_TIMEOUT, eventually_blocking};

/// Appends its release and role to `log` forever, from a detached process that ignores SIGTERM.
const WRITER: &str = r#"trap '' TERM
setsid sh -c 'while :; do echo "$RELEASE $0" >>log; sleep 0.01; done' "$1" &
wait
"#;

impl TestEnv {
    /// Runs a command of `app` on a terminal, and types each answer once its prompt appears. Returns the exit code and
    /// the screen's text.
    pub(crate) fn run_on_terminal(&self, command: &[&str], dialogue: &[(&str, &str)]) -> (i32, String) {
        let flags = OpenptFlags::RDWR | OpenptFlags::NOCTTY | OpenptFlags::CLOEXEC;
        let mut master = File::from(openpt(flags).unwrap());
        unlockpt(&master).unwrap();
        let terminal = || ioctl_tiocgptpeer(&master, flags).unwrap();
        let mut process = ProcessGuard::spawn(
            self.command(&[&["run", "app", "--"], command].concat())
                .stdin(terminal())
                .stdout(terminal())
                .stderr(terminal()),
        );
        let ((sender, output), mut reader) = (channel(), master.try_clone().unwrap());
        std::thread::spawn(move || {
            let mut byte = [0];
            while reader.read_exact(&mut byte).is_ok() && sender.send(char::from(byte[0])).is_ok() {}
        });
        let mut screen = String::new();
        for (prompt, answer) in dialogue {
            while !screen.ends_with(prompt) {
                screen
                    .push(output.recv_timeout(WAIT_TIMEOUT).unwrap_or_else(|_| panic!("no {prompt:?} in {screen:?}")));
            }
            master.write_all(answer.as_bytes()).unwrap();
        }
        screen.extend(std::iter::from_fn(|| output.recv_timeout(WAIT_TIMEOUT).ok()));
        let status = eventually_blocking("the exit", || process.child().try_wait().unwrap().ok_or(screen.clone()));
        (status.code().unwrap(), screen)
    }

    /// Waits until a file in the state directory contains `text`.
    pub(crate) fn wait_for_state(&self, file: &str, text: &str) {
        eventually_blocking(text, || match fs::read_to_string(self.path("srv/app/state").join(file)) {
            Ok(content) if content.contains(text) => Ok(()),
            other => Err(format!("{other:?}\n{}", combined_output(&self.run_idunn(&["logs", "app"])))),
        });
    }
}

#[test]
fn a_command_gets_the_sandbox_its_streams_and_a_terminal() {
    let env = TestEnv::with_app(&[("app.py", PYTHON_APP)], &[]);
    env.assert_fails_with(&["run", "app", "--", "true"], "has no deployed service");
    env.append(BINDING, "workload.environment.GREETING = 'hello'");
    env.deploy_app();
    let script = r#"cat >note; echo "$GREETING $0" >/dev/stdout; touch /etc/note; exit 5"#;
    let mut command = env.command(&["run", "app", "--", "sh", "-c", script, "a $b;"]);
    let mut process = command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped()).spawn().unwrap();
    process.stdin.take().unwrap().write_all(b"piped").unwrap();
    let output = process.wait_with_output().unwrap();
    assert_eq!((output.status.code(), &output.stdout[..]), (Some(5), &b"hello a $b;\n"[..]), "{output:?}");
    assert!(String::from_utf8_lossy(&output.stderr).contains("Read-only file system"), "{output:?}");
    assert_eq!(env.read("srv/app/state/note"), "piped");
    assert_eq!(env.run_ok(&["run", "app", "--", "head", "-c", "3000000", "/dev/zero"]).len(), 3_000_000);
    env.assert_fails_with(&["run", "app", "--", "no-such-program"], "cannot run no-such-program");
    env.assert_fails_with(&["run", "app", "--", "cat", "app.py"], "the release's file is '${APP_DIRECTORY}/app.py'");

    let (code, screen) =
        env.run_on_terminal(&["sh", "-c", "echo ready >/dev/tty; exec sleep 1000"], &[("ready", "\x03")]);
    assert_eq!(code, 130, "Ctrl-C should interrupt the command: {screen}");

    // A command is killed when its client exits, which releases this lock.
    let hold = ["run", "app", "--", "flock", "lock", "sh", "-c", "echo held >lock; sleep 1000"];
    let client = ProcessGuard::spawn(&mut env.command(&hold));
    env.wait_for_state("lock", "held");
    drop(client);
    env.run_ok(&["run", "app", "--", "flock", "--timeout=60", "lock", "true"]);
    env.run_ok(&["down", "app"]);
    env.assert_succeeds_with(&["run", "app", "--", "sh", "-c", "echo $GREETING >>data/db; tail -c 6 data/db"], "hello");
}

#[test]
fn a_program_that_crashes_is_backed_up_and_repaired() {
    let program = PYTHON_APP.replace("# startup", "assert not os.path.exists('poison')");
    let env = TestEnv::with_app(&[("app.py", &program)], &[]);
    env.deploy_app();
    assert_eq!(env.write(), "1");
    env.wait_idle("app");
    env.run_ok(&["run", "app", "--", "touch", "poison"]);
    let (_, supervisor) = env.processes()[0];
    send_signal(supervisor, rustix::process::Signal::KILL);
    test_support::eventually_blocking("the crash loop", || {
        let (_, status) = env.run(&["status", "app"]);
        if status.contains("restarting") || status.contains("incident") { Ok(()) } else { Err(status) }
    });
    env.assert_succeeds_with(&["backup", "app"], "the backup was taken");
    assert_eq!(env.snapshots("backup").len(), 1);

    // The sandbox holds the lease's lock, and no descendant of the command outlives it.
    let lock = env.path("srv/app/runtime/write-lease.cc.lock");
    let repair = format!("setsid sleep 1000 & ! flock --shared --nonblock {} true && rm poison", lock.display());
    env.run_ok(&["run", "app", "--", "sh", "-c", &repair]);
    env.run_ok(&["restart", "app"]);
    assert_eq!(env.write(), "2");
}

#[test]
fn a_command_on_a_terminal_can_be_interrupted_although_the_daemon_ignores_sigint() {
    let flags = OpenptFlags::RDWR | OpenptFlags::NOCTTY | OpenptFlags::CLOEXEC;
    let master = openpt(flags).unwrap();
    unlockpt(&master).unwrap();
    let script = r#"trap '' INT; exec "$0" supervise --terminal sh -c 'kill -INT $$'"#;
    let mut command = Command::new("sh");
    command.args(["-c", script, env!("CARGO_BIN_EXE_idunn-keeper")]).stdin(ioctl_tiocgptpeer(&master, flags).unwrap());
    assert_eq!(command.status().unwrap().signal(), Some(rustix::process::Signal::INT.as_raw()));
}

/// Replaces a release whose command, job and worker keep writing: undisturbed, and with the daemon killed just after it
/// has revoked the lease and just after it has granted the next.
pub(crate) fn check_fencing(driver: &str) {
    let env = TestEnv::with_app(&[("app.py", PYTHON_APP), ("writer", WRITER)], &["--driver", driver]);
    env.append(RECIPE, "before_release = ['sh', '-c', 'echo release $RELEASE >>log']");
    env.append(RECIPE, "workers.mail.command = ['sh', '${APP_DIRECTORY}/writer', 'worker']");
    env.append(RECIPE, "jobs.sweep = { schedule = '@every 1s', command = ['sh', '${APP_DIRECTORY}/writer', 'job'] }");
    env.append(BINDING, "deadlines.letting_go = 3\ndeadlines.warming = 12\nworkload.environment.RELEASE = '0'");
    env.commit();
    env.deploy_app();
    for (old, crash_point) in ["none", "revoked", "granted"].into_iter().enumerate() {
        let new = old + 1;
        env.wait_idle("app");
        std::thread::scope(|scope| {
            let command = scope.spawn(|| env.run(&["run", "app", "--", "sh", "${APP_DIRECTORY}/writer", "command"]));
            ["worker", "job", "command"].iter().for_each(|role| env.wait_for_state("log", &format!("{old} {role}")));
            env.edit(BINDING, &format!("RELEASE = '{old}'"), &format!("RELEASE = '{new}'"));
            env.start_daemon_with(&[("IDUNN_CRASH_AT", crash_point.to_owned())]);
            env.run_ok(&["up", "app", "--no-wait"]);
            if crash_point != "none" {
                eventually_blocking("the crash", || if env.daemon_exited() { Ok(()) } else { Err(env.daemon_log()) });
                env.start_daemon();
            }
            env.wait_for_state("log", &format!("{new} worker"));
            let (code, output) = command.join().unwrap();
            assert!(code == 137 && output.contains("was stopped, and the command with it"), "{code}: {output}");
        });
        env.wait_for_state("log", &format!("{new} job"));
        env.assert_succeeds_with(&["incidents"], "the job sweep was killed before it finished");
        let log = env.read("srv/app/state/log");
        let (_, since_release) = log.split_once(&format!("release {new}\n")).unwrap();
        let foreign_line = since_release.lines().find(|line| !line.starts_with(&new.to_string()));
        assert_eq!(foreign_line, None, "with a crash at {crash_point}");
    }
}

#[test]
fn no_command_job_or_worker_of_the_old_release_writes_after_the_lease_has_moved() {
    check_fencing("process");
}

#[test]
fn failing_workers_and_jobs_are_restarted_and_reported() {
    let env = TestEnv::with_app(&[("app.py", PYTHON_APP)], &[]);
    env.append(RECIPE, "workers.mail.command = []");
    env.assert_fails_with(&["validate", env.path(RECIPE).to_str().unwrap()], "workers.mail.command: name the program");
    env.edit(RECIPE, "command = []", "command = ['sh', '-c', 'printf x >>starts; exit 3']");
    env.append(RECIPE, "jobs.stuck = { schedule = '@every 1s', command = ['sleep', '1000'], timeout_seconds = 1 }");
    env.commit();
    env.deploy_app();
    env.wait_for_state("starts", "xx");
    env.wait_for_output(&["doctor"], "the worker mail exited with code 3");
    env.wait_for_output(&["doctor"], "the job stuck exceeded its `timeout_seconds`");
    assert_eq!(env.http_status("POST", "/", ""), 201);
}
