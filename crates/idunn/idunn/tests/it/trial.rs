//! Tests that a trial run acts on nothing outside its copy of the state.

use crate::app::{BINDING, PYTHON_APP, RECIPE};
use crate::test_env::TestEnv;
use std::fs::{self, Permissions};
use std::net::TcpListener;
use std::os::unix::fs::PermissionsExt;
use std::os::unix::net::UnixListener;

/// Tries each way out once. It also needs a loopback interface, and a user that has a name and owns its files.
const SEND: &str = r#"
import os, pwd, socket
with socket.create_server(("127.0.0.1", 0)) as own:
    socket.create_connection(own.getsockname()).close()
with open("own", "w") as file:
    assert os.fstat(file.fileno()).st_uid == pwd.getpwuid(os.getuid()).pw_uid
for send in [
    lambda: socket.create_connection(("127.0.0.1", os.environ["MAIL_PORT"])),
    lambda: socket.socket(socket.AF_UNIX).connect(os.environ["SPOOL"] + "/sockets/mail"),
    lambda: open(os.environ["SPOOL"] + "/mails", "ab", 0).write(b"."),
]:
    try:
        send()
    except OSError:
        if "NEEDS_NETWORK" in os.environ:
            raise
"#;

/// A program that sends mail over TCP, a Unix socket and a shared file, in `before_release` and when it starts.
struct Sender {
    env: TestEnv,
    tcp: TcpListener,
    unix: UnixListener,
}

impl Sender {
    fn new(driver: &str) -> Self {
        let app = PYTHON_APP.replace("# startup", "import send");
        let env = TestEnv::with_app(&[("app.py", &app), ("send.py", SEND)], &["--driver", driver]);
        fs::create_dir_all(env.path("spool/sockets")).unwrap();
        fs::write(env.path("spool/mails"), "").unwrap();
        let tcp = TcpListener::bind("127.0.0.1:0").unwrap();
        let unix = UnixListener::bind(env.path("spool/sockets/mail")).unwrap();
        tcp.set_nonblocking(true).unwrap();
        unix.set_nonblocking(true).unwrap();
        for path in ["spool/mails", "spool/sockets/mail"] {
            fs::set_permissions(env.path(path), Permissions::from_mode(0o666)).unwrap();
        }
        let spool = env.path("spool");
        env.append(
            BINDING,
            &format!("workload.read_write_paths = [{spool:?}]\nworkload.environment.SPOOL = {spool:?}"),
        );
        env.append(BINDING, &format!("workload.environment.MAIL_PORT = '{}'", tcp.local_addr().unwrap().port()));
        env.append(RECIPE, "before_release = ['python3', '${APP_DIRECTORY}/send.py']");
        env.commit();
        Self { env, tcp, unix }
    }

    /// Returns how many mails have arrived in each way since the last call.
    fn take_mails(&self) -> [usize; 3] {
        let written = self.env.read("spool/mails").len();
        fs::write(self.env.path("spool/mails"), "").unwrap();
        [self.tcp.incoming().map_while(Result::ok).count(), self.unix.incoming().map_while(Result::ok).count(), written]
    }
}

#[test]
fn a_trial_runs_in_isolation_unless_the_binding_opens_it() {
    check_isolation("process");
}

pub(crate) fn check_isolation(driver: &str) {
    let sender = Sender::new(driver);
    let env = &sender.env;
    // The first trial run has empty state, and the second has a copy.
    for notes in ["first", "second"] {
        env.commit_notes(notes);
        let output = env.deploy_app();
        assert!(!output.contains("skipped"), "{output}");
        assert_eq!(sender.take_mails(), [2, 2, 2]);
    }

    env.append(BINDING, "workload.environment.NEEDS_NETWORK = '1'");
    let (code, output) = env.run(&["up", "app"]);
    assert_eq!(code, 1, "{output}");
    assert!(output.contains("network was closed") && output.contains("`workload.isolate_trial = false`"), "{output}");
    assert_eq!(sender.take_mails(), [0, 0, 0]);

    env.wait_idle("app");
    env.append(BINDING, "workload.isolate_trial = false");
    env.deploy_app();
    assert_eq!(sender.take_mails(), [4, 4, 4]);

    // The binding of the earlier release lacks the setting.
    env.wait_idle("app");
    env.run_ok(&["rollback", "app"]);
    assert_eq!(sender.take_mails(), [4, 4, 4]);
}

#[test]
fn a_trial_run_reaches_no_device_of_the_binding() {
    let check = "import os; assert bool(open('/dev/zero', 'rb').read(1)) == ('IDUNN_TRIAL' not in os.environ)";
    let env = TestEnv::with_app(&[("app.py", &PYTHON_APP.replace("# startup", check))], &["--driver", "process"]);
    env.append(BINDING, "workload.devices = ['/dev/zero']");
    let output = env.deploy_app();
    assert!(!output.contains("skipped"), "{output}");
}

#[test]
fn a_host_without_isolation_skips_the_trial_run_and_says_so() {
    if !rustix::process::geteuid().is_root() {
        test_support::skip!("only a daemon that is root works without user namespaces");
    }
    deny_user_namespaces();
    let sender = Sender::new("process");
    let output = sender.env.deploy_app();
    assert!(output.contains("the trial run was skipped, because this host cannot isolate it"), "{output}");
    assert_eq!(sender.take_mails(), [2, 2, 2]);
    sender.env.assert_succeeds_with(&["doctor"], "`workload.isolate_trial = false`");
}

/// Makes `unshare(CLONE_NEWUSER)` fail with `EPERM` in this thread and in the processes that it starts.
fn deny_user_namespaces() {
    const LOAD: u16 = 0x20;
    const JUMP_IF_EQUAL: u16 = 0x15;
    const RETURN: u16 = 0x06;
    const NUMBER_OFFSET: u32 = 0;
    const FIRST_ARGUMENT_OFFSET: u32 = 16;
    const UNSHARE: u32 = if cfg!(target_arch = "x86_64") { 272 } else { 97 };
    const FAIL_WITH_EPERM: u32 = 0x0005_0001;
    const ALLOW: u32 = 0x7fff_0000;
    os_linux::isolation::filter_system_calls([
        (LOAD, 0, 0, NUMBER_OFFSET),
        (JUMP_IF_EQUAL, 0, 3, UNSHARE),
        (LOAD, 0, 0, FIRST_ARGUMENT_OFFSET),
        (JUMP_IF_EQUAL, 0, 1, rustix::thread::UnshareFlags::NEWUSER.bits()),
        (RETURN, 0, 0, FAIL_WITH_EPERM),
        (RETURN, 0, 0, ALLOW),
    ])
    .unwrap();
}
