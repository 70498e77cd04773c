//! The course of a rental as the command sees it: request the VM, wait for it, run a session, and release it.

use super::backend::Backend;
use super::dialer::Dialer;
use super::lease::{self, Terms};
use super::plan::Plan;
use super::session::{self, Command, Exit};
use super::stdio::note;
use super::tracker::Tracker;
use crate::arguments::vm::TransportFlags;
use crate::commands::signals::Signals;
use crate::output::Format;
use crate::remote::printable;
use anyhow::{Context, Result, anyhow};
use rental_client::ssh::Progress;
use rental_client::{Phase, Rental};
use std::pin::pin;
use std::process::ExitCode;
use std::time::Duration;
use tokio::time::{sleep, timeout};

/// The time for a ready VM to report the URLs of its tunnels.
const TUNNEL_TIMEOUT: Duration = Duration::from_secs(60);
/// The time for the last output of a session to arrive after its VM has ended.
const DRAIN_TIMEOUT: Duration = Duration::from_secs(1);
/// The time for the bidder to report that the VM has stopped, after the connection to the VM was lost.
const END_REPORT_TIMEOUT: Duration = Duration::from_secs(40);
/// The time for the bidder to acknowledge a release.
const RELEASE_TIMEOUT: Duration = Duration::from_secs(120);

pub(super) struct Lifecycle<'a> {
    backend: &'a dyn Backend,
    transport: &'a TransportFlags,
    output: Format,
    quiet: bool,
    signals: Signals,
}

impl<'a> Lifecycle<'a> {
    /// From this call on, signals no longer terminate the process.
    pub(super) fn new(
        backend: &'a dyn Backend,
        transport: &'a TransportFlags,
        output: Format,
        quiet: bool,
    ) -> Result<Self> {
        Ok(Self { backend, transport, output, quiet, signals: Signals::new().context("cannot handle signals")? })
    }

    /// Rents a VM, runs the command, and releases the VM unless it is held.
    pub(super) async fn rent(self, Plan { request, secrets }: Plan, command: &Command) -> Result<ExitCode> {
        let tags: Vec<_> = request.url_tags().cloned().collect();
        // A cancelled request could still start a rental, so the first signal takes effect only after the response.
        let mut response = pin!(self.backend.request(request, secrets));
        let (rental, signal) = match self.signals.unless_received(&mut response).await {
            Ok(rental) => (rental?, None),
            Err(signal) => match self.signals.unless_received(response).await {
                Ok(rental) => (rental?, Some(signal)),
                Err(signal) => return Ok(signal),
            },
        };
        let is_held = Terms::from_labels(&rental.labels).is_held;
        let tracker = self.tracker(rental, Progress::default());
        let work = async {
            let result = match signal {
                Some(signal) => Err(signal),
                None => self.signals.unless_received(Box::pin(self.use_vm(&tracker, &tags, command))).await,
            };
            // Interrupting the boot cancels even a held VM.
            let is_cancelled = result.is_err() && tracker.current().phase < Phase::Ready;
            self.finish(&tracker, result.unwrap_or_else(Ok), !is_held || is_cancelled).await
        };
        tracker.during(Box::pin(work)).await
    }

    /// Continues the rental of a command that was killed.
    pub(super) async fn resume(self, rental: Rental, command: &Command) -> Result<ExitCode> {
        let is_held = Terms::from_labels(&rental.labels).is_held;
        let tracker = self.tracker(rental, Progress::default());
        let work = async {
            let result = self.signals.unless_received(Box::pin(self.use_vm(&tracker, &[], command))).await;
            self.finish(&tracker, result.unwrap_or_else(Ok), !is_held).await
        };
        tracker.during(Box::pin(work)).await
    }

    /// Runs the command without renewing or releasing the VM.
    pub(super) async fn ssh(self, rental: Rental, command: &Command) -> Result<ExitCode> {
        let progress = Progress::after(&rental);
        let tracker = self.tracker(rental, progress);
        let work = Box::pin(async { self.run_session(&tracker, &tracker.ready().await?, command).await });
        tracker.during(self.signals.unless_received(work)).await.unwrap_or_else(Ok)
    }

