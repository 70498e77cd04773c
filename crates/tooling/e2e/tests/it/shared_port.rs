//! One port that serves the console, the Kubernetes API, Ingresses and both relays, with certificate files.

use crate::applications::{patch, wait_for_phase};
use anyhow::{Context, Result, ensure};
use atproto::HttpOptions;
use e2e::gateway::{GatewayEnv, User, block_on, local_network, string};
use e2e::ingress::{Site, free_port};
use e2e::{Artifacts, Cli, TestEnv, WAIT_TIMEOUT, until};
use links::{Endpoint, SecretKey, Ticket};
use serde_json::json;
use std::io::{BufRead, BufReader, Read, Write};
use std::net::{Ipv4Addr, Shutdown, TcpListener, TcpStream};
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::time::Duration;
use test_support::ProcessGuard;

/// Clients resolve the subdomains of `localhost` to loopback without DNS.
const DOMAIN: &str = "one.localhost";

/// A self-signed certificate, and the file that holds it with its key.
struct Certificate {
    issued: rcgen::CertifiedKey<rcgen::KeyPair>,
    with_key: PathBuf,
    file: PathBuf,
}

impl Certificate {
    fn new(directory: &Path, label: &str, names: &[&str]) -> Result<Self> {
        let issued = rcgen::generate_simple_self_signed(names.iter().map(ToString::to_string).collect::<Vec<_>>())?;
        let [with_key, file] = ["pem", "crt"].map(|extension| directory.join(label).with_extension(extension));
        std::fs::write(&with_key, issued.cert.pem() + &issued.signing_key.serialize_pem())?;
        std::fs::write(&file, issued.cert.pem())?;
        Ok(Self { issued, with_key, file })
    }

    fn flags(&self, service: &str) -> [String; 2] {
        ["cert", "key"].map(|part| format!("--{service}-tls-{part}={}", self.with_key.display()))
    }

    /// Requests `url` at a loopback port, trusting only this certificate. Returns the status code, which is `000`
    /// without a response.
    fn status(&self, port: u16, url: &str, flags: &[&str]) -> Result<String> {
        let mut curl = Command::new("curl");
        curl.args(["--max-time", "60", "--noproxy", "*", "--output", "/dev/null", "--write-out", "%{http_code}"]);
        curl.args(["--connect-to", &format!("::127.0.0.1:{port}"), "--cacert"]).arg(&self.file).args(flags).arg(url);
        Ok(String::from_utf8(curl.output()?.stdout)?)
    }
}

/// Forwards one connection to `port`, with its first bytes in separate segments. Returns the port to connect to.
fn start_dividing_proxy(port: u16) -> Result<u16> {
    let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0))?;
    let proxy_port = listener.local_addr()?.port();
    std::thread::spawn(move || -> std::io::Result<()> {
        let (mut client, _) = listener.accept()?;
        let mut server = TcpStream::connect((Ipv4Addr::LOCALHOST, port))?;
        server.set_nodelay(true)?;
        for length in [1, 3, 4, 40, 100] {
            let mut segment = vec![0; length];
            client.read_exact(&mut segment)?;
            server.write_all(&segment)?;
            std::thread::sleep(Duration::from_millis(20));
        }
        let (mut from_server, mut to_client) = (server.try_clone()?, client.try_clone()?);
        std::thread::spawn(move || std::io::copy(&mut from_server, &mut to_client));
        std::io::copy(&mut client, &mut server)?;
        server.shutdown(Shutdown::Both)
    });
    Ok(proxy_port)
}

/// Forwards a local port to the server's endpoint, through the relay on loopback. Returns that port.
async fn start_link_proxy(ticket: Ticket, relay_ca_pem: String) -> Result<u16> {
    let options = links::Options {
        relays: ticket.relays().cloned().collect(),
        relay_ca_pem: Some(relay_ca_pem),
        udp: links::Udp::Off,
        guard: Some(Vec::new()),
        ..links::Options::default()
    };
    let (host, address) = (format!("link.{DOMAIN}"), Ipv4Addr::LOCALHOST.into());
    let endpoint = Endpoint::bind_server(SecretKey::generate(), options, Some((&host, address))).await?;
    let listener = tokio::net::TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).await?;
    let port = listener.local_addr()?.port();
    tokio::spawn(links::dumbpipe::proxy(listener, endpoint.client(ticket)));
    Ok(port)
}

