//! Starts systemd units on the requester's events.
//!
//! The bidder replays its events after a restart of the guest agent. Each event therefore leaves a marker, so that a
//! unit that has finished or was stopped does not run again. A reboot clears the markers, and the units start again.

use crate::{Agent, files};
use data_encoding::HEXLOWER;
use market_protocol::guest_events::GuestEvent;
use market_protocol::guest_services::AgentConfig;
use market_protocol::records::guest::AgentStart;
use runtime::BoxError;
use tokio::process::Command;

const MARKER_DIRECTORY: &str = "/run/socialweb-guest-agent/handled";

/// Starts the requester's agent on each new `agentStart`.
pub(crate) async fn run_agent(agent: Agent, config: AgentConfig) -> Result<(), BoxError> {
    config.validate()?;
    let mut events = agent.events();
    loop {
        let event = events.next().await;
        if event.parse::<AgentStart>().is_some() {
            once(&agent, &config.unit, &event, start(&config.unit)).await?;
        }
    }
}

/// Runs `action`, unless it has succeeded for this unit and event since the boot.
pub(crate) async fn once(
    agent: &Agent,
    unit: &str,
    event: &GuestEvent,
    action: impl Future<Output = Result<(), BoxError>>,
) -> Result<(), BoxError> {
    let hash = atproto::sha256(format!("{unit} {} {}", event.uri, event.cid));
    let marker = agent.path(MARKER_DIRECTORY).join(HEXLOWER.encode(&hash));
    if marker.try_exists()? {
        tracing::info!(unit, "skipping a replayed event");
        return Ok(());
    }
    action.await?;
    files::write_with_parents(&marker, b"")?;
    tracing::info!(unit, event = %event.uri.collection, "handled an event");
    Ok(())
}

/// Queues the start of a unit, which has no effect while it is active.
pub(crate) async fn start(unit: &str) -> Result<(), BoxError> {
    execute("systemctl", &["start", "--no-block", unit]).await
}

/// Runs a program. The error has its standard error.
pub(crate) async fn execute(program: &str, arguments: &[&str]) -> Result<(), BoxError> {
    let output = Command::new(program).args(arguments).kill_on_drop(true).output().await;
    let output = output.map_err(|error| format!("cannot run {program}: {error}"))?;
    if output.status.success() {
        return Ok(());
    }
    let cause = String::from_utf8_lossy(&output.stderr);
    Err(format!("`{program} {}` failed ({}): {:.256}", arguments.join(" "), output.status, cause.trim()).into())
}
