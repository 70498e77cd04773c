//! Stock clients as their users use them, a session each (`examples/clients`).

use anyhow::Result;
use e2e::{Artifacts, Session, Shell, Stage, Tools};
use std::path::Path;

/// Plays the session of this name under `examples/clients` in a new cluster of a stage.
fn play(stage: &Stage, session: &str) -> Result<()> {
    let examples = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../../examples/clients").canonicalize()?;
    let cluster = session.replace('/', "-");
    let kubectl = stage.cluster(&cluster, &["--hold", "3"])?;
    let home = stage.directory().join(&cluster);
    let shell = Shell::new(&Tools::from_environment()?, &home, kubectl.kubeconfig(), &examples)?;
    Session::play(&examples.join(session).with_extension("session"), &shell)?;
    stage.no_machine()?;
    stage.run(&["cluster", "delete", &cluster]).map(drop)
}

macro_rules! sessions {
    ($($name:ident: $session:literal,)*) => {
        $(#[test]
        fn $name() -> Result<()> {
            // No node comes for them, so none is prepared.
            let stage = Stage::set(Artifacts::from_environment()?, &["--no-prepare"])?;
            play(&stage, $session)?;
            stage.strike()
        })*
    };
}

sessions! {
    helm: "helm/shop",
    javascript: "javascript/shop",
    kubectl_access: "kubectl/access",
    kubectl_applying: "kubectl/applying",
    kubectl_changing: "kubectl/changing",
    kubectl_configuring: "kubectl/configuring",
    kubectl_creating: "kubectl/creating",
    kubectl_customizing: "kubectl/customizing",
    kubectl_deleting: "kubectl/deleting",
    kubectl_discovering: "kubectl/discovering",
    kubectl_kinds: "kubectl/kinds",
    kubectl_nodes: "kubectl/nodes",
    kubectl_projects: "kubectl/projects",
    kubectl_reading: "kubectl/reading",
    kubectl_rollouts: "kubectl/rollouts",
    kubectl_waiting: "kubectl/waiting",
    python: "python/shop",
    rust: "rust/shop",
}

#[test]
fn what_needs_a_node() -> Result<()> {
    let stage = crate::stage()?;
    play(&stage, "running")?;
    stage.strike()
}
