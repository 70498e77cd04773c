//! `vm start-agent` and `vm start-requester`.

use super::backend::{Backend, refused};
use crate::output::Format;
use anyhow::{Result, anyhow, bail, ensure};
use rental_client::{GuestService, ServiceState};
use std::time::Duration;

const POLL_INTERVAL: Duration = Duration::from_millis(500);

/// Requests the start, and waits until the event is sent. The rental's own timeouts limit the wait.
pub(super) async fn start(backend: &dyn Backend, name: &str, service: GuestService, output: Format) -> Result<()> {
    let mut rental = backend.get(name).await?;
    let mut has_requested = false;
    loop {
        ensure!(rental.is_active(), "VM {name} has ended");
        let Some(status) = rental.services.get(&service) else {
            let flag = if service == GuestService::Agent { "--agent" } else { "--nested-requester" };
            return Err(refused(anyhow!("VM {name} has no {service}; rent one with `vm run {flag}`")));
        };
        if status.state == ServiceState::StartSent {
            return output.print(&rental, || format!("Told VM {name} to start its {service}\n"));
        }
        if has_requested && let Some(error) = &status.error {
            bail!("the start of the {service} is stored, but not sent yet: {error}");
        }
        if has_requested {
            tokio::time::sleep(POLL_INTERVAL).await;
        }
        rental = backend.start_service(&rental, service).await?;
        has_requested = true;
    }
}
