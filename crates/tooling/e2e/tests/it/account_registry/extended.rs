//! A large image, from a laptop to a rented node.

use super::*;
use crate::FAST_SCALE_DOWN;
use crate::renting::{CLUSTER, start_market, wait_for_event};
use e2e::ingress::{LISTEN_FLAG, Site};

/// Longer than the default of `deploy --timeout`, so that the command reports the cause of a failure.
const DEPLOY_TIMEOUT: std::time::Duration = std::time::Duration::from_secs(660);

#[test]
fn a_large_image_is_pushed_after_an_interruption_and_runs_on_a_rented_node() -> Result<()> {
    let market = start_market(1, &[LISTEN_FLAG])?;
    let (gateway, owner) = (&market.gateway, &market.session);
    let (clients, host) = (Clients::new(&market.cli, gateway), host(gateway));
    clients.install_helper()?;
    create_archive(&gateway.env, "web", 450)?;

    let push = format!("copy docker-archive:web.docker docker://{host}/web:1");
    let interrupted = clients.start_skopeo(&push)?;
    until("a partial upload", WAIT_TIMEOUT, || Ok(file_sizes(&gateway.env, "uploads").iter().sum::<u64>() > 32 * MIB))?;
    drop(interrupted);
    until("the end of the upload", WAIT_TIMEOUT, || Ok(used_bytes(gateway, owner)? == 0))?;
    clients.skopeo(&push).ok()?;
    ensure!(used_bytes(gateway, owner)? > 450 * MIB, "the image is not charged");

    // Podman uploads the layer again, because the registry no longer has it.
    market.cli.output("registry remove web")?;
    assert_eq!(used_bytes(gateway, owner)?, 0);
    clients.podman("load --input web.docker").ok()?;
    clients.podman(&format!("push --tls-verify=false localhost/web:1 {host}/web:1")).ok()?;

    let (kubectl, image) = (market.cluster(CLUSTER, FAST_SCALE_DOWN)?, format!("{host}/web:1"));
    let deploy = market.cli.stream(&format!("deploy {image} --from registry --cluster {CLUSTER} --port 8080"))?;
    let (exit_status, output) = deploy.wait(DEPLOY_TIMEOUT)?;
    ensure!(exit_status.success(), "{output}");
    let url = output.lines().rfind(|line| line.starts_with("http")).context("`deploy` printed no URL")?;
    Site::of_cluster(&json!({"status": {"ingressUrl": url}}))?.wait_for("/", 200, "web")?;
    let size = kubectl.output(&["exec", "deployment/web", "--", "/bin/busybox", "stat", "-c%s", "/data"])?;
    assert_eq!(size.trim(), (450 * MIB).to_string());
    assert_eq!((market.machines()?.len(), gateway.env.machines()?.len()), (1, 0));
    kubectl.run_ok(&["run", "missing", "--image", &format!("{host}/web:2")])?;
    wait_for_event(&kubectl, "Failed", "in the registry of this cluster's account: not found")?;

    market.network.account("other.test")?;
    expect_private(gateway, owner, &market.sign_in("other.test")?)?;
    kubectl.run_ok(&["delete", "deployments,pods", "--all"])?;
    market.teardown()
}
