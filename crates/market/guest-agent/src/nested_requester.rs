//! Connects a requester that runs in this VM to the VM's owner.
//!
//! That requester may be an unprivileged program of another implementation, so the guest agent exchanges files with it
//! in a directory of their common group.

use crate::files::{self, FileWatch};
use crate::{Agent, units};
use durable_files::{AtomicFile, Durability};
use futures_util::future::try_join_all;
use market_protocol::RecordType;
use market_protocol::guest_services::{AssociationConfig, OWNER_DIRECTORY, RELEASE_UNIT, REQUESTER_UNIT};
use market_protocol::records::guest::{AgentStart, R2Release, R2Released, R2Start, RequesterDid};
use runtime::BoxError;
use std::fs::{self, Permissions};
use std::io;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};

const GROUP: &str = "socialweb-r2";
const SHARED_DIRECTORY: &str = "/run/socialweb-r2";
/// The shell variables that the requester's unit reads.
const START_FILE_NAME: &str = "r2-start.env";
/// Further variables from the owner, with which the requester also hosts an account for the VM's agent.
const AGENT_VARIABLES_FILE_NAME: &str = "r2-agent.env";
const DID_FILE_NAME: &str = "requester-did";
const DID_REPORTED_PATH: &str = "/run/socialweb-guest-agent/requester-did-reported";

pub(crate) async fn run(agent: Agent, config: AssociationConfig) -> Result<(), BoxError> {
    config.validate()?;
    create_shared_directory(&agent.path(SHARED_DIRECTORY)).await?;
    let from_owner = |name: &'static str| (agent.path(OWNER_DIRECTORY).join(name), name);
    // The requester proceeds when it sees the last file.
    let copies = [
        from_owner("association-request.json"),
        from_owner("r2-atirc.env"),
        (agent.path(&config.ref_file), "association-ref"),
    ];
    share_all(&agent, &copies)?;
    let sharing = try_join_all(copies.iter().map(|(source, _)| share_on_change(&agent, source, &copies)));
    tokio::try_join!(sharing, report_did(&agent), handle_events(&agent))?;
    Ok(())
}

async fn create_shared_directory(path: &Path) -> io::Result<()> {
    fs::create_dir_all(path)?;
    let set_group = async {
        units::execute("groupadd", &["-f", GROUP]).await?;
        units::execute("chgrp", &[GROUP, &path.to_string_lossy()]).await
    };
    if let Err(error) = set_group.await {
        tracing::warn!(%error, "only root can run the nested requester");
    }
    // New files inherit the group.
    fs::set_permissions(path, Permissions::from_mode(0o2770))
}

async fn share_on_change(agent: &Agent, source: &Path, copies: &[(PathBuf, &str)]) -> Result<(), BoxError> {
    files::create_parents(source)?;
    let mut watch = FileWatch::new(source.into())?;
    loop {
        watch.next().await?;
        share_all(agent, copies)?;
    }
}

/// Copies the owner's files, which only root can read.
fn share_all(agent: &Agent, copies: &[(PathBuf, &str)]) -> io::Result<()> {
    for (source, name) in copies {
        if let Some(content) = read_unless_empty(source)? {
            share(agent, name, &content)?;
        }
    }
    Ok(())
}

fn share(agent: &Agent, name: &str, content: &str) -> io::Result<()> {
    AtomicFile::new(agent.path(SHARED_DIRECTORY).join(name)).mode(0o640).durability(Durability::None).write(content)
}

/// An owner may deliver an empty file before it knows the content.
fn read_unless_empty(path: &Path) -> io::Result<Option<String>> {
    match fs::read_to_string(path) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
        Ok(content) if content.is_empty() => Ok(None),
        result => result.map(Some),
    }
}

/// Publishes the first valid DID that the requester writes.
async fn report_did(agent: &Agent) -> Result<(), BoxError> {
    let mut watch = FileWatch::new(agent.path(SHARED_DIRECTORY).join(DID_FILE_NAME))?;
    while !agent.path(DID_REPORTED_PATH).try_exists()? {
        let did = String::from_utf8_lossy(watch.next().await?).trim().parse();
        let Some(report) = did.ok().map(|did| RequesterDid { did }).filter(|report| report.validate().is_ok()) else {
            tracing::warn!("{SHARED_DIRECTORY}/{DID_FILE_NAME} must hold a did:plc");
            continue;
        };
        match agent.control_plane().publish(&report).await {
            Ok(()) => files::write_with_parents(&agent.path(DID_REPORTED_PATH), b"")?,
            Err(error) => tracing::warn!(%error, "cannot report the nested requester's DID"),
        }
    }
    Ok(())
}

async fn handle_events(agent: &Agent) -> Result<(), BoxError> {
    let mut events = agent.events();
    loop {
        let event = events.next().await;
        let order = event.parse::<R2Start>();
        if order.is_some() || event.parse::<AgentStart>().is_some() {
            let attempt = async {
                // Retrying a failed start would block the release.
                if let Err(error) = start(agent, order).await {
                    tracing::error!(%error, "cannot start the nested requester");
                }
                Ok(())
            };
            units::once(agent, REQUESTER_UNIT, &event, attempt).await?;
        } else if event.parse::<R2Release>().is_some() {
            units::once(agent, RELEASE_UNIT, &event, release(agent)).await?;
        }
    }
}

/// Starts the requester. Without an order, it starts only if the VM's agent needs an account, and rents nothing.
async fn start(agent: &Agent, order: Option<R2Start>) -> Result<(), BoxError> {
    let agent_variables = read_unless_empty(&agent.path(OWNER_DIRECTORY).join(AGENT_VARIABLES_FILE_NAME))?;
    let has_started = agent.path(SHARED_DIRECTORY).join(START_FILE_NAME).try_exists()?;
    let digit = |flag: Option<bool>| u8::from(flag == Some(true));
    let mut variables = match order {
        // The name is a DNS label, so it needs no quoting.
        Some(order) => {
            format!("R2_NAME={}\nR2_AGENT={}\nR2_HOLD={}\n", order.name, digit(order.agent), digit(order.hold))
        }
        None if agent_variables.is_some() && !has_started => "R2_NAME=r2\nR2_IDENTITY=1\n".to_owned(),
        None => return Ok(()),
    };
    variables.extend(agent_variables);
    share(agent, START_FILE_NAME, &variables)?;
    units::start(REQUESTER_UNIT).await
}

/// Stops the requester, releases its VMs, and reports the result.
async fn release(agent: &Agent) -> Result<(), BoxError> {
    if let Err(error) = units::execute("systemctl", &["stop", REQUESTER_UNIT]).await {
        tracing::warn!(%error, "cannot stop the nested requester");
    }
    let message = units::execute("systemctl", &["start", RELEASE_UNIT]).await.err().map(|error| error.to_string());
    Ok(agent.control_plane().publish(&R2Released { ok: message.is_none(), message }).await?)
}
