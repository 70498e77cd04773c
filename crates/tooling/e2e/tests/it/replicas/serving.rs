//! The gateway, Ingresses, LoadBalancers and copies, on a replica that does not own the cluster.

use super::features::start_pair;
use super::fleet::{Fleet, OWN_IP, own_ip, own_shards};
use super::proxy::Proxy;
use crate::gateway::{read_until, socket, subscribe};
use crate::ingress::{SITE_MANIFEST, expose_load_balancer};
use crate::{FAST_SCALE_DOWN, volumes};
use anyhow::{Context, Result, ensure};
use atproto_server::LocalNetwork;
use e2e::gateway::{Credential, GatewayEnv, User, cookie, local_network, outcome, output, string};
use e2e::ingress::{Site, free_port, single_port_flag};
use e2e::stores::Etcd;
use e2e::{Mode, TestEnv, WAIT_TIMEOUT, until};
use replicas::Shard;
use serde_json::json;
use std::io::{Read as _, Write as _};
use std::net::{SocketAddr, TcpStream};
use std::sync::Arc;

/// The load balancer at the gateway's public URL.
pub(super) struct GatewayBalancer {
    proxy: Proxy,
    port: u16,
}

impl GatewayBalancer {
    /// Starts two replicas with a gateway. The balancer leads to the first.
    pub(super) fn start_pair(mode: Mode, etcd: &Etcd, network: &LocalNetwork, flags: &[&str]) -> Result<(Self, Fleet)> {
        let balancer = Self { proxy: Proxy::start(Vec::new(), Arc::default())?, port: free_port()? };
        balancer.select(0);
        let gateway_flags = [
            &format!("--gateway-listen={OWN_IP}:{}", balancer.port),
            &format!("--public-url=http://{}", balancer.proxy.address),
            "--gateway-rate-limit=10000",
            "--atproto-allow-network=127.0.0.0/8",
            &format!("--plc-url={}", network.plc_url()),
            &format!("--handle-resolver={}", network.pds_url()),
        ];
        let fleet = start_pair(mode, etcd, &[&gateway_flags, flags].concat())?;
        fleet.wait_until_balanced()?;
        Ok((balancer, fleet))
    }

    /// Sends the next connections to one replica.
    pub(super) fn select(&self, replica: usize) {
        self.proxy.set_backends(vec![(own_ip(replica), self.port).into()]);
    }
}

#[test]
fn the_socket_of_each_replica_reaches_the_operator_account() -> Result<()> {
    let etcd = Etcd::start(1)?;
    let fleet = start_pair(Mode::InProcess, &etcd, &[])?;
    fleet.wait_until_balanced()?;
    for (index, replica) in fleet.replicas.iter().enumerate() {
        let state = replica.state_dir();
        socket::call(&state, "createCluster", Some(&json!({"name": format!("shop-{index}")})))?;
        let listed = socket::call(&state, "listClusters", None)?;
        assert_eq!(listed["clusters"].as_array().map(Vec::len), Some(index + 1), "{listed}");
        let url = std::fs::read_to_string(state.join("gateway-url"))?.trim().parse()?;
        assert_eq!(socket::outcome_with_forged_note(&url)?, "401 Unauthorized");
    }
    fleet.teardown()
}

