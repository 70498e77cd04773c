//! Tests a server without flags: its addresses, and the Unix socket on which the gateway serves the operator account.

use crate::confinement::is_root;
use crate::volumes::SmallDisk;
use anyhow::{Context, Result, ensure};
use e2e::TestEnv;
use e2e::gateway::{Credential, GatewayEnv, User, local_network, outcome, send, xrpc_request};
use e2e::ingress::Site;
use serde_json::{Value, json};
use std::fs::{self, File, Permissions};
use std::io::{ErrorKind, Read as _, Write as _};
use std::os::fd::AsRawFd as _;
use std::os::unix::fs::PermissionsExt as _;
use std::os::unix::net::UnixStream;
use std::path::Path;

const SOCKET: &str = "gateway.sock";
const HEALTH_REQUEST: &str = "GET /healthz HTTP/1.0\r\n\r\n";

fn connect(state: &Path) -> Result<UnixStream> {
    let directory = File::open(state)?;
    let stream = UnixStream::connect(format!("/proc/self/fd/{}/{SOCKET}", directory.as_raw_fd()))?;
    stream.set_read_timeout(Some(e2e::WAIT_TIMEOUT))?;
    Ok(stream)
}

/// Sends the rest of a request, and returns the status and the body of the response.
fn exchange(mut stream: UnixStream, request: &str) -> Result<(u16, String)> {
    stream.write_all(request.as_bytes())?;
    let mut response = String::new();
    stream.read_to_string(&mut response)?;
    let (head, body) = response.split_once("\r\n\r\n").context("the server has sent no response")?;
    Ok((head.split(' ').nth(1).context("the response has no status")?.parse()?, body.to_owned()))
}

/// Returns a request for a method. Only a procedure has `input`.
fn request(method: &str, input: Option<&Value>) -> Result<String> {
    let (nsid, _) = e2e::gateway::lexicon(method)?;
    let Some(body) = input.map(Value::to_string) else {
        return Ok(format!("GET /xrpc/{nsid} HTTP/1.0\r\nHost: localhost\r\n\r\n"));
    };
    let headers = format!("Host: localhost\r\nContent-Type: application/json\r\nContent-Length: {}", body.len());
    Ok(format!("POST /xrpc/{nsid} HTTP/1.0\r\n{headers}\r\n\r\n{body}"))
}

/// Calls a method on the socket in the state directory, and requires success.
pub(crate) fn call(state: &Path, method: &str, input: Option<&Value>) -> Result<Value> {
    let (status, body) = exchange(connect(state)?, &request(method, input)?)?;
    ensure!(status == 200, "{method} has returned {status}: {body}");
    Ok(serde_json::from_str(&body)?)
}

/// Calls a method on the socket, and returns the status and the body. For a query, `input` holds the parameters.
pub(crate) fn try_call(state: &Path, method: &str, input: &Value) -> Result<(u16, Value)> {
    let (nsid, lexicon) = e2e::gateway::lexicon(method)?;
    let request = if lexicon["defs"]["main"]["type"] == "procedure" {
        request(method, Some(input))?
    } else {
        let mut url: atproto::Url = "http://localhost".parse()?;
        for (name, value) in input.as_object().into_iter().flatten() {
            url.query_pairs_mut().append_pair(name, &value.as_str().map_or_else(|| value.to_string(), str::to_owned));
        }
        format!("GET /xrpc/{nsid}?{} HTTP/1.0\r\nHost: localhost\r\n\r\n", url.query().unwrap_or_default())
    };
    let (status, body) = exchange(connect(state)?, &request)?;
    Ok((status, serde_json::from_str(&body)?))
}

/// Fails unless the gateway responds on the socket in the state directory.
pub(crate) fn check_health(state: &Path) -> Result<()> {
    let (status, body) = exchange(connect(state)?, HEALTH_REQUEST)?;
    ensure!(status == 200, "/healthz has returned {status}: {body}");
    Ok(())
}

/// Calls `getSession` over TCP with the header that a replica adds to a request from its socket.
pub(crate) fn outcome_with_forged_note(url: &atproto::Url) -> Result<String> {
    let (_, request) = xrpc_request(url, "getSession", &json!({}))?;
    Ok(outcome(&send(request.header("socialweb-forwarded".parse()?, "1 socket"))?))
}

