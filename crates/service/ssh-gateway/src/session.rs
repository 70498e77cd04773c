//! Runs one shell, command or file transfer: obtains a VM, shows its progress, relays the streams, and releases or keeps the VM.

use crate::environment::{Environment, Settings};
use crate::lease::Lease;
use crate::login::Identity;
use crate::relay::{self, Client, Exit, Program, RelayError};
use crate::server::Gateway;
use crate::{GuestConnection, Vms, replicas};
use atproto::Did;
use jiff::SignedDuration;
use market::ErrorKind;
use rental::ssh::{Progress, describe_end};
use rental::{Phase, Rental};
use runtime::Shutdown;
use std::time::Duration;
use tokio::time::{sleep, timeout};

/// The exit code after an explanation.
const FAILURE_EXIT_CODE: u32 = 1;
/// The exit code with which shells report Ctrl-C.
const INTERRUPTED_EXIT_CODE: u32 = 130;
/// How long a closing message may wait for a client that does not read its output.
const MESSAGE_TIMEOUT: Duration = Duration::from_secs(10);
/// How long to wait, after losing the connection to a VM, for its bidder to report the reason.
const END_REPORT_TIMEOUT: Duration = Duration::from_secs(3);

/// The reason that a session ended without an exit status from the VM.
pub(crate) enum Abort {
    /// The client has closed the channel or the connection.
    Disconnected,
    /// The user interrupted the wait for the VM.
    Interrupted,
    Failed(String),
}

/// Runs a session to its end. `closed` reports that the client has left, and is triggered when the session is over.
pub(crate) async fn run(
    gateway: &Gateway,
    identity: Identity,
    environment: Environment,
    program: &Program,
    client: &Client,
    closed: &Shutdown,
) {
    // This is not cancelled when the client leaves, so that each rental that it starts is also released.
    let prepared = async {
        let (owner, mut settings) = (identity?, environment.into_settings()?);
        if program.copies_files() {
            settings.keep_files();
        }
        gateway.accounts.admit(&owner).await.map_err(|error| error.message)?;
        if replicas::has_moved(gateway, &owner).await {
            return Err(replicas::MOVED.to_owned());
        }
        let limit = gateway.options.sessions_per_account;
        let full = || format!("too many sessions; an account can run {limit} at once. End one, or try again later");
        let permit = gateway.sessions.try_acquire(&owner).ok_or_else(full)?;
        let lease =
            gateway.leases.acquire(&owner, &settings, &gateway.options).await.map_err(|error| match error.kind {
                ErrorKind::Forbidden => {
                    format!("cannot rent a VM: {error} (the console is at {})", gateway.options.console_url)
                }
                _ => format!("cannot rent a VM: {error}"),
            })?;
        Ok::<_, String>((permit, settings, lease))
    };
    let (_permit, settings, lease) = match prepared.await {
        Ok(prepared) => prepared,
        Err(explanation) => return finish(client, Err(Abort::Failed(explanation)), closed).await,
    };
    let Rental { owner, id, .. } = &lease.rental;
    tracing::info!(%owner, rental = id, reused = lease.is_reused, "an SSH session started");
    client.vm_name.send_replace(Some(lease.rental.name.clone()));

    let mut has_started = false;
    let work = async {
        let (rental, guest) = tokio::select! {
            connected = connect(&*gateway.vms, &lease, &settings, client) => connected?,
            () = client.interrupted() => return Err(Abort::Interrupted),
        };
        has_started = true;
        let name = &lease.rental.name;
        let relayed = async {
            let message = match relay::run(client, &*guest, program, &settings.forwarded).await {
                Ok(exit) => return Ok(exit),
                Err(RelayError::Refused) => format!("VM {name} refused to start the command or its terminal"),
                Err(RelayError::Disconnected) => {
                    sleep(END_REPORT_TIMEOUT).await;
                    format!("the connection to VM {name} was lost")
                }
            };
            Err(Abort::Failed(message))
        };
        tokio::select! {
            result = relayed => result,
            abort = wait_for_end(&*gateway.vms, rental) => Err(abort),
        }
    };
    let lifetime = gateway.options.sessions().session_lifetime;
    let result = tokio::select! {
        result = work => result,
        never = lease.keep_alive() => match never {},
        () = closed.triggered() => Err(Abort::Disconnected),
        explanation = wait_for_revocation(gateway, owner) => Err(Abort::Failed(explanation)),
        () = sleep(lifetime) => Err(Abort::Failed(format!("the session has reached its limit of {}", describe(lifetime)))),
        () = gateway.shutdown.triggered() => Err(Abort::Failed("the gateway is stopping; connect again later".into())),
        () = replicas::wait_for_move(gateway, owner) => Err(Abort::Failed(replicas::MOVED.into())),
    };
    // A replica that loses an account also forgets its rentals, which looks like their end.
    let result = match result {
        Err(Abort::Failed(_)) if replicas::has_moved(gateway, owner).await => {
            Err(Abort::Failed(replicas::MOVED.into()))
        }
        result => result,
    };
    tracing::info!(%owner, rental = id, "an SSH session ended");

    let must_release = !outlives_session(&settings, has_started);
    let end_lease = async { if must_release { lease.release().await } else { lease.renew().await } };
    tokio::join!(end_lease, finish(client, result, closed));
}