    fn tracker(&self, rental: Rental, progress: Progress) -> Tracker<'a> {
        Tracker::new(self.backend, rental, (!self.quiet).then_some(progress))
    }

    /// Waits for the VM and the tunnels with these tags, and runs the command. Renews the lease meanwhile.
    async fn use_vm(&self, tracker: &Tracker<'_>, tags: &[String], command: &Command) -> Result<ExitCode> {
        let initial = tracker.current();
        let work = async {
            tracker.ready().await?;
            let rental = show_tunnels(self.backend, tracker, tags).await;
            if command.line.is_none() && !command.wants_terminal && Terms::from_labels(&rental.labels).is_held {
                self.output.print(&rental, || printable(&describe_held(self.backend, &rental)))?;
                return Ok(ExitCode::SUCCESS);
            }
            self.run_session(tracker, &rental, command).await
        };
        tokio::select! {
            result = work => result,
            never = lease::keep_renewing(self.backend, &initial), if initial.is_active() => match never {},
        }
    }

    /// Runs the command. If the VM stops first, the error has the reason.
    async fn run_session(&self, tracker: &Tracker<'_>, rental: &Rental, command: &Command) -> Result<ExitCode> {
        let key = self.backend.ssh_key(rental).await?;
        let dialer = tokio::select! {
            dialer = Box::pin(Dialer::new(self.backend, self.transport, rental)) => dialer?,
            error = tracker.end() => return Err(error),
        };
        let session = async {
            let connection = rental_client::ssh::connect_over(rental, key.expose(), || dialer.open(rental)).await?;
            session::run(&connection, command).await
        };
        let end = async {
            let reason = tracker.end().await;
            sleep(DRAIN_TIMEOUT).await;
            Err(reason)
        };
        let exit = tokio::select! {
            exit = Box::pin(session) => exit,
            error = end => error,
        };
        // The guest's end of the connection would otherwise stay open until it times out.
        dialer.close().await;
        match exit? {
            Exit::Code(code) => Ok(code.into()),
            Exit::ConnectionLost => {
                let message = format!("the connection to VM {} was lost", rental.name);
                note(&printable(&format!("Checking the VM, because {message}")));
                Err(timeout(END_REPORT_TIMEOUT, tracker.end()).await.unwrap_or_else(|_| anyhow!(message)))
            }
        }
    }

    /// Releases the VM if `should_release`, and returns the command's result. A further signal skips the wait.
    async fn finish(&self, tracker: &Tracker<'_>, result: Result<ExitCode>, should_release: bool) -> Result<ExitCode> {
        if !should_release || !tracker.current().is_active() {
            return result;
        }
        match self.signals.unless_received(release_and_wait(self.backend, tracker)).await {
            Ok(Ok(_)) => result,
            Ok(Err(error)) if result.as_ref().is_ok_and(|code| *code == ExitCode::SUCCESS) => Err(error),
            Ok(Err(error)) => {
                super::report(&error);
                result
            }
            Err(signal) => {
                let list = self.backend.suggest("list");
                note(&format!("warning: the release is not confirmed; check it with `{list}`"));
                self.backend.abandon();
                Ok(signal)
            }
        }
    }
}

/// Releases a VM, and waits until its rental has ended.
pub async fn release(backend: &dyn Backend, rental: Rental, quiet: bool) -> Result<Rental> {
    let progress = (!quiet).then(|| Progress::after(&rental));
    let tracker = Tracker::new(backend, rental, progress);
    tracker.during(release_and_wait(backend, &tracker)).await
}

async fn release_and_wait(backend: &dyn Backend, tracker: &Tracker<'_>) -> Result<Rental> {
    let rental = tracker.current();
    let name = &rental.name;
    let hint = || format!("cannot release VM {name}; try `{}` later", backend.suggest(&format!("release {name}")));
    backend.release(&rental).await.with_context(hint)?;
    let released = timeout(RELEASE_TIMEOUT, tracker.released()).await;
    released.unwrap_or_else(|_| Err(anyhow!("its bidder does not respond"))).with_context(hint)
}

/// Waits for the tunnels with these tags, and shows the URLs of all tunnels.
async fn show_tunnels(backend: &dyn Backend, tracker: &Tracker<'_>, tags: &[String]) -> Rental {
    let missing = |rental: &Rental| tags.iter().filter(|tag| rental.address(Some(tag)).is_none()).collect::<Vec<_>>();
    let _ = timeout(TUNNEL_TIMEOUT, tracker.wait_for(|rental| missing(rental).is_empty() || !rental.is_active())).await;
    let rental = tracker.current();
    for (tag, url) in super::list::urls(&rental) {
        note(&printable(&format!("Tunnel {tag}: {url}")));
    }
    for tag in missing(&rental) {
        note(&format!("warning: the tunnel {tag} has no URL yet; `{}` shows it later", backend.suggest("list")));
    }
    rental
}

fn describe_held(backend: &dyn Backend, rental: &Rental) -> String {
    let name = &rental.name;
    let limit = rental.expires_at.map(|time| format!(", and at most until {time:.0}")).unwrap_or_default();
    let ssh = backend.suggest(&format!("ssh {name}"));
    format!("VM {name} is held until you release it{limit}. Connect with `{ssh}`")
}
