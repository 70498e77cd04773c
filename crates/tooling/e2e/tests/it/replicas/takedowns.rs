//! A takedown applies on every replica, and it and the access log outlast a move of the cluster.

use super::features::start_pair;
use super::fleet::{OWN_IP, own_ip};
use super::serving::get_page;
use crate::FAST_SCALE_DOWN;
use crate::ingress::SITE_MANIFEST;
use anyhow::{Result, ensure};
use e2e::ingress::{Site, free_port};
use e2e::stores::Etcd;
use e2e::{Mode, WAIT_TIMEOUT, until};

mod long {
    use super::*;

    #[test]
    fn a_site_is_offline_on_both_replicas_and_after_its_owner_stops() -> Result<()> {
        let etcd = Etcd::start(1)?;
        let fleet = start_pair(Mode::InProcess, &etcd, &[&format!("--ingress-listen={OWN_IP}:{}", free_port()?)])?;
        fleet.wait_until_balanced()?;
        let tenant = fleet.create_cluster("shop", FAST_SCALE_DOWN)?;
        let owner = fleet.owner(&tenant)?;
        let other = fleet.other(owner);
        let env = &fleet.replicas[other].env;
        tenant.kubectl.apply(SITE_MANIFEST)?;
        let site = Site::of_cluster(&env.root_kubectl().get("cluster/shop")?)?;
        let shows = |replica: usize, text: &str| {
            get_page((own_ip(replica), site.port).into(), &site.host).is_ok_and(|page| page.contains(text))
        };
        until("the page", WAIT_TIMEOUT, || Ok(shows(other, "version 1")))?;

        env.run(&["admin", "abuse", "take-offline", &site.host, "--cluster", "--reason=malware"])?;
        for replica in [owner, other] {
            ensure!(shows(replica, "has taken this site offline"), "replica {replica} serves the site");
        }
        fleet.replicas[owner].env.wait_for_no_machines()?;
        fleet.replicas[owner].env.stop()?;
        until("the offline page", WAIT_TIMEOUT, || Ok(shows(other, "has taken this site offline")))?;
        let log = env.run(&["admin", "abuse", "requests", &site.host])?;
        ensure!(log.contains(" 200 ") && log.contains(" 403 "), "{log}");

        env.run(&["admin", "abuse", "bring-online", &site.host, "--cluster"])?;
        until("the page", WAIT_TIMEOUT, || Ok(shows(other, "version 1")))?;
        env.run(&["cluster", "delete", "shop"])?;
        fleet.replicas[owner].env.start()?;
        fleet.teardown()
    }
}
