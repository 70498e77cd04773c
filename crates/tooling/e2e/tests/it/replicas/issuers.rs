//! Sign-in through an issuer, and invitations, with two replicas.

use super::fleet::own_shards;
use super::serving::GatewayBalancer;
use crate::issuers::mock::{Issuer, Product};
use crate::issuers::{IssuersFile, accept, authorize, did_of, location};
use crate::operator_console::{redeem, sign_in_link};
use anyhow::{Context, Result, ensure};
use e2e::Mode;
use e2e::gateway::{GatewayEnv, cookie, local_network, outcome, output, string};
use e2e::stores::Etcd;
use replicas::Shard;
use serde_json::json;

mod long {
    use super::*;

    #[test]
    fn each_step_of_a_sign_in_and_an_invitation_can_reach_another_replica() -> Result<()> {
        let etcd = Etcd::start(1)?;
        let network = local_network()?;
        let issuer = Issuer::start(Product::Keycloak)?;
        let file = IssuersFile::new(&issuer.table("corp"))?;
        let (balancer, mut fleet) = GatewayBalancer::start_pair(Mode::InProcess, &etcd, &network, &[&file.flag()])?;
        let (second, _second_proxies) = fleet.replicas.remove(1).into_parts();
        let (first, _first_proxies) = fleet.replicas.remove(0).into_parts();
        let second_shards = own_shards(&second);
        let gateway = GatewayEnv::connect(first)?;

        let mut accounts = [None, None];
        for number in 0..60 {
            balancer.select(number % 2);
            let (browser, callback) = authorize(&gateway, &json!({"issuer": "corp"}), &format!("user{number}"))?;
            balancer.select(1 - number % 2);
            let second_visit = location(&gateway.get(&browser, callback.as_str())?)?;
            balancer.select(1);
            let session = cookie(&gateway.get(&browser, &second_visit)?)?;
            let did = did_of(&gateway, &session)?;
            let workspace = format!("workspace/{}", api::account::workspace_name(&did));
            let shard = Shard::of(&string(&gateway.env.root_kubectl().get(&workspace)?["spec"]["cluster"])?);
            accounts[usize::from(second_shards.contains(shard))] = Some((did, session));
            if accounts.iter().all(Option::is_some) {
                break;
            }
        }
        let (_, member) = accounts[0].as_ref().context("the first replica owns no account")?;
        let (owner_did, owner) = accounts[1].as_ref().context("the second replica owns no account")?;

        balancer.select(0);
        let invitation = gateway.call(owner, "createInvitation", &json!({"role": "view"}))?;
        output(&accept(&gateway, member, owner_did, &invitation["url"])?)?;
        gateway.call(member, "listClusters", &json!({"account": owner_did}))?;
        let log = std::fs::read_to_string(second.directory().join("serve.log"))?;
        ensure!(log.contains("accepted an invitation"), "the owner's replica did not add the member");

        let link = sign_in_link(&gateway.env)?;
        for (replica, expected) in [(1, "200"), (0, "404 LoginNotFound")] {
            balancer.select(replica);
            assert_eq!(outcome(&redeem(&gateway, &link)?), expected, "the operator's link at replica {replica}");
        }
        gateway.env.teardown()?;
        second.teardown()
    }
}
