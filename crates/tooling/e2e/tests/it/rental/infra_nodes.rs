//! An owner publishes the rented nodes of a cluster as an Infra record.

use super::infra_sync::{INFRA, edit_record, wait_for_record, workspace_kubectl};
use crate::FAST_SCALE_DOWN;
use crate::renting::create_pod;
use anyhow::{Context, Result};
use e2e::market::Market;
use serde_json::{Value, json};

fn infra(name: &str, spec: &Value) -> String {
    json!({"apiVersion": "socialweb.computer/v1alpha1", "kind": "Infra", "metadata": {"name": name}, "spec": spec})
        .to_string()
}

mod long {
    use super::*;

    #[test]
    fn a_record_follows_the_nodes_and_neither_rents_nor_releases() -> Result<()> {
        let market = Market::simulated(1, &[])?;
        let workspace = workspace_kubectl(&market)?;
        let spec = json!({"clusterRef": {"name": "payroll"}});
        workspace.apply(&infra("first", &spec))?;
        workspace
            .until("infra/first", |object| object["status"]["message"].to_string().contains("no Cluster payroll"))?;
        for (name, spec, expected) in [
            ("first", json!({"clusterRef": {"name": "other"}}), "cannot change"),
            ("mixed", json!({"clusterRef": {"name": "a"}, "contracts": [{"name": "vm"}]}), "in another Infra"),
            ("path", json!({"clusterRef": {"name": "../a"}}), "the name of a Cluster"),
        ] {
            let error = workspace.apply(&infra(name, &spec)).err().context("it was accepted")?;
            assert!(format!("{error:#}").contains(expected), "{error:#}");
        }

        let cluster = market.cluster("payroll", FAST_SCALE_DOWN)?;
        create_pod(&cluster)?;
        let is_deployed = |record: &Value| record["status"]["phase"] == "deployed";
        let record = wait_for_record(&market.tenant, INFRA, "first", is_deployed)?;
        let node = &record["status"]["contracts"][0];
        let winner = node["winner"].as_str().context("no winner")?;
        assert!(node["receipt"].to_string().contains(&format!("at://{winner}/")), "{record}");
        assert!(!record.to_string().contains("payroll"), "{record}");
        let nodes = cluster.names(&["nodes"])?;

        edit_record(&market.tenant, INFRA, "first", |record| record["contracts"][0]["state"] = "released".into())?;
        wait_for_record(&market.tenant, INFRA, "first", |record| record["contracts"][0]["state"] == "requested")?;
        workspace.run_ok(&["delete", "infra/first"])?;
        wait_for_record(&market.tenant, INFRA, "first", |record| record["status"]["phase"] == "ended")?;
        workspace.apply(&infra("second", &spec))?;
        wait_for_record(&market.tenant, INFRA, "second", is_deployed)?;
        assert_eq!(cluster.names(&["nodes"])?, nodes);
        assert_eq!(market.tenant.records("com.publicdomainrelay.temp.market.rfp")?.len(), 1);

        cluster.run_ok(&["delete", "pod/sleeper"])?;
        wait_for_record(&market.tenant, INFRA, "second", |record| {
            record["contracts"].is_null() && record["status"]["phase"] == "staged"
        })?;
        market.teardown()
    }
}
