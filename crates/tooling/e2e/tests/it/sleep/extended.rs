//! A PostgreSQL application sleeps, and wakes under load.

use super::{CLUSTER, OBSERVATION_PERIOD, delete_cluster, enable_sleep, start_cluster};
use anyhow::{Result, ensure};
use e2e::ingress::wait_until_asleep;
use e2e::{DebianImage, Mode, Registry, WAIT_TIMEOUT, until};
use std::thread;

#[test]
fn a_hundred_concurrent_requests_wake_a_postgresql_application_once() -> Result<()> {
    let registry = Registry::start()?;
    for image in [DebianImage::POSTGRES, DebianImage::WEB] {
        image.push(&registry, &DebianImage::cache_dir()?)?;
    }
    let (env, kubectl, site) = start_cluster(Mode::Vms, &registry.serve_flag())?;
    registry.create_secret(&kubectl, "registry")?;
    kubectl.apply(&include_str!("../manifests/guestbook.yaml").replace("REGISTRY", registry.address()))?;
    kubectl.apply(include_str!("../manifests/guestbook-ingress.yaml"))?;
    until("the database", 2 * WAIT_TIMEOUT, || Ok(kubectl.wait(&["pod/db-0"], "--for=condition=Ready").is_ok()))?;
    kubectl.wait(&["deployment/web"], "--for=condition=Available")?;
    let insert = "insert into visits select from generate_series(1, 1000)";
    kubectl.run_ok(&["exec", "db-0", "--", "psql", "--host=/tmp", "--command", insert])?;
    let generations = || kubectl.output(&["get", "deployment,statefulset", "-o=jsonpath={..metadata.generation}"]);
    let original_generations = generations()?;

    enable_sleep(&env)?;
    wait_until_asleep(&env, CLUSTER)?;
    // None of these wakes the cluster: a server crash, new settings, API reads, and a request that matches no rule.
    env.crash();
    env.start()?;
    env.run(&["cluster", "update", CLUSTER, "--sleep-after=1h"])?;
    kubectl.run_ok(&["get", "all"])?;
    site.expect("/robots.txt", 404, "no Ingress matches")?;
    thread::sleep(OBSERVATION_PERIOD);
    ensure!(env.machines()?.is_empty() && env.run(&["cluster", "list"])?.contains("Asleep"), "the cluster woke");

    thread::scope(|scope| {
        let clients = [(); 100].map(|()| scope.spawn(|| site.expect("/cgi-bin/visits", 200, "1000 visits")));
        clients.into_iter().try_for_each(|client| client.join().expect("the client does not panic"))
    })?;
    let wake_count = std::fs::read_to_string(env.directory().join("serve.log"))?.matches("Waking").count();
    ensure!(wake_count == 1 && env.machines()?.len() == 1, "expected one wake with one VM, got {wake_count} wakes");
    ensure!(generations()? == original_generations, "a workload's spec was edited");
    let log = kubectl.output(&["logs", "db-0"])?;
    ensure!(log.contains("database system was shut down at"), "PostgreSQL did not shut down cleanly: {log}");
    delete_cluster(env)
}
