//! Sends 6 MB through each stream of a Pod to a reader that pauses, and compares checksums.

use anyhow::{Context, Result, ensure};
use e2e::ingress::{LISTEN_FLAG, Site, single_port_flag};
use e2e::{Artifacts, IMAGE, Kubectl, TestEnv, WAIT_TIMEOUT};
use oci::Digest;
use serde_json::{Value, json};
use std::io::{Read, Write};
use std::net::{Shutdown, TcpStream};
use std::sync::LazyLock;
use std::thread;
use std::time::Duration;

const POD: &str = "streams";
/// Longer than the 5 seconds between kubectl's pings.
const PAUSE: Duration = Duration::from_secs(6);
/// The bytes to read before each pause. At the last pause, the rest fits in the sockets' buffers, so that the server
/// finishes before a ping.
const BYTES_BEFORE_PAUSES: [u64; 3] = [100_000, 3_400_000, 2_000_000];
const DOWNLOAD_PORT: u16 = 9001;
const UPLOAD_PORT: u16 = 9002;

/// `checksum` and `tar` are the Pod's slow readers.
const START_SERVERS: &str = r#"
echo '{ sleep 6; dd bs=4096 count=1350 2>/dev/null; sleep 6; cat; } | sha256sum' >checksum
echo ready >index.html
mkdir bin
printf '#!/bin/sh\nsleep 6; exec /bin/tar "$@"\n' >bin/tar
chmod +x bin/tar
nc -ll -p 9001 -e cat file &
nc -ll -p 9002 -e sh checksum &
httpd -f -p 9000
"#;
const STORE_DATA: &str = "cat >part && mv part file && until netstat -ltn | grep -c :900 | grep -q 3; do sleep 1; done";

/// 6,000 different lines of 1,000 bytes. They are text, so that a log can hold them.
static DATA: LazyLock<Vec<u8>> = LazyLock::new(|| {
    let mut data = Vec::new();
    for line in 0..6000_u32 {
        data.extend(Digest::of(&line.to_be_bytes()).hex().bytes().cycle().take(999));
        data.push(b'\n');
    }
    data
});

