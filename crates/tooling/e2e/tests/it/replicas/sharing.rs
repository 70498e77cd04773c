//! An APIExport's virtual workspace with several replicas.

use super::features::start_pair;
use crate::api_sharing::{BINDING, EXPORT, REVISION_2, shirt};
use anyhow::{Result, ensure};
use e2e::stores::Etcd;
use e2e::{Mode, WAIT_TIMEOUT, until};

mod long {
    use super::*;

    #[test]
    fn a_provider_reaches_a_consumer_through_either_replica() -> Result<()> {
        let etcd = Etcd::start(1)?;
        let fleet = start_pair(Mode::InProcess, &etcd, &[])?;
        let root = fleet.replicas[0].env.root_kubectl();
        root.apply(EXPORT)?;
        let consumer = fleet.create_cluster("shop", &[])?.kubectl;
        let logical_name =
            root.get("cluster/shop")?["status"]["logicalCluster"].as_str().unwrap_or_default().to_owned();
        let server = |replica: usize, cluster: &str| {
            format!(
                "--server=https://{}/services/apiexport/root/shirts/clusters/{cluster}",
                fleet.replicas[replica].address
            )
        };
        let watch = |replica| root.stream(&[&server(replica, "*"), "get", "shirts", "-A", "--watch", "-o", "name"]);
        let watches = [watch(0)?, watch(1)?];
        until("the binding", WAIT_TIMEOUT, || Ok(consumer.apply(BINDING).is_ok()))?;
        for (replica, name) in ["first", "second"].into_iter().enumerate() {
            root.run_with(&[&server(replica, &logical_name), "create", "-f", "-"], shirt(name))?.ok()?;
        }
        for watch in watches {
            watch.wait_for_output("shirt.shop.example/first", WAIT_TIMEOUT)?;
            watch.wait_for_output("shirt.shop.example/second", WAIT_TIMEOUT)?;
        }
        root.apply(REVISION_2)?;
        consumer.until("apibinding/shirts", |binding| {
            binding["status"]["boundResources"][0]["schema"]["name"] == "r2.shirts.shop.example"
        })?;
        ensure!(consumer.get("shirt/first")?["spec"]["size"] == "M", "the new schema is not in use");
        fleet.teardown()
    }
}
