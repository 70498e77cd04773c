//! Upgrades of a gateway whose application runs on a remote node.

use super::*;
use crate::cloud_nodes::ON_CLOUD;
use e2e::TestEnv;
use e2e::cloud::TestCloud;
use e2e::gateway::{GatewayEnv, local_network};
use e2e::market::{Bidder, Launch, LinkRelay, Network, TENANT_HANDLE, sign_in};
use e2e::stores::Certificates;
use serde_json::json;
use std::collections::BTreeMap;

/// A market with one bidder.
pub(super) struct Renting {
    bidder: Bidder,
    relay: LinkRelay,
    network: Network,
}

impl Renting {
    pub(super) fn start(artifacts: &Artifacts) -> Result<Self> {
        e2e::acquire_vm_slot()?;
        let network = Network::local()?;
        let relay = LinkRelay::start(artifacts, Ipv4Addr::LOCALHOST.into(), &Launch::default())?;
        let tenant = network.account(TENANT_HANDLE)?;
        let account = network.account("bidder1.test")?;
        tenant.vouch_for(&account.did)?;
        account.vouch_for(&tenant.did)?;
        let launch = Launch::with_flags(&[&format!("--link-relay={}", relay.url)]).with_defaults(&network.flags());
        let bidder = Bidder::with_password(artifacts, account, &launch)?;
        network.wait_for_offering(&bidder.account.did)?;
        Ok(Self { bidder, relay, network })
    }

    /// Installs a gateway, whose tenant's cluster rents its node.
    pub(super) fn install_shop(&self, artifacts: &Artifacts, settings: &str) -> Result<Shop> {
        let settings = format!(
            "{}link-relay = '{}'\nallow-anyone = true\ndefault-node-provider = 'market'\ndrain-timeout = '10m'\n{settings}",
            as_settings(&self.network.flags())?,
            self.relay.url
        );
        let (host, release) = install_with_nodes(artifacts, "127.0.0.1:0", &settings)?;
        let env = TestEnv::without_server(artifacts.clone(), &[])?;
        let gateway = GatewayEnv::connect_to_state(env, &host.state("gateway"))?;
        let session = sign_in(&gateway, &self.network, TENANT_HANDLE)?;
        let kubeconfig = gateway.cluster(&session, "shop")?.0.output(&["config", "view", "--raw"])?;
        let kubectl =
            host.root_kubectl("gateway").with_kubeconfig(host.write("tenant.kubeconfig", &kubeconfig)?.into());
        deploy_site(&kubectl)?;
        let ingress = Site::of_cluster(&gateway.call(&session, "getCluster", &json!({"name": "shop"}))?["cluster"])?;
        ensure!(self.bidder.machines()?.len() == 1, "the node is not rented");
        Ok(Shop { host, kubectl, ingress, release })
    }
}

/// Converts flags of the form `--name=value` to the lines of a configuration file.
fn as_settings(flags: &[String]) -> Result<String> {
    let mut values_by_name: BTreeMap<&str, Vec<&str>> = BTreeMap::new();
    for flag in flags {
        let (name, value) = flag.trim_start_matches('-').split_once('=').context("the flag has no value")?;
        values_by_name.entry(name).or_default().push(value);
    }
    let lines = values_by_name.iter().map(|(name, values)| match values.as_slice() {
        [value] => format!("{name} = {value:?}\n"),
        values => format!("{name} = {values:?}\n"),
    });
    Ok(lines.collect())
}

mod long {
    use super::*;

    /// Upgrades with an open `exec`, and rolls back without one, so that the old process exits immediately.
    fn upgrade_and_roll_back(shop: &Shop, traffic: Traffic) -> Result<()> {
        let next = shop.host.next_release()?;
        let container = container_status(&shop.kubectl)?;
        shop.switch_with_session(&next.upgrade(), &next.sha256)?;
        traffic.expect_no_errors()?;
        shop.host.run("service rollback")?.ok()?;
        shop.kubectl.run_ok(&["exec", "deployment/site", "--", "true"])?;
        traffic.expect_no_errors()?;
        traffic.finish()?;
        expect_same_container(&shop.kubectl, &container)
    }

    #[test]
    fn upgrades_with_a_rented_node_fail_no_request() -> Result<()> {
        let artifacts = Artifacts::from_environment()?;
        let renting = Renting::start(&artifacts)?;
        let shop = renting.install_shop(&artifacts, &format!("link-udp = '127.0.0.1:{}'", free_port()?))?;
        upgrade_and_roll_back(&shop, shop.start_traffic()?)
    }

    #[test]
    fn upgrades_that_restart_the_link_relay_fail_no_request() -> Result<()> {
        const DOMAIN: &str = "upgrade.localhost";
        let network = local_network()?;
        let cloud = TestCloud::simulated()?;
        let directory = tempfile::tempdir()?;
        let names = ["", "*.", "*.vms."].map(|prefix| format!("{prefix}{DOMAIN}"));
        let tls = Certificates::generate_for_names(directory.path(), &names)?;
        let mut flags = cloud.serve_flags("digitalocean", 1);
        flags.extend([
            format!("--domain={DOMAIN}"),
            format!("--gateway-tls-cert={}", tls.certificate.display()),
            format!("--gateway-tls-key={}", tls.key.display()),
            format!("--ingress-tls-cert={}", tls.certificate.display()),
            format!("--ingress-tls-key={}", tls.key.display()),
            format!("--link-relay-ca={}", tls.ca.display()),
            format!("--plc-url={}", network.plc_url()),
            format!("--handle-resolver={}", network.pds_url()),
            format!("--market-relay={}", network.relay_url()),
            "--atproto-allow-network=127.0.0.0/8".to_owned(),
        ]);
        let settings = format!("{}no-acme = true\nallow-anyone = true\ndrain-timeout = '10m'", as_settings(&flags)?);
        let address = format!("127.0.0.1:{}", free_port()?);
        let (host, release) = install_with_nodes(&Artifacts::from_environment()?, &address, &settings)?;
        let shop = Shop::create(host, release, ON_CLOUD)?;
        let mut traffic = Traffic::start(Target::api(&shop.kubectl)?)?;
        let path = "/api/v1/namespaces/default/services/site:80/proxy/";
        traffic.add_page("the Service proxy", &Target::api(&shop.kubectl)?, &[Version::HTTP_2], (path, "version 1"));
        upgrade_and_roll_back(&shop, traffic)
    }
}
