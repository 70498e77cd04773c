//! Tests of the nginx route driver, each with a private nginx.
//!
//! The driver forwards a service's client-facing address to a backend by writing a configuration fragment that nginx
//! includes. `preflight` is a dry run of that change.

use idunn::route::conformance::{self, Harness, free_address};
use idunn::route::nginx::{Kind, Nginx, Options};
use idunn::route::{Error, Route, RouteEntry, Serving};
use idunn_runtime::Digest;
use std::fs;
use std::path::Path;
use std::process::{Command, Stdio};
use tempfile::TempDir;
use test_support::{ProcessGuard, eventually_blocking};

/// Debian ships the stream module as a shared library.
const STREAM_MODULE: &str = "/usr/lib/nginx/modules/ngx_stream_module.so";
const WORKER_COUNT: usize = 2;

pub(crate) struct TestNginx {
    directory: TempDir,
    kind: Kind,
    nginx: Option<ProcessGuard>,
}

/// Uses SIGTERM, because SIGKILL would leave the workers running.
impl Drop for TestNginx {
    fn drop(&mut self) {
        if let Some(nginx) = &mut self.nginx {
            let pid = rustix::process::Pid::from_child(nginx.child());
            rustix::process::kill_process(pid, rustix::process::Signal::TERM).unwrap();
            nginx.child().wait().unwrap();
        }
    }
}

impl TestNginx {
    /// Writes a configuration with `block` inside its `stream` or `http` block, and optionally starts nginx.
    fn new(kind: Kind, block: &str, initial_state: InitialState) -> Self {
        let directory = test_support::tempdir();
        let path = directory.path().display();
        fs::create_dir_all(directory.path().join("fragments")).unwrap();
        let module = format!("load_module {STREAM_MODULE};\n");
        let (module, name, extra) = match kind {
            Kind::Stream => (module.as_str(), "stream", String::new()),
            Kind::Http => (
                "",
                "http",
                ["client_body", "proxy", "fastcgi", "uwsgi", "scgi"]
                    .map(|kind| format!("{kind}_temp_path {path}/{kind}; "))
                    .concat()
                    + "access_log off;",
            ),
        };
        let text = format!(
            "{module}pid {path}/pid;\nerror_log {path}/error.log notice;\nworker_processes {WORKER_COUNT};\ndaemon off;\n\
             events {{}}\n{name} {{ {extra} {} }}\n",
            block.replace("FRAGMENTS", &directory.path().join("fragments").display().to_string())
        );
        fs::write(directory.path().join("nginx.conf"), text).unwrap();
        let mut host = Self { directory, kind, nginx: None };
        if matches!(initial_state, InitialState::Running) {
            host.start();
        }
        host
    }

    /// Starts an nginx for TCP and UDP routes.
    pub(crate) fn stream() -> Self {
        Self::new(Kind::Stream, INCLUDES, InitialState::Running)
    }

    /// Starts an nginx for HTTP routes.
    pub(crate) fn http() -> Self {
        Self::new(Kind::Http, INCLUDES, InitialState::Running)
    }

    /// Starts an nginx for the HTTP routes in a directory. It knows the types of files, as Debian's configuration does.
    pub(crate) fn including(routes: &Path) -> Self {
        let block = format!("include /etc/nginx/mime.types; include {}/*.conf;", routes.display());
        Self::new(Kind::Http, &block, InitialState::Running)
    }

    pub(crate) fn path(&self) -> &Path {
        self.directory.path()
    }

    /// Kills the master and its workers, and keeps the directory.
    pub(crate) fn kill(&mut self) {
        for pid in self.processes() {
            let pid = rustix::process::Pid::from_raw(pid.cast_signed()).unwrap();
            rustix::process::kill_process(pid, rustix::process::Signal::KILL).unwrap();
        }
        self.nginx.take();
    }

