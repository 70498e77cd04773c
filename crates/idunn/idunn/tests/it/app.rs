//! Test helpers for deploying ordinary programs, which do not link Idunn's library, as the service `app`.
//!
//! `idunn init` writes the recipe (build and run instructions) into the test repository `origin`, and the binding (the
//! operator's configuration) into the test host's directory.

use crate::test_env::{TestEnv, combined_output, init_repository};
use std::fs;
use std::io::{BufRead, BufReader, Read, Write};
use std::net::TcpStream;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};
use test_support::reserve_ports;

pub(crate) const RECIPE: &str = "origin/deployment/idunn/recipe.toml";
/// The line of a generated binding that requires snapshots.
pub(crate) const SNAPSHOT_SETTING: &str = "backup.before_deployment = true";
/// The line of a generated binding that schedules backups.
pub(crate) const SCHEDULE_SETTING: &str = "backup.schedule = \"@daily\"\n";
pub(crate) const BINDING: &str = "etc/idunn/bindings/app.toml";

/// An HTTP server that counts POST requests in a SQLite database that only its user can read. It has no SIGTERM
/// handler.
pub(crate) const PYTHON_APP: &str = r#"
import http.server, os, resource, sqlite3, time
os.umask(0o077)
os.makedirs("data", exist_ok=True)
os.chmod("data", 0o700)
def sql(statement):
    with sqlite3.connect("data/db", timeout=60) as db:
        return db.execute(statement).lastrowid
sql("create table if not exists hits(id integer primary key)")
# startup
class Handler(http.server.BaseHTTPRequestHandler):
    def reply(self, status, value):
        self.send_response(status)
        self.send_header("Content-Length", len(str(value)))
        self.end_headers()
        self.wfile.write(str(value).encode())
    def do_GET(self):
        values = dict(os.environ, version="one", files=resource.getrlimit(resource.RLIMIT_NOFILE)[0])
        self.reply(200 if self.path[1:] in values else 404, values.get(self.path[1:]))
    def do_POST(self):
        time.sleep(0.1)
        self.reply(201, sql("insert into hits values(null)"))
http.server.ThreadingHTTPServer(("127.0.0.1", int(os.environ["PORT"])), Handler).serve_forever()
"#;

/// An HTTP server that counts requests in memory and saves the count to a file, so two concurrent processes would
/// repeat numbers. After a WebSocket upgrade, it echoes its input.
pub(crate) const NODE_APP: &str = r"
const fs = require('fs'), file = process.env.HOME + '/count';
let count = fs.existsSync(file) ? Number(fs.readFileSync(file)) : 0;
require('http').createServer((request, response) => setTimeout(() => {
  if (request.headers['user-agent'] == 'idunn-health') return response.end();
  fs.writeFileSync(file, String(++count));
  response.statusCode = 201;
  response.end(String(count));
}, 100)).on('upgrade', (request, socket) => {
  socket.write('HTTP/1.1 101 Switching Protocols\r\nConnection: Upgrade\r\nUpgrade: websocket\r\n\r\n');
  socket.pipe(socket);
}).listen(process.env.PORT, process.env.HOST);
";

impl TestEnv {
    /// A host with a repository of these files, and no binding.
    pub(crate) fn with_files(files: &[(&str, &str)]) -> Self {
        let env = Self::new(reserve_ports(4));
        for (name, content) in files {
            let path = env.path("origin").join(name);
            fs::create_dir_all(path.parent().unwrap()).unwrap();
            fs::write(path, content).unwrap();
        }
        init_repository(&env.path("origin"));
        env.commit();
        env
    }

    /// A host on which `init` and `idunn-provision` have run, with a daemon.
    pub(crate) fn with_app(files: &[(&str, &str)], options: &[&str]) -> Self {
        let env = Self::with_files(files);
        env.init(options);
        // Change a file, so that there is something to commit even if `init` reused an existing recipe.
        env.append("origin/notes", "initialized");
        env.commit();
        let provision = ["target", "app", "--yes"];
        env.provision_ok(&provision);
        env.start_daemon();
        env
    }

    /// Runs `idunn init`, and removes its backup schedule, which would restart the program of a test that runs at midnight.
    pub(crate) fn init(&self, options: &[&str]) -> String {
        let (origin, listen, private_ports) =
            (self.path("origin"), self.service_address.to_string(), self.service_address.port().to_string());
        let mut arguments = vec![
            "init",
            origin.to_str().unwrap(),
            "--target=app",
            "--listen",
            &listen,
            "--private-ports",
            &private_ports,
        ];
        if !options.contains(&"--stateless") {
            arguments.push("--state-group=nogroup");
        }
        let output = self.run_ok(&[&arguments, options].concat());
        if let Ok(binding) = fs::read_to_string(self.path(BINDING)) {
            fs::write(self.path(BINDING), binding.replace(SCHEDULE_SETTING, "")).unwrap();
        }
        output
    }