/// The name of a stream, and a transfer whose result starts with the checksum of the received data.
type Row = (&'static str, fn(&Client) -> Result<String>);

const UPGRADED_STREAMS: &[Row] = &[
    ("exec from the Pod", |client| client.download(&["exec", POD, "--", "cat", "file"])),
    ("exec to the Pod", |client| client.upload(&["exec", "-i", POD, "--", "sh", "checksum"])),
    ("attach from the Pod", |client| client.download(&["attach", "-qi", POD, "-c", &client.name("writer")])),
    ("attach to the Pod", |client| client.upload(&["attach", "-qi", POD, "-c", &client.name("reader")])),
    ("cp from the Pod", |client| client.download(&["cp", &format!("{POD}:file"), "/dev/stdout"])),
    ("cp to the Pod", Client::copy_to_pod),
    ("port-forward from the Pod", Client::download_from_port),
    ("port-forward to the Pod", Client::upload_to_port),
];
const HTTP_STREAMS: &[Row] = &[
    ("logs", Client::download_complete_log),
    ("logs -f", |client| client.download(&["logs", "-f", POD, "-c", "log"])),
    ("proxy", Client::download_through_proxy),
];
const PUBLIC_STREAMS: &[Row] =
    &[("Ingress", Client::download_through_ingress), ("LoadBalancer", Client::download_through_load_balancer)];

struct Client {
    kubectl: Kubectl,
    protocol: &'static str,
    /// The cluster's address, if the server serves Ingresses.
    ingress: Option<Site>,
}

impl Client {
    /// The name of a container or file that only this client uses.
    fn name(&self, role: &str) -> String {
        format!("{role}-{}", self.protocol)
    }

    fn download(&self, arguments: &[&str]) -> Result<String> {
        // An attached writer waits for a line.
        self.kubectl.run_with_reader(arguments, b"\n", read_slowly)?.ok()
    }

    fn upload(&self, arguments: &[&str]) -> Result<String> {
        self.kubectl.run_with(arguments, DATA.as_slice())?.ok()
    }

    fn copy_to_pod(&self) -> Result<String> {
        let mut file = tempfile::NamedTempFile::new()?;
        file.write_all(&DATA)?;
        let path = self.name("/data/copy");
        self.kubectl.run_ok(&["cp", &file.path().to_string_lossy(), &format!("{POD}:{path}")])?;
        self.kubectl.output(&["exec", POD, "--", "sha256sum", &path])
    }

    fn download_from_port(&self) -> Result<String> {
        let forward = self.kubectl.port_forward(POD, DOWNLOAD_PORT)?;
        Ok(read_slowly(connect(("127.0.0.1", forward.port()))?))
    }

    fn upload_to_port(&self) -> Result<String> {
        let forward = self.kubectl.port_forward(POD, UPLOAD_PORT)?;
        let mut socket = connect(("127.0.0.1", forward.port()))?;
        socket.write_all(&DATA)?;
        socket.shutdown(Shutdown::Write)?;
        Ok(std::io::read_to_string(socket)?)
    }

    fn download_complete_log(&self) -> Result<String> {
        self.kubectl.until(&format!("pod/{POD}"), |pod| {
            let mut statuses = pod["status"]["containerStatuses"].as_array().into_iter().flatten();
            statuses.any(|status| status["name"] == "log" && status["state"]["terminated"].is_object())
        })?;
        self.download(&["logs", POD, "-c", "log"])
    }

    fn download_through_proxy(&self) -> Result<String> {
        self.download(&["get", "--raw", &format!("/api/v1/namespaces/default/pods/{POD}:9000/proxy/file")])
    }

    fn download_through_ingress(&self) -> Result<String> {
        self.kubectl.apply(&service("site", "ClusterIP").to_string())?;
        self.kubectl.run_ok(&["create", "ingress", "site", "--default-backend=site:9000"])?;
        download_from_site(self.ingress.as_ref().context("the cluster has no ingress address")?)
    }

    fn download_through_load_balancer(&self) -> Result<String> {
        self.kubectl.apply(&service("public", "LoadBalancer").to_string())?;
        download_from_site(&Site::of_service(&self.kubectl, "public")?)
    }
}

/// A Service for the Pod's web server. The Pod is not ready once one of its containers has exited.
fn service(name: &str, service_type: &str) -> Value {
    json!({
        "apiVersion": "v1",
        "kind": "Service",
        "metadata": {"name": name},
        "spec": {
            "type": service_type,
            "selector": {"app": POD},
            "ports": [{"port": 9000}],
            "publishNotReadyAddresses": true,
        },
    })
}

fn download_from_site(site: &Site) -> Result<String> {
    site.wait_for("/", 200, "ready")?;
    Ok(read_slowly(skip_response_head(site.send("/file")?)?))
}

/// Requires a successful HTTP response, and returns the connection at the start of its body.
fn skip_response_head(socket: TcpStream) -> Result<TcpStream> {
    let mut head = String::new();
    while !head.ends_with("\r\n\r\n") {
        ensure!((&socket).take(1).read_to_string(&mut head)? == 1, "incomplete response: {head}");
    }
    ensure!(head.contains(" 200 OK"), "{head}");
    Ok(socket)
}

fn connect(address: impl std::net::ToSocketAddrs) -> Result<TcpStream> {
    let socket = TcpStream::connect(address)?;
    socket.set_read_timeout(Some(WAIT_TIMEOUT))?;
    socket.set_write_timeout(Some(WAIT_TIMEOUT))?;
    Ok(socket)
}

/// Returns the checksum and the size of a stream, or its error.
fn read_slowly(mut stream: impl Read) -> String {
    let mut received = Vec::new();
    let mut read = || -> std::io::Result<usize> {
        for bytes in BYTES_BEFORE_PAUSES {
            stream.by_ref().take(bytes).read_to_end(&mut received)?;
            thread::sleep(PAUSE);
        }
        stream.read_to_end(&mut received)
    };
    match read() {
        Ok(_) => format!("{} of {} bytes", Digest::of(&received).hex(), received.len()),
        Err(error) => format!("{error} after {} bytes", received.len()),
    }
}

fn check_checksum(received: &str) -> Result<()> {
    ensure!(received.starts_with(Digest::of(&DATA).hex()), "wrong checksum: {received}");
    Ok(())
}

fn container(name: &str, script: &str) -> Value {
    json!({
        "name": name,
        "image": IMAGE,
        "command": ["sh", "-c", script],
        "env": [{"name": "PATH", "value": "/data/bin:/bin"}],
        "workingDir": "/data",
        "volumeMounts": [{"name": "data", "mountPath": "/data"}],
        "stdin": true,
        "stdinOnce": true,
    })
}

fn start_pod(kubectl: &Kubectl, attaching_clients: [&Client; 2]) -> Result<()> {
    let mut containers =
        vec![container("main", START_SERVERS), container("log", "until [ -e file ]; do sleep 1; done; cat file")];
    for client in attaching_clients {
        containers.push(container(&client.name("writer"), "read line; cat file"));
        containers.push(container(&client.name("reader"), "read line; { echo $line; cat; } | sh checksum"));
    }
    let pod = json!({
        "apiVersion": "v1",
        "kind": "Pod",
        "metadata": {
            "name": POD,
            "labels": {"app": POD},
            "annotations": {"kubectl.kubernetes.io/default-container": "main"},
        },
        "spec": {
            "restartPolicy": "Never",
            "terminationGracePeriodSeconds": 1,
            "volumes": [{"name": "data", "emptyDir": {}}],
            "containers": containers,
        },
    });
    kubectl.apply(&pod.to_string())?;
    kubectl.wait(&["pod", POD], "--for=condition=Ready")?;
    kubectl.run_with(&["exec", "-i", POD, "--", "sh", "-c", STORE_DATA], DATA.as_slice())?.ok().map(drop)
}

/// Checks the streams of the API server.
pub(crate) fn check_streams(kubectl: &Kubectl) -> Result<()> {
    check_rows(kubectl, None)
}

/// Starts a Pod, runs all rows concurrently, and reports each one that fails. The public streams need `ingress`.
fn check_rows(kubectl: &Kubectl, ingress: Option<Site>) -> Result<()> {
    let public_rows: &[Row] = if ingress.is_some() { PUBLIC_STREAMS } else { &[] };
    let websocket = Client { kubectl: kubectl.clone(), protocol: "websocket", ingress: None };
    let spdy = Client { kubectl: kubectl.with_spdy(), protocol: "spdy", ingress: None };
    let http = Client { kubectl: kubectl.clone(), protocol: "http", ingress };
    start_pod(kubectl, [&websocket, &spdy])?;
    let failures = &parking_lot::Mutex::new(Vec::<String>::new());
    thread::scope(|scope| {
        for (client, rows) in
            [(&websocket, UPGRADED_STREAMS), (&spdy, UPGRADED_STREAMS), (&http, HTTP_STREAMS), (&http, public_rows)]
        {
            for (name, transfer) in rows {
                scope.spawn(move || {
                    if let Err(error) = transfer(client).and_then(|received| check_checksum(&received)) {
                        failures.lock().push(format!("{name} over {}: {error:#}", client.protocol));
                    }
                });
            }
        }
    });
    let report = failures.lock().join("\n");
    ensure!(report.is_empty(), "{report}");
    Ok(())
}

mod long {
    use super::*;
    use e2e::gateway::{Credential, GatewayEnv, User, local_network};

    /// Writes a log that exceeds the buffers between the node and kubectl's output.
    const WRITE_LOG: &str = "yes $(printf %0999d 0) 2>/dev/null | head -n 7000";

    /// Reads that log, after a pause that is longer than the hold and the idle time.
    fn check_late_read(kubectl: &Kubectl, resource: &str) -> Result<()> {
        let read_late = |output: std::process::ChildStdout| {
            thread::sleep(Duration::from_secs(25));
            read_slowly(output)
        };
        let received = kubectl.run_with_reader(&["logs", resource], b"", read_late)?.ok()?;
        ensure!(received.ends_with(" of 7000000 bytes"), "{received}");
        Ok(())
    }

    #[test]
    fn a_scale_down_waits_for_the_reader_of_a_finished_pod() -> Result<()> {
        let env = crate::test_env()?;
        let kubectl = env.cluster("streams", &["--hold=10s"])?;
        kubectl.run_ok(&["run", POD, "--image", IMAGE, "--restart=Never", "--command", "--", "sh", "-c", WRITE_LOG])?;
        kubectl.until(&format!("pod/{POD}"), |pod| pod["status"]["phase"] == "Succeeded")?;
        check_late_read(&kubectl, POD)?;
        env.wait_for_no_machines()?;
        env.run(&["cluster", "delete", "streams"])?;
        env.teardown()
    }

    #[test]
    fn a_sleep_waits_for_the_reader_of_a_log() -> Result<()> {
        let env = TestEnv::new(Artifacts::from_environment()?, &[LISTEN_FLAG])?;
        let kubectl = env.cluster("streams", &[])?;
        let script = format!("trap exit TERM; {WRITE_LOG}; sleep 3600 & wait");
        kubectl.run_ok(&["create", "deployment", "log", "--image", IMAGE, "--", "sh", "-c", &script])?;
        e2e::until("the complete log", WAIT_TIMEOUT, || {
            Ok(kubectl.output(&["logs", "deployment/log"]).is_ok_and(|log| log.lines().count() == 7000))
        })?;
        env.run(&["cluster", "update", "streams", "--sleep-after=10s", "--sleep-mode=stop"])?;
        check_late_read(&kubectl, "deployment/log")?;
        e2e::ingress::wait_until_asleep(&env, "streams")?;
        env.run(&["cluster", "delete", "streams"])?;
        env.teardown()
    }

    #[test]
    fn streams_are_complete_on_a_rented_node() -> Result<()> {
        let market = crate::renting::start_market(1, &[])?;
        check_streams(&market.cluster("streams", &[])?)?;
        market.cli.output("cluster delete streams")?;
        market.teardown()
    }

    #[test]
    fn streams_are_complete_through_a_gateway() -> Result<()> {
        let network = local_network()?;
        User::create(&network, "reader.test")?;
        let gateway = GatewayEnv::new(&network, &["--allow-anyone"])?;
        let session = gateway.sign_in("reader.test")?;
        let (kubectl, _) = gateway.cluster(&session, "streams")?;
        check_streams(&kubectl)?;
        check_checksum(&read_slowly(open_console_log(&gateway, &session)?))?;
        gateway.call(&session, "deleteCluster", &json!({"name": "streams"}))?;
        gateway.env.wait_for_no_machines()?;
        gateway.env.teardown()
    }

    /// Requests the log as the web console does, and returns the connection at the start of the body.
    fn open_console_log(gateway: &GatewayEnv, session: &Credential) -> Result<TcpStream> {
        let Credential::Cookie(cookie) = session else { anyhow::bail!("the session has no cookie") };
        let host = gateway.url.authority();
        let mut socket = connect(host)?;
        let path = format!("/k8s/streams/api/v1/namespaces/default/pods/{POD}/log?container=log");
        write!(socket, "GET {path} HTTP/1.0\r\nHost: {host}\r\nOrigin: http://{host}\r\nCookie: {cookie}\r\n\r\n")?;
        skip_response_head(socket)
    }

    #[test]
    fn streams_are_complete_on_a_local_node() -> Result<()> {
        let env = TestEnv::new(Artifacts::from_environment()?, &[LISTEN_FLAG, &single_port_flag()?])?;
        let kubectl = env.cluster("streams", &[])?;
        let ingress = Site::of_cluster(&env.root_kubectl().get("cluster/streams")?)?;
        check_rows(&kubectl, Some(ingress))?;
        env.run(&["cluster", "delete", "streams"])?;
        env.teardown()
    }
}