#[test]
fn each_gateway_serves_the_accounts_of_the_other_replica() -> Result<()> {
    let (etcd, network) = (Etcd::start(1)?, local_network()?);
    let (balancer, mut fleet) = GatewayBalancer::start_pair(Mode::InProcess, &etcd, &network, &["--allow-anyone"])?;
    let (second, _second_proxies) = fleet.replicas.remove(1).into_parts();
    let (first, _first_proxies) = fleet.replicas.remove(0).into_parts();
    let (second_shards, gateway) = (own_shards(&second), GatewayEnv::connect(first)?);
    ensure!(!second_shards.contains(Shard::ROOT), "the first replica is not the leader");

    // The first call of each account goes to the second replica, then to the leader, and then to the account's owner.
    balancer.select(1);
    let mut users = [None, None];
    for number in 0..60 {
        let handle = format!("user{number}.test");
        let user = User::create(&network, &handle)?;
        gateway.call(&user.tokens(), "listClusters", &json!({}))?;
        let workspace = format!("workspace/{}", api::account::workspace_name(user.did.as_str()));
        let shard = Shard::of(&string(&gateway.env.root_kubectl().get(&workspace)?["spec"]["cluster"])?);
        users[usize::from(second_shards.contains(shard))] = Some((handle, user.tokens()));
        if users.iter().all(Option::is_some) {
            break;
        }
    }
    for (owner, user) in users.iter().enumerate() {
        let (handle, tokens) = user.as_ref().context("one replica owns all accounts")?;
        use_gateway(&gateway, &balancer, owner, handle, tokens)?;
        let log = |env: &TestEnv| std::fs::read_to_string(env.directory().join("serve.log"));
        let logs = [log(&gateway.env)?, log(&second)?];
        let did = string(&gateway.call(tokens, "getSession", &json!({}))?["did"])?;
        let has_signed_in = logs.map(|log| log.lines().any(|line| line.contains("signed in") && line.contains(&did)));
        ensure!(has_signed_in[owner] && !has_signed_in[1 - owner], "the owner of {did} did not create its session");
    }

    let [Some((member_handle, _)), Some((_, owner_tokens))] = &users else { anyhow::bail!("a replica has no account") };
    use_shared_account(&gateway, &balancer, owner_tokens, member_handle)?;
    revoke_all_as_member(&gateway, owner_tokens, member_handle)?;
    let second_log = std::fs::read_to_string(second.directory().join("serve.log"))?;
    ensure!(second_log.contains("revoked a token"), "the replica with the account's lock did not revoke the token");

    // A login outlasts the replica that started it.
    let (handle, tokens) = users[0].as_ref().context("the leader owns no account")?;
    balancer.select(0);
    let (sign_in_cookie, callback_url) = gateway.authorize(handle)?;
    let GatewayEnv { env: first, url, did, http } = gateway;
    first.teardown()?;
    balancer.select(1);
    let gateway = GatewayEnv { env: second, url, did, http };
    let session = cookie(&gateway.get(&sign_in_cookie, callback_url.as_str())?)?;
    for credential in [&session, tokens] {
        ensure!(gateway.call(credential, "listClusters", &json!({}))?["clusters"][0]["name"] == "mine");
    }
    gateway.env.teardown()
}

/// A member of the first replica uses an account of the second, and signs out.
fn use_shared_account(
    gateway: &GatewayEnv,
    balancer: &GatewayBalancer,
    owner: &Credential,
    handle: &str,
) -> Result<()> {
    balancer.select(0);
    gateway.call(owner, "addMember", &json!({"member": handle, "role": "view"}))?;
    let member = in_account_of(gateway, owner, handle)?;
    let issued = gateway.call(&member, "getKubeconfig", &json!({"name": "mine"}))?;
    let kubectl = gateway.kubectl(&string(&issued["kubeconfig"])?)?;
    let watch = kubectl.stream(&["get", "--raw", "/api/v1/namespaces?watch=true"])?;
    watch.wait_for_output("forwarded", WAIT_TIMEOUT)?;
    ensure!(outcome(&gateway.get(&member, "/k8s/mine/api/v1/secrets")?) == "403 Forbidden");
    ensure!(gateway.call(&member, "deleteSession", &json!({}))?["revokedKubeconfigs"] == 1);
    watch.wait(WAIT_TIMEOUT).map(drop)
}

/// An administrator of the other replica's account signs out everywhere, and then signs in again.
fn revoke_all_as_member(gateway: &GatewayEnv, owner: &Credential, handle: &str) -> Result<()> {
    gateway.call(owner, "addMember", &json!({"member": handle, "role": "admin"}))?;
    let owner_did = string(&gateway.call(owner, "getSession", &json!({}))?["did"])?;
    let member = in_account_of(gateway, owner, handle)?;
    gateway.call(&member, "createToken", &json!({"name": "stolen", "clusters": ["*"]}))?;
    let report = gateway.call(&member, "revokeAllAccess", &json!({}))?;
    assert_eq!(report["revoked"], json!([{"kind": "Token", "name": "stolen", "account": owner_did}]));
    assert_eq!(gateway.call(owner, "listTokens", &json!({}))?["tokens"], json!([]));
    assert_eq!(gateway.call(owner, "listMembers", &json!({}))?["members"][0]["role"], "admin");
    gateway.sign_in(handle).map(drop)
}

/// Returns a session of `handle` that selects the account of `owner`.
fn in_account_of(gateway: &GatewayEnv, owner: &Credential, handle: &str) -> Result<Credential> {
    let owner_did = string(&gateway.call(owner, "getSession", &json!({}))?["did"])?.parse()?;
    let Credential::Bearer(token) = gateway.device_login(&gateway.sign_in(handle)?, handle)? else {
        anyhow::bail!("the login has no bearer token");
    };
    Ok(Credential::Bearer(::gateway::select_account(&token, Some(&owner_did))))
}

