//! Guest tools, and the services that a VM starts on its owner's event.
//!
//! A start is stored with the rental, and a task sends the event when the VM is ready. A crash can repeat the event, so
//! the units remain active after their program has succeeded.

use crate::service::has_ended;
use crate::stored::StoredRental;
use crate::{GuestService, Phase, Rental, Rentals, Request, Result, ServiceState, ServiceStatus, invalid};
use market_protocol::bidder::guest::CONFIG_DIRECTORY;
use market_protocol::cloud_config::CloudConfig;
use market_protocol::guest_events::Topic;
use market_protocol::guest_services::{AGENT_FILE_NAME, AgentConfig};
use market_protocol::guest_tools::REQUEST_DIRECTORY;
use market_protocol::records::guest::{AgentStart, R2Start, RequesterDid};
use runtime::{Backoff, BackoffOptions};
use serde_json::json;
use std::collections::BTreeMap;
use std::time::Duration;

const AGENT_UNIT: &str = "socialweb-agent.service";
const AGENT_SCRIPT_PATH: &str = "/usr/local/lib/socialweb-agent.sh";
/// The nested requester's name for the VM that it rents.
const NESTED_VM_NAME: &str = "nested";
/// Each attempt can write records in the owner's repository.
const RETRY: BackoffOptions =
    BackoffOptions { initial: Duration::from_secs(2), max: Duration::from_secs(300), factor: 2.0, jitter: 0.2 };

const AGENT_ANNOTATION: &str = "rental.socialweb.computer/agent-service";
const REQUESTER_ANNOTATION: &str = "rental.socialweb.computer/requester-service";
/// Each service, and the annotation with its [`ServiceStatus`]. The annotation is absent if the VM lacks the service.
const SERVICES: [(GuestService, &str); 2] =
    [(GuestService::Agent, AGENT_ANNOTATION), (GuestService::NestedRequester, REQUESTER_ANNOTATION)];

fn encode(state: ServiceState, error: Option<String>) -> String {
    json!(ServiceStatus::new(state, error)).to_string()
}

/// Adds the requests for guest tools, and the agent's unit.
pub(crate) fn configure(request: &Request, config: &mut CloudConfig) {
    for name in &request.guest_tools {
        config.add_file(&format!("{REQUEST_DIRECTORY}{name}"), 0o644, "");
    }
    let Some(agent) = &request.agent else { return };
    let environment = agent.env_file.as_ref().map(|path| format!("EnvironmentFile={path}\n")).unwrap_or_default();
    let unit = format!(
        "[Unit]\nDescription=Agent of this VM's owner\nAfter=setup-guest-binaries.service\nStartLimitIntervalSec=0\n\n\
         [Service]\nUser=root\nWorkingDirectory=/root\n{environment}ExecStart=/bin/sh {AGENT_SCRIPT_PATH}\n\
         RemainAfterExit=yes\nRestart=on-failure\nRestartSec=5\n"
    );
    config.add_file(&format!("/etc/systemd/system/{AGENT_UNIT}"), 0o644, unit);
    config.add_file(AGENT_SCRIPT_PATH, 0o644, format!("{}\n", agent.command));
    let settings = AgentConfig { unit: AGENT_UNIT.into() };
    config.add_file(&format!("{CONFIG_DIRECTORY}/{AGENT_FILE_NAME}"), 0o644, json!(settings).to_string());
}

/// Returns the annotations of a new rental's services.
pub(crate) fn annotations(request: &Request) -> impl Iterator<Item = (&'static str, String)> {
    let services = [(AGENT_ANNOTATION, request.agent.is_some()), (REQUESTER_ANNOTATION, request.nested_requester)];
    let installed = services.into_iter().filter(|(_, is_requested)| *is_requested);
    installed.map(|(annotation, _)| (annotation, encode(ServiceState::Installed, None)))
}

impl StoredRental {
    pub(crate) fn services(&self) -> BTreeMap<GuestService, ServiceStatus> {
        let read = |(service, annotation)| {
            let status = serde_json::from_str(self.annotation(annotation)?).ok()?;
            Some((service, status))
        };
        SERVICES.into_iter().filter_map(read).collect()
    }

    /// Returns whether [`supervise`] has work to do, now or later.
    pub(crate) fn needs_service_task(&self) -> bool {
        self.is_active() && self.services().values().any(|status| status.state != ServiceState::StartSent)
    }
}

impl Rentals {
    /// Stores the start of a service, which is sent when the VM is ready. A further call has no effect.
    ///
    /// Fails if the rental has ended or was requested without the service.
    pub async fn start_service(&self, id: &str, service: GuestService) -> Result<()> {
        let stored = self.stored(id).filter(StoredRental::is_active).ok_or_else(|| has_ended(id))?;
        let Some(status) = stored.services().remove(&service) else {
            return Err(invalid(format!("the VM {} has no {service}; request a new VM with one", stored.name())));
        };
        if status.state != ServiceState::Installed {
            return Ok(());
        }
        let (_, annotation) = SERVICES.into_iter().find(|(known, _)| *known == service).expect("it has a status");
        self.contracts().annotate(id, annotation, encode(ServiceState::StartRequested, None)).await
    }
}

/// Sends the requested starts of one rental. Returns when all services are started or the rental ends.
pub(crate) async fn supervise(rentals: Rentals, id: String) {
    let [agent, requester] =
        SERVICES.map(|(service, annotation)| send_when_requested(&rentals, &id, service, annotation));
    tokio::join!(agent, requester);
}

async fn send_when_requested(rentals: &Rentals, id: &str, service: GuestService, annotation: &str) {
    let state = |rental: &Rental| rental.services.get(&service).map(|status| status.state);
    let is_over =
        |rental: &Rental| !rental.is_active() || matches!(state(rental), None | Some(ServiceState::StartSent));
    let is_due = |rental: &Rental| rental.phase == Phase::Ready && state(rental) == Some(ServiceState::StartRequested);
    let mut backoff = Backoff::new(RETRY);
    loop {
        let rental = rentals.wait_for(id, |rental| is_over(rental) || is_due(rental)).await;
        if rental.as_ref().is_none_or(is_over) {
            return;
        }
        // A command that takes over a rental must wait for this attempt, and not report the error of an earlier one.
        if backoff.attempts() == 0 {
            let _ = rentals.contracts().annotate(id, annotation, encode(ServiceState::StartRequested, None)).await;
        }
        let status = match send(rentals, id, service).await {
            Ok(()) => encode(ServiceState::StartSent, None),
            Err(error) => encode(ServiceState::StartRequested, Some(format!("{:.256}", error.message))),
        };
        if let Err(error) = rentals.contracts().annotate(id, annotation, status).await {
            tracing::warn!(rental = id, %service, %error, "cannot store the start of a service");
        }
        let _ = tokio::time::timeout(backoff.next_delay(), rentals.wait_for(id, is_over)).await;
    }
}

async fn send(rentals: &Rentals, id: &str, service: GuestService) -> Result<()> {
    let contracts = rentals.contracts();
    match service {
        GuestService::Agent => contracts.send_guest_event(id, &AgentStart {}).await,
        GuestService::NestedRequester => {
            // Another implementation's requester creates its account only when it starts.
            if rentals.stored(id).is_some_and(|stored| stored.agent().is_none()) {
                contracts.expect_guest_event(id, &Topic::of::<RequesterDid>()).await?;
            }
            let order = R2Start { name: NESTED_VM_NAME.into(), agent: Some(false), hold: Some(true) };
            contracts.send_guest_event(id, &order).await
        }
    }
}