    pub(crate) fn read(&self, file: &str) -> String {
        fs::read_to_string(self.path(file)).unwrap()
    }

    pub(crate) fn append(&self, file: &str, line: &str) {
        writeln!(fs::File::options().create(true).append(true).open(self.path(file)).unwrap(), "{line}").unwrap();
    }

    pub(crate) fn edit(&self, file: &str, old: &str, new: &str) {
        let text = self.read(file);
        assert!(text.contains(old), "{file} lacks {old}");
        fs::write(self.path(file), text.replace(old, new)).unwrap();
    }

    /// Deploys `app`, and shows its log on failure.
    pub(crate) fn deploy_app(&self) -> String {
        let (code, output) = self.run(&["up", "app", "--timeout-seconds=120"]);
        assert_eq!(code, 0, "{output}\n{}\n{}", combined_output(&self.run_idunn(&["logs", "app"])), self.daemon_log());
        output
    }

    /// Runs `idunn` and returns its exit code and its combined stdout and stderr.
    pub(crate) fn run(&self, arguments: &[&str]) -> (i32, String) {
        let output = self.run_idunn(arguments);
        (output.status.code().unwrap(), String::from_utf8([output.stdout, output.stderr].concat()).unwrap())
    }

    #[track_caller]
    pub(crate) fn assert_exit_code_and_output(&self, arguments: &[&str], code: i32, text: &str) {
        let (actual_code, output) = self.run(arguments);
        assert!(actual_code == code && output.contains(text), "{arguments:?} exited with {actual_code}: {output}");
    }

    #[track_caller]
    pub(crate) fn assert_succeeds_with(&self, arguments: &[&str], text: &str) {
        self.assert_exit_code_and_output(arguments, 0, text);
    }

    #[track_caller]
    pub(crate) fn assert_fails_with(&self, arguments: &[&str], text: &str) {
        self.assert_exit_code_and_output(arguments, 1, text);
    }

    /// Repeats an `idunn` command until its output contains `text`.
    pub(crate) fn wait_for_output(&self, arguments: &[&str], text: &str) {
        test_support::eventually_blocking(text, || {
            let (_, output) = self.run(arguments);
            if output.contains(text) { Ok(()) } else { Err(output) }
        });
    }

    pub(crate) fn get(&self, path: &str) -> String {
        self.http_body("GET", path, "")
    }

    /// Runs `work` while two clients write without retrying. The first client sends `connection_header` as its
    /// `Connection` header. Returns the acknowledged numbers in ascending order, each with its time.
    pub(crate) fn under_load(&self, connection_header: &'static str, work: impl FnOnce()) -> Vec<(u64, Instant)> {
        let stop = Arc::new(AtomicBool::new(false));
        let clients = [connection_header, "close"].map(|header| {
            let (stop, address) = (stop.clone(), self.service_address);
            std::thread::spawn(move || {
                let (mut acknowledged, mut kept_alive) = (Vec::new(), None);
                while !stop.load(Ordering::Relaxed) {
                    let mut stream =
                        kept_alive.take().unwrap_or_else(|| BufReader::new(TcpStream::connect(address).unwrap()));
                    let head = exchange(
                        &mut stream,
                        &format!(
                            "POST / HTTP/1.1\r\nHost: localhost\r\nContent-Length: 0\r\nConnection: {header}\r\n\r\n"
                        ),
                    );
                    assert!(head.starts_with("http/1.1 201"), "{head}");
                    let length = head.lines().find_map(|line| line.strip_prefix("content-length: ")).unwrap();
                    let body = std::io::read_to_string(stream.by_ref().take(length.parse().unwrap())).unwrap();
                    acknowledged.push((body.parse().unwrap(), Instant::now()));
                    kept_alive = (header != "close" && !head.contains("connection: close")).then_some(stream);
                }
                acknowledged
            })
        });
        work();
        stop.store(true, Ordering::Relaxed);
        let mut writes = clients.map(|client| client.join().unwrap()).concat();
        writes.sort();
        writes
    }
}

/// Sends a request and returns the response's header in lower case.
pub(crate) fn exchange(stream: &mut BufReader<TcpStream>, request: &str) -> String {
    stream.get_ref().set_read_timeout(Some(Duration::from_secs(90))).unwrap();
    stream.get_mut().write_all(request.as_bytes()).unwrap();
    let mut head = String::new();
    while !head.ends_with("\r\n\r\n") {
        assert_ne!(stream.read_line(&mut head).unwrap(), 0, "the connection closed after {head:?}");
    }
    head.to_lowercase()
}
