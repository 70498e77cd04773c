//! Kills the server at each step of a cloud node's life.

use crate::cloud_nodes::{ON_CLOUD, Services, as_strs, wait_for_vm_count};
use crate::renting::create_pod;
use anyhow::{Result, ensure};
use e2e::cloud::TestCloud;
use e2e::{Kubectl, Mode, TestEnv, WAIT_TIMEOUT, until};
use simulated_cloud::{Fault, Operation};

/// The moment at which the server is killed.
#[derive(Clone, Copy, Debug)]
enum Step {
    /// A call has reached the cloud, which does not respond.
    Call(Operation, Fault),
    Booting,
    Joined,
}

const STEPS: [Step; 6] = [
    Step::Call(Operation::Create, Fault::HangBefore),
    Step::Call(Operation::Create, Fault::HangAfter),
    Step::Booting,
    Step::Joined,
    Step::Call(Operation::Delete, Fault::HangBefore),
    Step::Call(Operation::Delete, Fault::HangAfter),
];

/// Runs a Pod and scales to zero once for each step. `kill` returns when a server runs the cluster again. The cap must
/// be one node.
pub(crate) fn kill_at_each_step(cloud: &TestCloud, kubectl: &Kubectl, kill: impl Fn() -> Result<()>) -> Result<()> {
    let kill_during = |operation, fault, start: &dyn Fn() -> Result<()>| {
        cloud.api.inject(operation, fault);
        start()?;
        until("the call", WAIT_TIMEOUT, || Ok(!cloud.api.has_pending_faults()))?;
        kill()
    };
    let delete_pod = || kubectl.run_ok(&["delete", "pod/sleeper"]);
    for (index, step) in STEPS.into_iter().enumerate() {
        println!("killing the server at {step:?}");
        match step {
            Step::Call(Operation::Create, fault) => kill_during(Operation::Create, fault, &|| create_pod(kubectl))?,
            _ => create_pod(kubectl)?,
        }
        if let Step::Booting = step {
            wait_for_vm_count(cloud, 1)?;
            kill()?;
        }
        kubectl.wait(&["pod/sleeper"], "--for=condition=Ready")?;
        if let Step::Joined = step {
            kill()?;
        }
        match step {
            Step::Call(Operation::Delete, fault) => kill_during(Operation::Delete, fault, &delete_pod)?,
            _ => delete_pod()?,
        }
        wait_for_vm_count(cloud, 0)?;
        until("the removal of the Node", WAIT_TIMEOUT, || Ok(kubectl.names(&["nodes"])?.is_empty()))?;
        let created = cloud.api.history().len();
        ensure!(created == index + 1, "after {step:?}, {} Pods have had {created} VMs", index + 1);
    }
    ensure!(cloud.api.peak_count() == 1, "the cap was exceeded");
    cloud.check_no_duplicates()
}

#[test]
fn a_killed_server_leaks_no_vm_and_creates_none_twice() -> Result<()> {
    let services = Services::start()?;
    let cloud = TestCloud::simulated()?;
    let env = TestEnv::with_mode(Mode::ChildProcess, &as_strs(&services.flags(&cloud.serve_flags("command", 1), &[])))?;
    let kubectl = env.cluster("shop", &[ON_CLOUD])?;
    kill_at_each_step(&cloud, &kubectl, || {
        env.crash();
        env.start()
    })?;
    env.teardown()?;
    services.relay.teardown()
}