#[test]
fn a_server_without_flags_serves_the_console_and_ingresses_at_the_same_urls_after_a_restart() -> Result<()> {
    let gateway = GatewayEnv::connect(TestEnv::simulated(&[])?)?;
    let state = gateway.env.directory().join("state");
    gateway.env.run(&["cluster", "create", "shop"])?;
    let site = Site::of_cluster(&gateway.env.root_kubectl().get("cluster/shop")?)?;
    let log = super::server_log(&gateway.env)?;
    let console = format!("the web console is at {};", atproto::http::origin(&gateway.url));
    for expected in [console.as_str(), "`socialweb-computer console`", &format!("http://*.localhost:{}", site.port)] {
        assert!(log.contains(expected), "{expected} is not in {log}");
    }
    assert!(!log.contains("WARN"), "{log}");
    assert!(!state.join("audit").exists(), "a server with one user keeps an audit log");

    gateway.env.crash();
    gateway.env.start()?;
    assert_eq!(outcome(&gateway.get(&Credential::Anonymous, "/")?), "200");
    site.wait_for("/", 404, "")?;
    check_health(&state)?;
    gateway.env.teardown()
}

#[test]
fn only_the_socket_acts_as_the_operator_and_it_has_no_limits() -> Result<()> {
    let gateway = GatewayEnv::connect(TestEnv::simulated(&["--gateway-rate-limit=1"])?)?;
    let state = gateway.env.directory().join("state");
    assert_eq!(outcome_with_forged_note(&gateway.url)?, "401 Unauthorized");

    // The socket needs no vault.
    let root = gateway.env.root_kubectl();
    crate::applications::patch(&root, "gateway/gateway", json!({"disabledLinks": ["gateway-to-vault"]}))?;
    e2e::until("the end of the link", e2e::WAIT_TIMEOUT, || Ok(root.get("componentlink/gateway-to-vault").is_err()))?;
    let session = call(&state, "getSession", None)?;
    assert_eq!(session["did"], api::account::OPERATOR_DID);
    assert_eq!(session["operator"], true);
    assert_eq!(session["expiresAt"], Value::Null);
    assert_eq!(exchange(connect(&state)?, &request("deleteSession", Some(&json!({})))?)?.0, 403);
    assert_eq!(exchange(connect(&state)?, "GET /v2/ HTTP/1.0\r\nHost: localhost\r\n\r\n")?.0, 200);

    // Each call is in progress while it waits for the last byte of its body.
    let wake = request("wakeCluster", Some(&json!({"name": "missing"})))?;
    let (start, last_byte) = wake.split_at(wake.len() - 1);
    let mut streams = Vec::new();
    for _ in 0..100 {
        let mut stream = connect(&state)?;
        stream.write_all(start.as_bytes())?;
        streams.push(stream);
    }
    call(&state, "listClusters", None)?;
    for stream in streams {
        let (status, body) = exchange(stream, last_byte)?;
        assert_eq!(status, 404, "{body}");
    }
    gateway.env.teardown()
}

#[test]
fn another_user_gets_nothing_from_the_socket_even_after_a_chmod() -> Result<()> {
    if !is_root() {
        test_support::skip!("needs root, because it connects as another user");
    }
    let env = TestEnv::simulated(&[])?;
    let state = env.directory().join("state");
    let socket = state.join(SOCKET);
    let connect_as_nobody = || {
        let socket = socket.clone();
        let connecting = std::thread::spawn(move || {
            rustix::thread::set_thread_uid(rustix::thread::Uid::from_raw(65534))?;
            UnixStream::connect(socket)
        });
        connecting.join().unwrap()
    };
    for directory in [env.directory(), &state] {
        fs::set_permissions(directory, Permissions::from_mode(0o755))?;
    }
    assert_eq!(fs::metadata(&socket)?.permissions().mode() & 0o777, 0o600);
    assert_eq!(connect_as_nobody().unwrap_err().kind(), ErrorKind::PermissionDenied);

    fs::set_permissions(&socket, Permissions::from_mode(0o666))?;
    let response = exchange(connect_as_nobody()?, HEALTH_REQUEST);
    assert!(response.is_err(), "{response:?}");
    check_health(&state)?;
    env.teardown()
}

