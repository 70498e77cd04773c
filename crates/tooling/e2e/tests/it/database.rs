//! A database-backed web application, run from an installed build, keeps its rows across zero nodes and crashes.

use anyhow::{Context, Result, ensure};
use e2e::{Artifacts, DebianImage, Kubectl, Registry, TestEnv, WAIT_TIMEOUT, until};
use std::path::Path;

const GUESTBOOK: &str = include_str!("manifests/guestbook.yaml");

#[test]
fn postgresql_keeps_its_rows_across_zero_nodes_and_crashes() -> Result<()> {
    let registry = Registry::start()?;
    for image in [DebianImage::POSTGRES, DebianImage::WEB] {
        image.push(&registry, Path::new(env!("CARGO_TARGET_TMPDIR")))?;
    }
    let env = TestEnv::installed(Artifacts::from_environment()?, &[&registry.serve_flag(), "--hold=3"])?;
    let kubectl = env.cluster("guestbook", &[])?;
    registry.create_secret(&kubectl, "registry")?;
    kubectl.apply(&GUESTBOOK.replace("REGISTRY", registry.address()))?;
    kubectl.run_ok(&["rollout", "status", "deployment/web", "--timeout=170s"])?;
    ensure!(count_rows(&kubectl)? == 0);
    ensure!(request(&kubectl, "POST")? == 1000);
    let downloads = registry.blob_downloads()?;
    ensure!(downloads == 4, "one layer and one configuration per image, not {downloads} blobs");

    scale(&kubectl, 0)?;
    env.wait_for_no_machines()?;
    scale(&kubectl, 1)?;
    ensure!(count_rows(&kubectl)? == 1000, "after zero nodes");

    let acknowledged = commit_until(&kubectl, || env.wait_for_machine()?.kill())?;
    let rows = count_rows(&kubectl)?;
    ensure!(rows >= acknowledged && acknowledged > 1000, "{rows} of {acknowledged} rows after the VM was killed");

    let machine = env.wait_for_machine()?.id();
    let acknowledged = commit_until(&kubectl, || {
        env.crash();
        env.start()
    })?;
    ensure!(count_rows(&kubectl)? >= acknowledged && acknowledged > rows, "after serve was killed");
    ensure!(env.wait_for_machine()?.id() == machine, "the node outlives serve");

    scale(&kubectl, 0)?;
    env.wait_for_no_machines()?;
    env.crash();
    env.start()?;
    scale(&kubectl, 1)?;
    ensure!(count_rows(&kubectl)? >= acknowledged, "after serve was killed at zero nodes");
    ensure!(registry.blob_downloads()? == downloads, "a layer was downloaded again");

    env.run(&["cluster", "delete", "guestbook"])?;
    env.teardown()
}

fn scale(kubectl: &Kubectl, replicas: u32) -> Result<()> {
    kubectl.run_ok(&["scale", "statefulset/db", "deployment/web", &format!("--replicas={replicas}")])
}

/// Sends a request to the front end, which responds with the number of rows.
fn request(kubectl: &Kubectl, method: &str) -> Result<u64> {
    let url = format!("/api/v1/namespaces/default/{}:80/proxy/cgi-bin/visits", web_pod(kubectl)?);
    let response = match method {
        "POST" => kubectl.output(&["create", "--raw", &url, "-f", "/dev/null"])?,
        _ => kubectl.output(&["get", "--raw", &url])?,
    };
    response.trim().parse().context(response)
}

fn web_pod(kubectl: &Kubectl) -> Result<String> {
    Ok(kubectl.names(&["pods", "-l", "app=web"])?.first().context("no web Pod")?.replace("pod/", "pods/"))
}

/// Waits until the application responds.
fn count_rows(kubectl: &Kubectl) -> Result<u64> {
    let mut rows = Ok(0);
    let responded = until("a response of the application", 3 * WAIT_TIMEOUT, || {
        kubectl.run(&["wait", "pod/db-0", "--for=condition=Ready", "--timeout=10s"])?;
        rows = request(kubectl, "GET");
        Ok(rows.is_ok())
    });
    if let Err(error) = responded {
        let (events, log) = (kubectl.output(&["events"])?, kubectl.run(&["logs", "db-0"])?.output);
        return Err(error.context(format!("{rows:?}\n{events}\n{log}")));
    }
    rows
}

/// Commits one row after another, causes a crash meanwhile, and returns the last row count that the client saw.
fn commit_until(kubectl: &Kubectl, crash: impl FnOnce() -> Result<()>) -> Result<u64> {
    let target = count_rows(kubectl)? + 50;
    let script = "yes 'insert into visits default values; select count(*) from visits;' | psql -qAt";
    let client = kubectl.stream(&["exec", "deployment/web", "--", "sh", "-c", script])?;
    client.wait_for_output(&format!("\n{target}\n"), WAIT_TIMEOUT)?;
    crash()?;
    let (_, output) = client.wait(WAIT_TIMEOUT)?;
    output.lines().filter_map(|line| line.parse().ok()).max().context(output)
}
