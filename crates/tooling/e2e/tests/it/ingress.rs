//! Ingresses and LoadBalancer Services: TLS, rolling updates, and the isolation of two accounts on one server.
//!
//! The accounts create their clusters through the *gateway*, the server's public API.

use anyhow::{Context, Result, ensure};
use e2e::gateway::{GatewayEnv, User, local_network};
use e2e::ingress::{LISTEN_FLAG, Site, single_port_flag};
use e2e::{Artifacts, Kubectl, Mode, TestEnv, WAIT_TIMEOUT, until};
use serde_json::json;
use std::io::{ErrorKind, Read};
use std::net::{TcpListener, TcpStream};
use std::process::Command;
use std::sync::atomic::{AtomicBool, Ordering};
use std::{fs, thread};

/// The Deployment, Service and Ingress `site`, which serve `version 1` at `/` and a gibibyte at `/large`.
pub(crate) const SITE_MANIFEST: &str = include_str!("manifests/site.yaml");

/// Stores a new certificate in the Secret `site`, and waits until curl gets the page with it over HTTP/2.
fn serve_new_certificate(env: &TestEnv, kubectl: &Kubectl, site: &Site) -> Result<()> {
    let issued = rcgen::generate_simple_self_signed([site.host.clone()])?;
    let secret = json!({"apiVersion": "v1", "kind": "Secret", "metadata": {"name": "site"}, "type": "kubernetes.io/tls",
        "stringData": {"tls.crt": issued.cert.pem(), "tls.key": issued.signing_key.serialize_pem()}});
    kubectl.apply(&secret.to_string())?;
    let ca_file = env.directory().join("site.crt");
    fs::write(&ca_file, issued.cert.pem())?;
    let mut curl = Command::new("curl");
    curl.args(["--max-time", "60", "--noproxy", "*", "--write-out", "HTTP/%{http_version}", "--cacert"]).arg(ca_file);
    curl.args(["--connect-to", &format!("::127.0.0.1:{}", site.port), &format!("https://{}/", site.host)]);
    until("a response over TLS", WAIT_TIMEOUT, || Ok(curl.output()?.stdout == b"version 1\nHTTP/2"))
}

#[test]
fn an_account_cannot_take_the_host_name_port_or_connections_of_another() -> Result<()> {
    let network = local_network()?;
    // One client address may use half of an account's connections, which is two.
    let flags =
        ["--allow-anyone", LISTEN_FLAG, &single_port_flag()?, "--account-max-connections=4", "--account-max-ports=1"];
    let gateway = GatewayEnv::with_mode(Mode::ChildProcess, &network, &flags)?;
    let (owner_login, rival_login) =
        (User::create(&network, "owner.test")?.tokens(), User::create(&network, "rival.test")?.tokens());
    let cluster_name = json!({"name": "shop"});
    let deploy = |login, name: &str| {
        let (kubectl, _) = gateway.cluster(login, "shop")?;
        kubectl.apply(&SITE_MANIFEST.replace("version $VERSION", name))?;
        let site = Site::of_cluster(&gateway.call(login, "getCluster", &cluster_name)?["cluster"])?;
        site.wait_for("/", 200, name)?;
        anyhow::Ok(Tenant { kubectl, site })
    };
    let (owner, rival) = (deploy(&owner_login, "owner")?, deploy(&rival_login, "rival")?);

    check_host_names(&gateway.env, &owner, &rival)?;
    check_external_name(&rival)?;
    let downloads = start_downloads(&rival.site, 2)?;
    rival.site.expect("/", 503, "too many connections")?;
    owner.site.expect("/", 200, "owner")?;
    drop(downloads);
    let load_balancer = check_ports(&gateway.env, &owner, &rival)?;

    // Deleting a cluster frees its port for the Service that has been waiting.
    gateway.call(&owner_login, "deleteCluster", &cluster_name)?;
    load_balancer.wait_for("/", 200, "rival")?;
    let other_clients_only = r#"{"spec": {"loadBalancerSourceRanges": ["192.0.2.0/24"]}}"#;
    rival.kubectl.run_ok(&["patch", "service/public", "--patch", other_clients_only])?;
    until("the proxy to close the connection without data", WAIT_TIMEOUT, || {
        Ok(load_balancer.send("/")?.read(&mut [0]).unwrap_or(0) == 0)
    })?;
    rival.kubectl.run_ok(&["annotate", "service/public", "networking.gke.io/load-balancer-type=Internal"])?;
    wait_for_event(&rival.kubectl, "asks for an internal load balancer")?;
    until("the port to close", WAIT_TIMEOUT, || Ok(load_balancer.send("/").is_err()))?;
    gateway.call(&rival_login, "deleteCluster", &cluster_name)?;
    gateway.env.wait_for_no_machines()?;
    gateway.env.teardown()
}

/// An account's cluster, and its subdomain.
struct Tenant {
    kubectl: Kubectl,
    site: Site,
}

