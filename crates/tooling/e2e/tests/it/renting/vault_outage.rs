//! A gateway whose remote OpenBao is sealed or stopped while it rents a node.

use super::*;
use crate::openbao::wait_for_condition;
use e2e::openbao::OpenBao;

/// Checks that each outage is reported and loses nothing, and that the gateway recovers without a restart.
pub(super) fn check_outages(market: &Market, kubectl: &Kubectl, bao: &mut OpenBao) -> Result<()> {
    let root = market.gateway.env.root_kubectl();
    let wait_for = |type_: &str, reason: &str| wait_for_condition(&root, "remoteopenbaos", type_, reason);
    let machine_ids = || anyhow::Ok(market.machines()?.iter().map(e2e::Machine::id).collect::<Vec<_>>());
    let list_clusters = || market.gateway.outcome(&market.session, "listClusters", &json!({}));
    kubectl.run_ok(&["create", "secret", "generic", "db", "--from-literal=password=hunter2"])?;
    let (secret, machines) = (kubectl.get("secret/db")?, machine_ids()?);
    wait_for("Ready", "Ready")?;

    bao.seal()?;
    wait_for("Unsealed", "Sealed")?;
    root.until("gateway/gateway", |gateway| gateway["status"]["phase"] == "Degraded")?;
    // A 401 would make clients discard their sessions.
    assert!(list_clusters()?.starts_with('5'));
    bao.stop();
    wait_for("Reachable", "Unreachable")?;
    assert!(list_clusters()?.starts_with('5'));
    assert_eq!(kubectl.get("secret/db")?, secret);
    assert_eq!(kubectl.output(&["exec", "sleeper", "--", "echo", "hello"])?.trim(), "hello");

    bao.restart()?;
    root.until("gateway/gateway", |gateway| gateway["status"]["phase"] == "Running")?;
    wait_for("Ready", "Ready")?;
    assert_eq!(list_clusters()?, "200");
    assert_eq!((kubectl.get("secret/db")?, machine_ids()?), (secret, machines));
    Ok(())
}