/// Uses each kind of route through the replica that is not `owner`.
fn use_gateway(
    gateway: &GatewayEnv,
    balancer: &GatewayBalancer,
    owner: usize,
    handle: &str,
    tokens: &Credential,
) -> Result<()> {
    // Each login starts on one replica and ends on the other.
    balancer.select(owner);
    let (sign_in_cookie, callback_url) = gateway.authorize(handle)?;
    let login = gateway.call(&Credential::Anonymous, "startDeviceLogin", &json!({"handle": handle}))?;
    balancer.select(1 - owner);
    let browser = cookie(&gateway.get(&sign_in_cookie, callback_url.as_str())?)?;
    gateway.call(&browser, "approveDeviceLogin", &login)?;
    let cli = Credential::Bearer(string(&gateway.call(&Credential::Anonymous, "pollDeviceLogin", &login)?["token"])?);

    let mut subscription = subscribe(gateway, &cli)?;
    read_until(&mut subscription, "SnapshotComplete")?;
    let (kubectl, serial) = gateway.cluster(tokens, "mine")?;
    read_until(&mut subscription, "mine")?;
    kubectl.run_ok(&["create", "namespace", "forwarded"])?;
    let namespaces = output(&gateway.get(&browser, "/k8s/mine/api/v1/namespaces")?)?;
    ensure!(namespaces.to_string().contains("forwarded"), "{namespaces}");
    let registry = outcome(&gateway.get(&cli, "/v2/")?);
    ensure!(registry.starts_with("200"), "the registry responded with {registry}");

    let watch = kubectl.stream(&["get", "--raw", "/api/v1/namespaces?watch=true"])?;
    watch.wait_for_output("forwarded", WAIT_TIMEOUT)?;
    gateway.call(tokens, "revokeKubeconfig", &json!({"name": "mine", "serial": serial}))?;
    watch.wait(WAIT_TIMEOUT)?;
    gateway.call(&cli, "deleteSession", &json!({}))?;
    read_until(&mut subscription, "Unauthorized").map(drop)
}

pub(super) fn get_page(address: SocketAddr, host: &str) -> Result<String> {
    let (mut socket, mut page) = (TcpStream::connect(address)?, String::new());
    socket.set_read_timeout(Some(WAIT_TIMEOUT))?;
    write!(socket, "GET / HTTP/1.0\r\nHost: {host}\r\n\r\n")?;
    socket.read_to_string(&mut page)?;
    Ok(page)
}

mod long {
    use super::*;

    #[test]
    fn another_replica_serves_and_copies_a_running_cluster() -> Result<()> {
        let (etcd, ingress_port) = (Etcd::start(1)?, free_port()?);
        let flags = [format!("--ingress-listen={OWN_IP}:{ingress_port}"), single_port_flag()?];
        let fleet = start_pair(Mode::Vms, &etcd, &flags.each_ref().map(String::as_str))?;
        let tenant = fleet.create_cluster("shop", FAST_SCALE_DOWN)?;
        let (kubectl, owner) = (&tenant.kubectl, fleet.owner(&tenant)?);
        let other = &fleet.replicas[fleet.other(owner)].env;
        kubectl.apply(SITE_MANIFEST)?;
        expose_load_balancer(kubectl, "public")?;
        kubectl.apply(&volumes::claim("data", "32Mi").to_string())?;
        volumes::start(kubectl, &volumes::pod("main", "data"))?;

        let ingress = Site::of_cluster(&other.root_kubectl().get("cluster/shop")?)?;
        let load_balancer = Site::of_service(kubectl, "public")?;
        for replica in 0..2 {
            for site in [&ingress, &load_balancer] {
                let address = SocketAddr::from((own_ip(replica), site.port));
                until(&format!("the page at {address}"), WAIT_TIMEOUT, || {
                    Ok(get_page(address, &site.host).is_ok_and(|page| page.contains("version 1")))
                })?;
            }
        }

        // The volume is attached to a VM of the owner.
        volumes::shell(kubectl, "main", "echo a row on another host > /data/file; sync")?;
        let backup = other.directory().join("server.backup").display().to_string();
        other.run(&["admin", "backup", &backup]).context("the backup is incomplete")?;
        other.run(&["cluster", "fork", "shop", "copy", "--stopped"])?;
        let copy = string(&other.root_kubectl().get("cluster/copy")?["status"]["logicalCluster"])?;
        let mut images = std::fs::read_dir(other.directory().join("state/clusters").join(copy).join("volumes"))?;
        let image = std::fs::read(images.next().context("the fork has no volume")??.path())?;
        let row = b"a row on another host";
        ensure!(image.windows(row.len()).any(|window| window == row), "the fork's volume lacks the row");

        other.run(&["admin", "image", "remove", "--force", e2e::IMAGE])?;
        ensure!(
            !fleet.replicas[owner].env.run(&["admin", "image", "list"])?.contains("busybox"),
            "the images are not shared"
        );
        for name in ["copy", "shop"] {
            other.run(&["cluster", "delete", name])?;
        }
        fleet.teardown()
    }
}