fn check_host_names(env: &TestEnv, owner: &Tenant, rival: &Tenant) -> Result<()> {
    let custom = Site { host: "shop.example".to_owned(), ..owner.site };
    for host in [&owner.site.host, &custom.host] {
        rival.kubectl.run_ok(&["create", "ingress", host, &format!("--rule={host}/*=site:80")])?;
        wait_for_event(&rival.kubectl, &format!("does not own the host {host}"))?;
    }
    owner.site.expect("/", 200, "owner")?;
    custom.expect("/", 404, "no Ingress matches")?;

    let grant = |tenant: &Tenant| {
        env.run(&[
            "admin",
            "ingress",
            "grant",
            &custom.host,
            "--cluster",
            tenant.site.host.trim_end_matches(".localhost"),
        ])
    };
    grant(owner)?;
    custom.wait_for("/", 200, "owner")?;
    let error = grant(rival).err().context("the host was granted twice")?;
    ensure!(format!("{error:#}").contains("already granted"), "unexpected error: {error:#}");
    let rival_cluster = rival.site.host.trim_end_matches(".localhost");
    let error = env.run(&["admin", "ingress", "grant", &owner.site.host, "--cluster", rival_cluster]).err();
    ensure!(format!("{error:?}").contains("is in the subdomain of cluster"), "unexpected result: {error:?}");
    ensure!(env.run(&["admin", "ingress", "list"])?.contains(&custom.host), "the grant is not listed");
    env.run(&["admin", "ingress", "revoke", &custom.host])?;
    custom.wait_for("/", 404, "no Ingress matches")
}

/// A Service that names a port on the server's host must not make the server connect to it.
fn check_external_name(Tenant { kubectl, site }: &Tenant) -> Result<()> {
    let host_listener = TcpListener::bind("127.0.0.1:0")?;
    host_listener.set_nonblocking(true)?;
    let port = host_listener.local_addr()?.port();
    kubectl.run_ok(&[
        "create",
        "service",
        "externalname",
        "host",
        "--external-name=localhost",
        &format!("--tcp={port}"),
    ])?;
    kubectl.run_ok(&["create", "ingress", "host", &format!("--rule=/host=host:{port}")])?;
    site.wait_for("/host", 503, "has the type ExternalName")?;
    ensure!(host_listener.accept().is_err_and(|error| error.kind() == ErrorKind::WouldBlock), "the server connected");
    Ok(())
}

/// The owner takes the server's only port, and keeps it when the rival writes that port into its own Service's status.
fn check_ports(env: &TestEnv, owner: &Tenant, rival: &Tenant) -> Result<Site> {
    expose_load_balancer(&owner.kubectl, "public")?;
    let load_balancer = Site::of_service(&owner.kubectl, "public")?;
    expose_load_balancer(&owner.kubectl, "another")?;
    wait_for_event(&owner.kubectl, "the limit of 1 LoadBalancer port")?;
    expose_load_balancer(&rival.kubectl, "public")?;
    wait_for_event(&rival.kubectl, "the server has no free port")?;

    let address = json!({"hostname": rival.site.host, "ports": [{"port": load_balancer.port, "protocol": "TCP"}]});
    let status = json!({"status": {"loadBalancer": {"ingress": [address]}}}).to_string();
    rival.kubectl.run_ok(&["patch", "service/public", "--subresource=status", "--patch", &status])?;
    env.crash();
    env.start()?;
    rival.kubectl.until("service/public", |service| service["status"]["loadBalancer"]["ingress"].is_null())?;
    load_balancer.wait_for("/", 200, "owner")?;
    Ok(load_balancer)
}

/// Creates a LoadBalancer Service for the Deployment `site`.
pub(crate) fn expose_load_balancer(kubectl: &Kubectl, name: &str) -> Result<()> {
    kubectl.run_ok(&["expose", "deployment/site", "--type=LoadBalancer", "--port=80", "--name", name])
}

/// Starts downloads of a large file, and reads only their status lines.
fn start_downloads(site: &Site, count: usize) -> Result<Vec<TcpStream>> {
    let mut downloads = Vec::new();
    until("the downloads to start", WAIT_TIMEOUT, || {
        let (mut socket, mut status_line) = (site.send("/large")?, [0; "HTTP/1.0 200".len()]);
        socket.read_exact(&mut status_line)?;
        downloads.extend(status_line.ends_with(b"200").then_some(socket));
        Ok(downloads.len() == count)
    })?;
    Ok(downloads)
}

pub(crate) fn wait_for_event(kubectl: &Kubectl, text: &str) -> Result<()> {
    until(text, WAIT_TIMEOUT, || Ok(kubectl.output(&["events"])?.contains(text)))
}

mod long {
    use super::*;