    pub(crate) fn start(&mut self) {
        let mut command = Command::new("nginx");
        command.arg("-c").arg(self.path().join("nginx.conf"));
        let nginx = ProcessGuard::spawn(command.stdin(Stdio::null()).stdout(Stdio::null()).stderr(Stdio::null()));
        self.nginx = Some(nginx);
        // nginx writes its PID file, then sets the process title that the driver checks, and then starts the workers.
        self.wait_for_workers();
    }

    /// Waits until nginx has exactly one set of workers. After a reload, the old ones still accept connections briefly.
    pub(crate) fn wait_for_workers(&self) {
        eventually_blocking("the workers of nginx", || match self.processes() {
            processes if processes.len() == 1 + WORKER_COUNT => Ok(()),
            processes => Err(processes),
        });
    }

    /// Returns the PIDs of the master and its current workers.
    pub(crate) fn processes(&self) -> Vec<u32> {
        let Some(nginx) = &self.nginx else { return Vec::new() };
        let pid = nginx.pid();
        let children = fs::read_to_string(format!("/proc/{pid}/task/{pid}/children")).unwrap();
        std::iter::once(pid).chain(children.split_ascii_whitespace().map(|pid| pid.parse().unwrap())).collect()
    }

    /// Counts the reloads in nginx's log.
    pub(crate) fn reloads(&self) -> usize {
        fs::read_to_string(self.path().join("error.log")).unwrap().matches(": reconfiguring").count()
    }

    /// Returns a route from a free client-facing address to a backend on which nothing listens.
    fn route_entry(&self) -> RouteEntry {
        let route = "lantern".parse().unwrap();
        RouteEntry { route, listen_address: free_address(), instance: Digest::of("one"), backend: free_address() }
    }
}

enum InitialState {
    Running,
    Stopped,
}

const INCLUDES: &str = "include FRAGMENTS/*.conf;";

impl Harness for TestNginx {
    fn open(&self) -> Box<dyn Route> {
        let path = self.path();
        let options = Options {
            program: "nginx".into(),
            configuration: path.join("nginx.conf"),
            pid_file: path.join("pid"),
            fragments: path.join("fragments"),
            error_log: path.join("error.log"),
            ..Options::debian(self.kind, path.join("state"))
        };
        Box::new(Nginx::open(options).unwrap())
    }
}

fn refusal_message(result: Result<impl std::fmt::Debug, Error>) -> String {
    match result {
        Err(Error::Refused(text)) => text,
        other => panic!("it should be refused: {other:?}"),
    }
}

#[test]
fn a_stopped_nginx_is_an_error_and_nothing_is_written() {
    let host = TestNginx::new(Kind::Stream, INCLUDES, InitialState::Stopped);
    let (driver, route_entry) = (host.open(), host.route_entry());
    for result in
        [driver.preflight(&route_entry, &Serving::default()), driver.set(&route_entry, &Serving::default()).map(drop)]
    {
        let text = runtime::error_chain(&result.unwrap_err());
        assert!(text.contains("is not running") && text.contains("systemctl start nginx"), "{text}");
    }
    assert_eq!(driver.observe(&route_entry.route).unwrap(), None);
    assert_eq!(driver.routes().unwrap(), []);
}

#[test]
fn preflight_rejects_invalid_configuration_and_a_missing_include() {
    for (block, expected) in
        [("nonsense on; include FRAGMENTS/*.conf;", "nonsense"), ("", "/fragments/*.conf;` to its block `stream`")]
    {
        let host = TestNginx::new(Kind::Stream, block, InitialState::Stopped);
        let (driver, route_entry) = (host.open(), host.route_entry());
        let text = refusal_message(driver.preflight(&route_entry, &Serving::default()));
        assert!(text.contains(expected), "{text}");
        assert_eq!(fs::read_dir(host.path().join("fragments")).unwrap().count(), 0);
    }
}

mod long {
    use super::*;

    #[test]
    fn stream_mode_passes_the_conformance_suite() {
        conformance::run(&TestNginx::new(Kind::Stream, INCLUDES, InitialState::Running));
    }

    #[test]
    fn http_mode_passes_the_conformance_suite() {
        conformance::run(&TestNginx::new(Kind::Http, INCLUDES, InitialState::Running));
    }
}
