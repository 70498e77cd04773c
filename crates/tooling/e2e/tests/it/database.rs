//! A database-backed web application, run from an installed build, keeps its rows across zero nodes and crashes.

use anyhow::{Context, Result, ensure};
use e2e::{Artifacts, DebianImage, Kubectl, Registry, TestEnv, WAIT_TIMEOUT, until};

pub(crate) const GUESTBOOK_MANIFEST: &str = include_str!("manifests/guestbook.yaml");

fn scale(kubectl: &Kubectl, replicas: u32) -> Result<()> {
    kubectl.run_ok(&["scale", "statefulset/db", "deployment/web", &format!("--replicas={replicas}")])
}

/// Sends a request to the front end, which responds with the number of rows.
pub(crate) fn send_request(kubectl: &Kubectl, method: &str) -> Result<u64> {
    let url = format!("/api/v1/namespaces/default/{}:80/proxy/cgi-bin/visits", web_pod_path(kubectl)?);
    let response = match method {
        "POST" => kubectl.output(&["create", "--raw", &url, "-f", "/dev/null"])?,
        _ => kubectl.output(&["get", "--raw", &url])?,
    };
    response.trim().parse().context(response)
}

fn web_pod_path(kubectl: &Kubectl) -> Result<String> {
    Ok(kubectl.names(&["pods", "-l", "app=web"])?.first().context("no web Pod")?.replace("pod/", "pods/"))
}

/// Returns the number of rows, retrying until the application responds.
pub(crate) fn count_rows(kubectl: &Kubectl) -> Result<u64> {
    let mut rows = Ok(0);
    let wait_result = until("a response of the application", 2 * WAIT_TIMEOUT, || {
        kubectl.run(&["wait", "pod/db-0", "--for=condition=Ready", "--timeout=10s"])?;
        rows = send_request(kubectl, "GET");
        Ok(rows.is_ok())
    });
    if let Err(error) = wait_result {
        let (events, log) = (kubectl.output(&["events"])?, kubectl.run(&["logs", "db-0"])?.output);
        return Err(error.context(format!("{rows:?}\n{events}\n{log}")));
    }
    rows
}

/// Commits rows continuously and calls `crash` after 50 of them. Returns the last row count that the client saw.
fn crash_during_commits(kubectl: &Kubectl, crash: impl FnOnce() -> Result<()>) -> Result<u64> {
    let rows_before_crash = count_rows(kubectl)? + 50;
    let script = "yes 'insert into visits default values; select count(*) from visits;' | psql -qAt";
    let client = kubectl.stream(&["exec", "deployment/web", "--", "sh", "-c", script])?;
    client.wait_for_output(&format!("\n{rows_before_crash}\n"), WAIT_TIMEOUT)?;
    crash()?;
    let (_, output) = client.wait(WAIT_TIMEOUT)?;
    output.lines().filter_map(|line| line.parse().ok()).max().context(output)
}

mod long {
    use super::*;

    #[test]
    fn postgresql_keeps_its_rows_across_zero_nodes_and_crashes() -> Result<()> {
        let registry = Registry::start()?;
        for image in [DebianImage::POSTGRES, DebianImage::WEB] {
            image.trimmed().push(&registry, &DebianImage::cache_dir()?)?;
        }
        // `--hold=3` releases an idle node after three seconds, so that the cluster soon reaches zero nodes.
        let env = TestEnv::installed(Artifacts::from_environment()?, &[&registry.serve_flag(), "--hold=3"])?;
        let kubectl = env.cluster("guestbook", &[])?;
        registry.create_secret(&kubectl, "registry")?;
        kubectl.apply(&GUESTBOOK_MANIFEST.replace("REGISTRY", registry.address()))?;
        kubectl.run_ok(&["rollout", "status", "deployment/web"])?;
        ensure!(count_rows(&kubectl)? == 0, "the new database is not empty");
        ensure!(send_request(&kubectl, "POST")? == 1000, "the POST request did not insert 1000 rows");
        let downloads = registry.blob_downloads()?;
        ensure!(downloads == 4, "expected one layer and one configuration per image, got {downloads} blobs");

        scale(&kubectl, 0)?;
        env.wait_for_no_machines()?;
        scale(&kubectl, 1)?;
        ensure!(count_rows(&kubectl)? == 1000, "rows were lost at zero nodes");

        let committed_rows = crash_during_commits(&kubectl, || env.wait_for_machine()?.kill())?;
        let rows = count_rows(&kubectl)?;
        ensure!(
            rows >= committed_rows && committed_rows > 1000,
            "only {rows} of {committed_rows} committed rows survived the VM crash"
        );

        let machine_id = env.wait_for_machine()?.id();
        let committed_rows = crash_during_commits(&kubectl, || {
            env.crash();
            env.start()
        })?;
        ensure!(count_rows(&kubectl)? >= committed_rows && committed_rows > rows, "rows were lost in the server crash");
        ensure!(env.wait_for_machine()?.id() == machine_id, "the VM was replaced after the server crash");

        scale(&kubectl, 0)?;
        env.wait_for_no_machines()?;
        env.crash();
        env.start()?;
        scale(&kubectl, 1)?;
        ensure!(count_rows(&kubectl)? >= committed_rows, "rows were lost in the server crash at zero nodes");
        ensure!(registry.blob_downloads()? == downloads, "a layer was downloaded again");

        env.run(&["cluster", "delete", "guestbook"])?;
        env.teardown()
    }
}