    #[test]
    fn a_site_serves_tls_and_loses_no_request_in_a_rolling_update() -> Result<()> {
        let env = TestEnv::new(Artifacts::from_environment()?, &[LISTEN_FLAG])?;
        let kubectl = env.cluster("shop", &[])?;
        let site = Site::of_cluster(&env.root_kubectl().get("cluster/shop")?)?;
        kubectl.apply(SITE_MANIFEST)?;
        kubectl.until("ingress/site", |ingress| {
            ingress["spec"]["ingressClassName"] == "socialweb"
                && ingress["status"]["loadBalancer"]["ingress"][0]["hostname"] == site.host
        })?;
        site.wait_for("/", 200, "version 1")?;

        let tls = json!({"spec": {"tls": [{"hosts": [site.host], "secretName": "site"}]}});
        kubectl.run_ok(&["patch", "ingress/site", "--patch", &tls.to_string()])?;
        wait_for_event(&kubectl, "cannot use Secret site: it does not exist")?;
        serve_new_certificate(&env, &kubectl, &site).context("the first certificate")?;
        serve_new_certificate(&env, &kubectl, &site).context("the renewed certificate")?;
        site.wait_for("/", 308, "https://")?;
        kubectl.run_ok(&["annotate", "ingress/site", "nginx.ingress.kubernetes.io/ssl-redirect=false"])?;
        site.wait_for("/", 200, "version 1")?;

        // Clients that stop reading must not stall the node's connection, which all requests share.
        let stalled_downloads = start_downloads(&site, 3)?;
        let is_finished = AtomicBool::new(false);
        let send_requests = || {
            let mut count = 0;
            while !is_finished.load(Ordering::Relaxed) {
                site.expect("/", 200, "version ")?;
                count += 1;
            }
            anyhow::Ok(count)
        };
        let update = || {
            let old_pod = kubectl.names(&["pods"])?.pop().context("no Pod")?;
            kubectl.run_ok(&["set", "env", "deployment/site", "VERSION=2"])?;
            site.wait_for("/", 200, "version 2")?;
            drop(stalled_downloads);
            kubectl.wait(&[&old_pod], "--for=delete")
        };
        let request_count: u32 = thread::scope(|scope| {
            let clients = [(); 4].map(|()| scope.spawn(send_requests));
            let updated = update();
            is_finished.store(true, Ordering::Relaxed);
            updated.and(clients.into_iter().map(|client| client.join().expect("the client does not panic")).sum())
        })?;
        ensure!(request_count >= 20, "only {request_count} requests were sent during the update");
        env.run(&["cluster", "delete", "shop"])?;
        env.teardown()
    }

    /// Closing a socket with unread input resets it, so the download fails. Any other request is an upload.
    const ABORTING_SERVER: &str = r#"
read -r method rest
if [ "$method" = GET ]; then
    printf 'HTTP/1.0 200 OK\r\n\r\nthe first half'
    sleep 2
else
    echo ready
    cat >/dev/null 2>&1 && echo complete >/upload || echo failed >/upload
fi
"#;

    #[test]
    fn a_reset_passes_between_a_pod_and_its_client() -> Result<()> {
        let env = TestEnv::new(Artifacts::from_environment()?, &[LISTEN_FLAG, &single_port_flag()?])?;
        let kubectl = env.cluster("shop", &[])?;
        let server = ["nc", "-ll", "-p", "80", "-e", "sh", "-c", ABORTING_SERVER];
        kubectl.run_ok(&[&["create", "deployment", "site", "--image", e2e::IMAGE, "--"][..], &server[..]].concat())?;
        expose_load_balancer(&kubectl, "site")?;
        kubectl.run_ok(&["create", "ingress", "site", "--rule=/*=site:80"])?;
        kubectl.wait(&["deployment/site"], "--for=condition=Available")?;
        let ingress = Site::of_cluster(&env.root_kubectl().get("cluster/shop")?)?;
        let load_balancer = Site::of_service(&kubectl, "site")?;

        for site in [&ingress, &load_balancer] {
            until("a download", WAIT_TIMEOUT, || {
                let mut response = Vec::new();
                let end = site.send("/")?.read_to_end(&mut response).map_err(|error| error.kind());
                let has_started = response.ends_with(b"the first half");
                ensure!(!has_started || end == Err(ErrorKind::ConnectionReset), "{site:?} ended with {end:?}");
                Ok(has_started)
            })?;
        }

        let mut upload = TcpStream::connect(("127.0.0.1", load_balancer.port))?;
        upload.set_read_timeout(Some(WAIT_TIMEOUT))?;
        std::io::Write::write_all(&mut upload, b"PUT /\n")?;
        // The response stays unread, so closing the socket resets it.
        ensure!(upload.peek(&mut [0])? == 1, "the server has closed the upload");
        drop(upload);
        let read_result = "until [ -s /upload ]; do sleep 1; done; cat /upload";
        let result = kubectl.output(&["exec", "deployment/site", "--", "sh", "-c", read_result])?;
        ensure!(result.trim() == "failed", "the Pod saw the upload as {result}");
        env.run(&["cluster", "delete", "shop"])?;
        env.teardown()
    }
}
