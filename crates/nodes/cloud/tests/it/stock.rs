//! Types that are not on sale, and regions that are closed.

use crate::support::{CHECK_CLUSTER, DRIVERS, Setup, request};
use cloud::{Driver, ErrorKind, Limits, conformance};
use compute_api::{NodeProvider as _, NodeRequest, ProvisionOptions, Secret};
use node_api::size::NodeSize;
use simulated_cloud::{REGION, SCARCE_TYPES, TOKEN};
use std::time::Duration;

fn request_with_memory(name: &str, memory_mib: u32) -> NodeRequest {
    NodeRequest { memory_mib, ..request(name) }
}

#[tokio::test]
async fn a_node_gets_the_cheapest_type_on_sale() {
    for driver in DRIVERS {
        let setup = Setup::new(driver).await;
        setup.simulator.set_types(&SCARCE_TYPES);
        let running = setup.start().await;
        assert_eq!(running.nodes.cloud_offerings().await.unwrap()[0].name, "cpx12", "{driver:?}");
        for (memory_mib, expected) in [(512, "cpx12"), (2048, "cpx22"), (6144, "cpx32")] {
            let request = request_with_memory(expected, memory_mib);
            running.nodes.provision(&request, &Default::default()).await.unwrap();
            assert_eq!(running.nodes.bill(&request.id).unwrap().machine_type, expected, "{driver:?}");
        }
    }
}

#[tokio::test]
async fn no_fallback_exceeds_the_cap_on_cost_or_on_size() {
    let mut setup = Setup::new(Driver::Hetzner).await;
    setup.simulator.set_types(&SCARCE_TYPES);
    setup.options.limits = Limits::new(None, Some(15_000_000)).unwrap();
    let running = setup.start().await;
    let error = running.nodes.provision(&request_with_memory("costly", 2048), &Default::default()).await.unwrap_err();
    assert!(error.to_string().contains("type cpx22 for 20.24 EUR per hour would exceed"), "{error}");

    setup.simulator.set_sold_out(&["cpx12"]);
    let options = ProvisionOptions {
        size_limit: Some(NodeSize { cpus: 1, memory_mib: 2048, disk_mib: 0 }),
        ..ProvisionOptions::default()
    };
    let error = running.nodes.provision(&request("small"), &options).await.unwrap_err();
    assert!(error.to_string().contains("are sold out: cpx12."), "{error}");
    assert!(setup.simulator.history().is_empty());
}

#[tokio::test]
async fn only_the_operator_sees_the_clouds_words_about_a_closed_region() {
    let mut setup = Setup::new(Driver::Hetzner).await;
    setup.options.poll_interval = Duration::from_secs(60);
    setup.simulator.close_region(REGION);
    let running = setup.start().await;
    // The second claim sends no request, because the types are avoided.
    for name in ["first", "second"] {
        let error = running.nodes.provision(&request(name), &Default::default()).await.unwrap_err().to_string();
        assert!(!error.contains("the location is disabled") && error.contains("--cloud-region"), "{error}");
    }
    let check = ProvisionOptions { cluster_name: Some(CHECK_CLUSTER.to_owned()), ..ProvisionOptions::default() };
    let error = running.nodes.provision(&request("check"), &check).await.unwrap_err();
    assert!(error.to_string().contains("the location is disabled"), "{error}");
    assert_eq!(running.nodes.health().await.unwrap().refusal.unwrap().kind, ErrorKind::SoldOut);

    let cluster = api::account::logical_cluster_name(Some(&api::account::new_account_id("account")), "shop", "uid");
    let error =
        running.nodes.provision(&NodeRequest { cluster, ..request("third") }, &Default::default()).await.unwrap_err();
    assert!(error.to_string().ends_with("are sold out: small, medium"), "{error}");
}

#[tokio::test]
async fn the_next_region_replaces_a_closed_one() {
    for driver in [Driver::Hetzner, Driver::DigitalOcean] {
        let mut setup = Setup::new(driver).await;
        setup.simulator.add_region("sim2");
        setup.driver_options.region = Some(format!("{REGION},sim2"));
        setup.cloud = setup.driver_options.open(Some(Secret::new(TOKEN))).unwrap();
        conformance::run(&*setup.cloud).await;
        assert!(setup.simulator.history().iter().all(|vm| vm.region == REGION), "{driver:?}");

        setup.simulator.close_region(REGION);
        let running = setup.start().await;
        running.nodes.provision(&request("node"), &Default::default()).await.unwrap();
        let vm = setup.simulator.history().pop().unwrap();
        assert_eq!((&*vm.region, &*vm.machine_type), ("sim2", "small"), "{driver:?}");
    }
}
