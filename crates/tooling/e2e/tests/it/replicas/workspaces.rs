//! Nested workspaces with several replicas.

use super::features::start_pair;
use anyhow::{Result, ensure};
use e2e::stores::Etcd;
use e2e::{Mode, WAIT_TIMEOUT, until};
use serde_json::json;

mod long {
    use super::*;

    #[test]
    fn both_replicas_serve_a_nested_workspace_and_share_its_accounts_limit() -> Result<()> {
        let etcd = Etcd::start(1)?;
        let fleet = start_pair(Mode::InProcess, &etcd, &[])?;
        fleet.wait_until_balanced()?;
        let root = fleet.replicas[0].env.root_kubectl();
        let run = |replica: usize, arguments: &[&str], input: String| {
            let server = format!("--server=https://{}", fleet.replicas[replica].address);
            root.run_with(&[&[server.as_str()], arguments].concat(), input)
        };
        let create = |replica: usize, parent: &str, metadata| {
            let url = format!("/clusters/{parent}/apis/tenancy.kcp.io/v1alpha1/workspaces");
            run(replica, &["create", "--raw", &url, "-f-"], json!({"metadata": metadata}).to_string())
        };
        let wait_for = |replica: usize, path: &str| {
            let url = format!("/clusters/{path}/api/v1/namespaces");
            until(path, WAIT_TIMEOUT, || Ok(run(replica, &["get", "--raw", &url], String::new())?.ok().is_ok()))
        };
        create(0, "root", json!({"name": "org", "annotations": {"socialweb.computer/max-workspaces": "2"}}))?.ok()?;
        for (replica, parent, name) in [(1, "root:org", "a"), (0, "root:org:a", "b")] {
            wait_for(replica, parent)?;
            let created = create(replica, parent, json!({"name": name}))?.ok()?;
            ensure!(created.contains(r#""phase":"Ready""#), "{created}");
        }
        for replica in 0..2 {
            wait_for(replica, "root:org:a:b")?;
            create(replica, "root:org:a:b", json!({"name": "c"}))?.expect_error("maximum of 2 workspace")?;
        }
        root.run_ok(&["delete", "workspace/org"])?;
        fleet.teardown()
    }
}
