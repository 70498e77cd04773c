//! Replays the recorded client sessions in `examples/clients`, one per test.

use crate::FAST_SCALE_DOWN;
use anyhow::Result;
use e2e::{Session, Shell, TestEnv, Tools};
use std::path::Path;

/// Replays a session in a new cluster.
fn replay_session(env: &TestEnv, session: &str) -> Result<()> {
    let examples = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../../examples/clients").canonicalize()?;
    let cluster = session.replace('/', "-");
    let kubectl = env.cluster(&cluster, FAST_SCALE_DOWN)?;
    let home = env.directory().join(&cluster);
    let shell = Shell::new(&Tools::from_environment()?, &home, kubectl.kubeconfig(), &examples)?;
    Session::play(&examples.join(session).with_extension("session"), &shell)?;
    env.wait_for_no_machines()?;
    env.run(&["cluster", "delete", &cluster]).map(drop)
}

/// Defines one test for each `test_name: "session path"` pair.
macro_rules! session_tests {
    ($($name:ident: $session:literal,)*) => {
        $(#[test]
        fn $name() -> Result<()> {
            let env = TestEnv::simulated(&[])?;
            replay_session(&env, $session)?;
            env.teardown()
        })*
    };
}

session_tests! {
    helm: "helm/shop",
    javascript: "javascript/shop",
    kubectl_changing: "kubectl/changing",
    kubectl_configuring: "kubectl/configuring",
    kubectl_customizing: "kubectl/customizing",
    rust: "rust/shop",
}

mod long {
    use super::*;

    session_tests! {
        kubectl_access: "kubectl/access",
        kubectl_applying: "kubectl/applying",
        kubectl_creating: "kubectl/creating",
        kubectl_deleting: "kubectl/deleting",
        kubectl_discovering: "kubectl/discovering",
        kubectl_kinds: "kubectl/kinds",
        kubectl_nodes: "kubectl/nodes",
        kubectl_projects: "kubectl/projects",
        kubectl_reading: "kubectl/reading",
        kubectl_rollouts: "kubectl/rollouts",
        kubectl_waiting: "kubectl/waiting",
        python: "python/shop",
    }

    #[test]
    fn kubectl_with_a_running_pod() -> Result<()> {
        let env = crate::test_env()?;
        replay_session(&env, "running")?;
        env.teardown()
    }
}