#[test]
fn the_path_of_the_socket_may_be_longer_than_a_socket_address() -> Result<()> {
    let directory = tempfile::tempdir()?;
    let state = directory.path().join("a".repeat(150));
    let agent = e2e::Artifacts::from_environment()?.agent;
    let flags = vec![format!("--state={}", state.display()), format!("--agent={}", agent.display())];
    let mut config = socialweb_computer::server_config(&flags)?;
    config.providers = server_base::simulated_nodes::providers(&directory.path().join("nodes"));
    let runtime = tokio::runtime::Runtime::new()?;
    let server = runtime.block_on(server::start(config))?;
    check_health(&state)?;
    runtime.block_on(server.stop())?;
    assert!(connect(&state).is_err(), "a stopped server accepts connections");
    Ok(())
}

#[test]
fn an_edit_that_admits_the_first_account_starts_the_audit_log() -> Result<()> {
    let network = local_network()?;
    let user = User::create(&network, "user.test")?;
    let gateway = GatewayEnv::simulated(&network, &[])?;
    let log = gateway.env.directory().join("state/audit/audit.log");
    assert!(!log.exists());
    let policy = json!({"signIn": {"accounts": [user.did]}});
    crate::applications::patch(&gateway.env.root_kubectl(), "gateway/gateway", policy)?;
    e2e::until("the account's admission", e2e::WAIT_TIMEOUT, || {
        Ok(gateway.outcome(&user.tokens(), "createCluster", &json!({"name": "shop"}))? == "200")
    })?;
    e2e::until("the audit event", e2e::WAIT_TIMEOUT, || Ok(fs::read_to_string(&log)?.contains("createCluster")))?;
    gateway.env.teardown()
}

#[test]
fn a_start_without_flags_revokes_no_kubeconfig_of_an_account() -> Result<()> {
    let network = local_network()?;
    let user = User::create(&network, "user.test")?;
    let mut gateway = GatewayEnv::simulated(&network, &["--allow-anyone"])?;
    let (kubectl, _) = gateway.cluster(&user.tokens(), "shop")?;
    let plc_flag = format!("--plc-url={}", network.plc_url());
    let mut restart_with = |flag: &str| {
        gateway.env.crash();
        gateway.env.set_flags(&["--tombstone-sweep-interval=1s", &plc_flag, flag]);
        gateway.env.start()
    };
    restart_with("--no-prepare")?;
    // A sweep that does not run leaves nothing to wait for.
    std::thread::sleep(std::time::Duration::from_secs(2));
    kubectl.run_ok(&["get", "namespaces"])?;

    restart_with("--allow-account=did:web:other.test")?;
    e2e::until("the revocation", e2e::WAIT_TIMEOUT, || Ok(kubectl.run_ok(&["get", "namespaces"]).is_err()))?;
    gateway.env.teardown()
}

mod long {
    use super::*;

    #[test]
    fn on_a_full_disk_the_operator_gets_an_unrecorded_kubeconfig_to_free_space() -> Result<()> {
        if !is_root() {
            test_support::skip!("needs root, because it mounts a small file system");
        }
        // Declared first, so that the server stops before the disk is unmounted.
        let disk;
        let env = TestEnv::simulated(&[])?;
        env.stop()?;
        disk = SmallDisk::mount(&env, 256)?;
        env.start()?;
        let kubectl = env.cluster("shop", &[])?;
        let filler = json!({"apiVersion": "v1", "kind": "ConfigMap", "metadata": {"generateName": "filler-"}});
        let fillers = json!({"apiVersion": "v1", "kind": "List", "items": vec![filler; 50]});
        kubectl.run_with(&["create", "-f", "-"], fillers.to_string())?.ok()?;
        disk.fill(0)?;
        // The store's file still has free pages, and the server now accepts only small updates.
        let mut round = 0;
        e2e::until("the store to fill", e2e::WAIT_TIMEOUT, || {
            round += 1;
            kubectl.run(&["annotate", "configmaps", "--all", &format!("filler-{round}={}", "x".repeat(3500))])?;
            Ok(call(&disk.0, "getKubeconfig", Some(&json!({"name": "shop"})))?["serial"].is_null())
        })?;

        let records = env.run(&["cluster", "list-kubeconfigs", "shop"])?;
        // The kubeconfig is outside the full disk.
        let unrecorded = env.kubectl("shop")?;
        assert_eq!(env.run(&["cluster", "list-kubeconfigs", "shop"])?, records);
        unrecorded.run_ok(&["delete", "configmaps", "--all", "--wait=false"])?;
        fs::remove_file(disk.0.join("filler"))?;
        env.teardown()
    }
}