#[test]
fn the_live_setting_admits_no_stranger_while_pages_share_the_consoles_domain() -> Result<()> {
    // The domain counts as public. The URLs to which the test and the server connect are on loopback.
    const NAME: &str = "localhost";
    let network = local_network()?;
    let directory = tempfile::tempdir()?;
    let port = free_port()?;
    let certificate = Certificate::new(directory.path(), "all", &[NAME, "*.console.example", "*.vms.console.example"])?;
    let flags = format!(
        "--domain=console.example --public-url=https://{NAME}:{port} --link-relay=https://link.{NAME}:{port} \
         --gateway-listen=127.0.0.1:{port} --ingress-listen=127.0.0.1:{port} --no-acme --plc-url={} \
         --handle-resolver={} --atproto-allow-network=127.0.0.0/8",
        network.plc_url(),
        network.pds_url()
    );
    let tls_flags = [certificate.flags("gateway"), certificate.flags("ingress")].concat();
    let flags: Vec<&str> = flags.split(' ').chain(tls_flags.iter().map(String::as_str)).collect();
    let gateway = GatewayEnv {
        env: TestEnv::simulated(&flags)?,
        url: format!("https://{NAME}:{port}").parse()?,
        did: format!("did:web:{NAME}%3A{port}"),
        http: HttpOptions { extra_roots: vec![certificate.issued.cert.der().clone()], ..HttpOptions::loopback() },
    };
    let stranger = User::create(&network, "stranger.test")?.tokens();
    let root = gateway.env.root_kubectl();

    patch(&root, "gateway/gateway", json!({"signIn": {"anyone": true}}))?;
    let status = wait_for_phase(&root, "gateway/gateway", "Degraded")?["status"].take();
    ensure!(string(&status["message"])?.contains("add --pages-domain"), "{status}");
    assert_eq!(gateway.outcome(&stranger, "listClusters", &json!({}))?, "403 Forbidden");
    gateway.env.stop()?;
    gateway.env.start()?;
    assert_eq!(gateway.outcome(&stranger, "listClusters", &json!({}))?, "403 Forbidden");
    patch(&root, "gateway/gateway", json!({"signIn": {"anyone": false, "accounts": ["stranger.test"]}}))?;
    wait_for_phase(&root, "gateway/gateway", "Running")?;
    gateway.call(&stranger, "listClusters", &json!({}))?;
    gateway.env.teardown()
}

