//! Delays the status of a Component until every replica has applied its entry in `spec.components`.
//!
//! Each replica follows the roots through its own watch, and only the leader writes the status.

use applications::{ComponentHandle, ComponentSpec, Runtime};
use runtime::{BoxError, TaskSet, error_chain};
use server_base::peers::Peers;
use std::time::Duration;
use tokio::time::{sleep, timeout};

const SERVICE: &str = "applied components";
const POLL_INTERVAL: Duration = Duration::from_millis(100);
/// After this time, the Component is degraded until a retry succeeds.
const CONFIRMATION_TIMEOUT: Duration = Duration::from_secs(5);

/// Responds to the name of a Component with the spec that this replica has applied, or with null.
pub(crate) fn serve(application: &Runtime, peers: &Peers, tasks: &TaskSet) {
    let application = application.clone();
    peers.serve_calls(SERVICE, tasks, move |name| {
        let component = application.component(&String::from_utf8_lossy(&name));
        let response = component.map(|component| component.applied_spec()).ok_or("no such Component");
        async move { Ok(serde_json::to_vec(&response?)?) }
    });
}

/// Makes the leader wait for the other replicas after each change, until `tasks` shuts down.
pub(crate) fn await_confirmations(application: &Runtime, peers: &Peers, tasks: &mut TaskSet) {
    if peers.ownership.replica().is_none() {
        return;
    }
    for component in application.components() {
        let peers = peers.clone();
        component.clone().follow(tasks, move |spec| confirm(component.clone(), spec, peers.clone()));
    }
}

async fn confirm(component: ComponentHandle, spec: ComponentSpec, peers: Peers) -> Result<(), BoxError> {
    // An unreachable replica must not degrade the Components that have no entry.
    if !component.is_overridden() {
        return Ok(());
    }
    for address in peers.ownership.others() {
        let confirmation = async {
            // A newer spec gets its own confirmation.
            while component.spec() == spec {
                let response = peers.call(&address, SERVICE, component.name().as_bytes()).await?;
                let applied: Option<ComponentSpec> = serde_json::from_slice(&response)?;
                if applied.as_ref() == Some(&spec) {
                    break;
                }
                sleep(POLL_INTERVAL).await;
            }
            Ok::<_, BoxError>(())
        };
        let result = timeout(CONFIRMATION_TIMEOUT, confirmation).await.map_err(BoxError::from).flatten();
        result.map_err(|error| {
            let cause = error_chain(&*error);
            format!("the replica at {address} has not confirmed them; check that it runs this release: {cause}")
        })?;
    }
    Ok(())
}