/// A named VM may be shared with other sessions. An unnamed one is kept only if the user has had a session on it.
fn outlives_session(settings: &Settings, has_started: bool) -> bool {
    settings.session.is_some() || (settings.keep && has_started)
}

/// Shows the rental's progress until the VM is ready, and connects to it.
async fn connect(
    vms: &dyn Vms,
    lease: &Lease,
    settings: &Settings,
    client: &Client,
) -> Result<(Rental, Box<dyn GuestConnection>), Abort> {
    let mut rental = lease.rental.clone();
    for notice in notices(lease, settings) {
        client.print(&notice).await;
    }
    let mut progress = if lease.is_reused { Progress::after(&rental) } else { Progress::default() };
    loop {
        if !rental.is_active() {
            return Err(Abort::Failed(format!("cannot rent a VM: {}", describe_end(&rental))));
        }
        for line in progress.update(&rental) {
            client.print(&line).await;
        }
        if rental.phase == Phase::Ready {
            break;
        }
        rental = vms.changed(&rental).await.ok_or_else(|| Abort::Failed("the rental was deleted".into()))?;
    }
    let guest = tokio::select! {
        guest = vms.connect(&rental) => guest.map_err(|error| Abort::Failed(error.message))?,
        abort = wait_for_end(vms, rental.clone()) => return Err(abort),
    };
    Ok((rental, guest))
}

/// Returns the lines that tell the user how the gateway has applied their settings.
fn notices(lease: &Lease, settings: &Settings) -> Vec<String> {
    let (name, mut lines) = (&lease.rental.name, Vec::new());
    if settings.wants_chat {
        lines.push("Ignoring LC_ATIRC, which this gateway does not support".to_owned());
    }
    if lease.is_reused {
        let has_options = settings.describes_new_vm();
        let remark = if has_options { "; LC_VM_NAME, LC_POLICY and LC_POLICY_ARGS apply only to a new VM" } else { "" };
        lines.push(format!("Reusing VM {name}{remark}"));
    }
    if settings.keep || settings.is_named_by_gateway {
        let (duration, session) = (describe(lease.duration), lease.session_name());
        lines.push(format!(
            "Keeping VM {name} for {duration} after this session; return to it with LC_SESSION={session}"
        ));
    }
    lines
}

pub(crate) async fn wait_for_end(vms: &dyn Vms, mut rental: Rental) -> Abort {
    while rental.is_active() {
        let Some(changed) = vms.changed(&rental).await else { break };
        rental = changed;
    }
    Abort::Failed(format!("VM {} has ended: {}", rental.name, describe_end(&rental)))
}

/// Waits until the account is refused, and returns the reason. An outage does not end running sessions.
pub(crate) async fn wait_for_revocation(gateway: &Gateway, owner: &Did) -> String {
    loop {
        sleep(gateway.options.admission_interval).await;
        match gateway.accounts.admit(owner).await {
            Err(error) if !error.is_retryable() => return error.message,
            _ => {}
        }
    }
}

/// Reports the result to the client, and closes the channel.
pub(crate) async fn finish(client: &Client, result: Result<Exit, Abort>, closed: &Shutdown) {
    let report = async {
        let exit = match result {
            Ok(exit) => exit,
            Err(Abort::Disconnected) => return,
            Err(Abort::Interrupted) => Exit::Code(INTERRUPTED_EXIT_CODE),
            Err(Abort::Failed(explanation)) => {
                let _ = timeout(MESSAGE_TIMEOUT, client.print(&format!("error: {explanation}"))).await;
                Exit::Code(FAILURE_EXIT_CODE)
            }
        };
        client.finish(exit).await;
    };
    closed.unless_triggered(report).await;
    closed.trigger();
}

/// Formats a duration as in `1h 30m`.
fn describe(duration: Duration) -> String {
    format!("{:#}", SignedDuration::try_from(duration).unwrap_or(SignedDuration::MAX))
}