#[test]
fn one_port_serves_the_console_the_api_ingresses_and_both_relays() -> Result<()> {
    let (network, cli, port) = (local_network()?, Cli::new(Artifacts::from_environment()?)?, free_port()?);
    let console = Certificate::new(cli.home(), "console", &[DOMAIN])?;
    let pages = Certificate::new(cli.home(), "pages", &[&format!("*.{DOMAIN}"), &format!("*.vms.{DOMAIN}")])?;
    let flags = [
        format!("--domain={DOMAIN}"),
        format!("--gateway-listen=127.0.0.1:{port}"),
        format!("--ingress-listen=127.0.0.1:{port}"),
        format!("--link-relay-ca={}", pages.file.display()),
        format!("--plc-url={}", network.plc_url()),
        format!("--handle-resolver={}", network.pds_url()),
    ];
    let flags = [&flags[..], &console.flags("gateway"), &pages.flags("ingress")].concat();
    let constant_flags = ["--no-acme", "--no-prepare", "--allow-anyone", "--atproto-allow-network=127.0.0.0/8"];
    let flags: Vec<&str> = flags.iter().map(String::as_str).chain(constant_flags).collect();
    // With 2048 file descriptors, at most 128 connections wait for their ClientHello.
    let env = TestEnv::launched_by(Artifacts::from_environment()?, &["prlimit", "--nofile=2048"], &flags)?;
    let url = |label: &str, path: &str| format!("https://{label}{DOMAIN}:{port}{path}");
    let http = HttpOptions { extra_roots: vec![console.issued.cert.der().clone()], ..HttpOptions::loopback() };
    let gateway = GatewayEnv { env, url: url("", "/").parse()?, did: format!("did:web:{DOMAIN}%3A{port}"), http };

    let mut silent =
        (0..200).map(|_| TcpStream::connect((Ipv4Addr::LOCALHOST, port))).collect::<Result<Vec<_>, _>>()?;
    // This is shorter than the timeout for a ClientHello.
    silent[0].set_read_timeout(Some(Duration::from_secs(8)))?;
    assert_eq!(silent[0].read(&mut [0])?, 0);
    assert_eq!(console.status(start_dividing_proxy(port)?, &url("", "/"), &[])?, "200");

    // The console serves a browser in which a tenant's page has set as many cookies as it can.
    let cookies: String = (0..180).map(|index| format!("c{index}={}; ", "x".repeat(4000))).collect();
    let request = atproto::http::Request::get(gateway.url.clone()).header(http::header::COOKIE, cookies);
    let response = block_on(atproto::HttpClient::new(gateway.http.clone()).send(request))?;
    assert_eq!((response.status.as_u16(), response.header("connection")), (200, Some("close")));

    // A user's kubectl has a client certificate and the API's host name. The operator's has an IP address.
    let user = User::create(&network, "ann.test")?.tokens();
    let (kubectl, _) = gateway.cluster(&user, "shop")?;
    let server = kubectl.output(&["config", "view", "-o=jsonpath={.clusters[0].cluster.server}"])?;
    let path = server.strip_prefix(&url("api.", "")).with_context(|| format!("the kubeconfig names {server}"))?;
    let read_namespace = |port: u16| {
        let (server, name) =
            (format!("--server=https://127.0.0.1:{port}{path}"), format!("--tls-server-name=api.{DOMAIN}"));
        kubectl.run_ok(&[&server, &name, "get", "namespace", "default"])
    };
    read_namespace(port)?;

    // The ingress has its own certificate, and gets plain HTTP. A tenant's connection does not reach the console.
    let site = Site::of_cluster(&gateway.call(&user, "getCluster", &json!({"name": "shop"}))?["cluster"])?;
    let site_url = format!("https://{}:{port}/", site.host);
    assert_eq!(pages.status(port, &site_url, &[])?, "404");
    assert_eq!(pages.status(port, &site_url, &["--header", &format!("Host: {DOMAIN}:{port}")])?, "421");
    assert_eq!(pages.status(port, &format!("http://{DOMAIN}:{port}/"), &[])?, "308");

    // The link leads only to the API.
    let root = gateway.env.root_kubectl();
    until("the link", WAIT_TIMEOUT, || {
        Ok(root.list(&["clusterlinks"])?.iter().any(|link| link["status"]["phase"] == "Listening"))
    })?;
    let ticket = string(&root.get("clusterlink/apiserver")?["status"]["ticket"])?.parse()?;
    let link_port = block_on(start_link_proxy(ticket, pages.issued.cert.pem()))?;
    read_namespace(link_port)?;
    assert_eq!(console.status(link_port, &url("", "/"), &[])?, "000");

    // A key that no VM has reported can register at the ingress relay, but gets no visitor.
    assert_eq!(pages.status(port, &url("vms.", "/xrpc/_health"), &[])?, "200");
    let mut expose = cli.command(&format!("expose {port} --ingress-relay {}", url("vms.", "")));
    let mut expose = ProcessGuard::spawn(expose.env("SSL_CERT_FILE", &pages.file).stdout(Stdio::piped()));
    // The command prints its URL or exits after its first attempt to register.
    let mut output = BufReader::new(expose.child().stdout.take().context("stdout is not a pipe")?);
    let mut public_url = String::new();
    output.read_line(&mut public_url)?;
    ensure!(public_url.contains(&format!(".vms.{DOMAIN}:{port}")), "{public_url}");
    assert_eq!(pages.status(port, public_url.trim(), &[])?, "000");
    drop(expose);
    gateway.env.teardown()
}

#[test]
fn listener_flags_share_a_port_only_if_the_server_name_tells_the_services_apart() -> Result<()> {
    let (cli, port) = (Cli::new(Artifacts::from_environment()?)?, free_port()?);
    // The flags are split at spaces, which the path of the home directory has.
    let files = tempfile::tempdir()?;
    let console = Certificate::new(files.path(), "console", &[DOMAIN])?;
    let pages = Certificate::new(files.path(), "pages", &["*.apps.localhost"])?;
    let shared = format!("--gateway-listen=127.0.0.1:{port} --ingress-listen=127.0.0.1:{port}");
    let https = format!("--public-url=https://{DOMAIN} {}", console.flags("gateway").join(" "));
    for (flags, expected) in [
        (shared.clone(), "must serve HTTPS"),
        (format!("{shared} {https} --listen=0.0.0.0:{port}"), "pass the same address"),
        (
            format!("{shared} {https} --listen=127.0.0.1:{port} --public-api-url=https://{DOMAIN}"),
            "cannot both have the host name",
        ),
    ] {
        cli.run(&format!("serve --no-prepare {flags}"))?.expect_error(expected)?;
    }

    let flags = format!(
        "{shared} {https} --public-api-url=https://api.test --ingress-domain=apps.localhost {}",
        pages.flags("ingress").join(" ")
    );
    let env = TestEnv::simulated(&flags.split(' ').collect::<Vec<_>>())?;
    env.cluster("shop", &[])?;
    let site = Site::of_cluster(&env.root_kubectl().get("cluster/shop")?)?;
    assert_eq!(console.status(port, &format!("https://{DOMAIN}/"), &[])?, "200");
    assert_eq!(pages.status(port, &format!("https://{}/", site.host), &[])?, "404");
    env.teardown()
}
