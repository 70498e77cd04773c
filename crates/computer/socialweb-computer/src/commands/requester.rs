//! The `requester` commands, which run and manage the server that keeps one account's rentals.

use super::answers::Answers;
use super::cluster::workspace::write_kubeconfig;
use super::sign_in::link;
use crate::arguments::requester::RequesterCommand;
use crate::output::Format;
use crate::paths::Paths;
use crate::remote::printable;
use crate::{kubeconfig, serve};
use anyhow::{Context, Result, ensure};
use host::{ServerKind, ServiceLayout};
use rental::{Phase, Rental};
use requester_server::{Call, Connection, NotRunning, Status, is_state_dir};
use serde_json::json;
use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::time::{Duration, Instant};

/// Exit code for a stopped requester. It matches `systemctl status`.
const EXIT_NOT_RUNNING: u8 = 3;
const POLL_INTERVAL: Duration = Duration::from_millis(250);
const RELEASE_TIMEOUT: Duration = Duration::from_secs(180);

pub(crate) async fn run(paths: &Paths, output: Format, command: RequesterCommand) -> Result<ExitCode> {
    match command {
        RequesterCommand::Run(flags) => {
            serve::requester::run(serve::requester::config(serve::requester::state_dir(paths)?, *flags)?).await
        }
        RequesterCommand::Status => status(&locate(paths)?, output).await,
        RequesterCommand::SignIn => {
            let state_dir = locate(paths)?;
            sign_in(&Connection::open(&state_dir)?).await?;
            status(&state_dir, output).await
        }
        RequesterCommand::Kubeconfig { file, lifetime } => {
            let call = Call::Kubeconfig { lifetime_seconds: lifetime };
            let text: String = Connection::open(&locate(paths)?)?.call(call).await?;
            // A kubeconfig can make kubectl run commands, and the requester may run as another user.
            let access = kubeconfig::Access::parse(&text).context("the response contains no valid kubeconfig")?;
            let text = kubeconfig::render("requester", &access.url, &access.ca_pem, "owner", &access.credential);
            write_kubeconfig(output, &text, file, lifetime)
        }
    }
}

/// Returns the state directory of the user's own requester, or else of the installed one.
pub(super) fn locate(paths: &Paths) -> Result<PathBuf> {
    let own = serve::requester::state_dir(paths)?;
    if paths.explicit_state().is_some() || is_state_dir(&own) {
        return Ok(own);
    }
    let installation = ServiceLayout::new("/", ServerKind::Requester).open()?;
    Ok(installation.map_or(own, |installation| installation.state_dir().to_owned()))
}

async fn status(state_dir: &Path, output: Format) -> Result<ExitCode> {
    let result = async { Connection::open(state_dir)?.call::<Status>(Call::Status).await }.await;
    let status = match result {
        Err(error) if error.is::<NotRunning>() => {
            output.print(&json!({"running": false}), || error.to_string())?;
            return Ok(EXIT_NOT_RUNNING.into());
        }
        result => result?,
    };
    let Status { did, problem, sign_in_expires_at, vms, .. } = status;
    let report =
        json!({"running": true, "did": did, "problem": problem, "signInExpiresAt": sign_in_expires_at, "vms": vms});
    output.print(&report, || {
        let sign_in = match (&problem, sign_in_expires_at) {
            (Some(problem), _) => printable(problem),
            (None, Some(end)) => format!("until {end}"),
            (None, None) => "valid".to_owned(),
        };
        format!("account:  {did}\nsign-in:  {sign_in}\nVMs:      {vms}")
    })?;
    Ok(ExitCode::SUCCESS)
}

async fn sign_in(connection: &Connection) -> Result<()> {
    let before: Status = connection.call(Call::Status).await?;
    let page = before.sign_in_url.context("this requester uses a password, and needs no sign-in")?;
    let signed_in = async {
        while connection.call::<Status>(Call::Status).await?.sign_ins <= before.sign_ins {
            tokio::time::sleep(POLL_INTERVAL).await;
        }
        Ok(())
    };
    link::sign_in(&page, &mut Answers::default(), signed_in).await
}

/// Keeps `service uninstall` from abandoning rented VMs, which nothing else can release.
pub(super) async fn prepare_uninstall(state_dir: &Path, options: host::uninstall::Options) -> Result<()> {
    let deadline = Instant::now() + RELEASE_TIMEOUT;
    let first_list = async {
        let connection = Connection::open(state_dir)?;
        anyhow::Ok((list_unended(&connection).await?, connection))
    };
    let (mut rentals, connection) = match first_list.await {
        Ok(listed) => listed,
        Err(error) => {
            ensure!(
                !options.purge || options.kill_vms,
                "cannot check for rented VMs: {error}\nWith --kill-vms, any VMs run until their contracts end"
            );
            eprintln!("warning: no rented VM is released: {error}");
            return Ok(());
        }
    };
    ensure!(
        rentals.is_empty() || options.kill_vms,
        "the requester has rented VMs ({}). Delete their objects or run `vm release --requester`, or pass --kill-vms, \
         which releases them",
        rentals.len()
    );
    while !rentals.is_empty() {
        ensure!(
            Instant::now() < deadline,
            "some VMs have not been released; see `vm list --requester`. To abandon them, run `service stop requester` first"
        );
        for rental in rentals {
            connection.call::<()>(Call::Release { id: rental.id }).await?;
        }
        tokio::time::sleep(POLL_INTERVAL).await;
        rentals = list_unended(&connection).await?;
    }
    Ok(())
}

async fn list_unended(connection: &Connection) -> Result<Vec<Rental>> {
    let mut rentals: Vec<Rental> = connection.call(Call::List).await?;
    rentals.retain(|rental| rental.phase != Phase::Ended);
    Ok(rentals)
}
