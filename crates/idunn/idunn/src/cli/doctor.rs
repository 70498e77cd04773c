//! `idunn doctor`: diagnoses problems on this host and suggests fixes.

use super::arguments::Host;
use super::{CommandError, Context, FAILED, Result, diagnostics, print, status};
use crate::config::binding::Binding;
use crate::config::document::Document;
use crate::daemon::{Drivers, LiveStatus, Waiting, now};
use crate::odin::{Correlation, client};
use crate::provision;
use crate::store::IncidentRecord;
use crate::store::brakes;
use crate::system::accounts;
use idunn_promotion::State;
use serde::Serialize;
use std::os::unix::fs::MetadataExt;
use std::path::Path;
use std::time::Duration;

/// More than one restart within this time is reported.
const RESTART_WINDOW: Duration = Duration::from_secs(3600);

#[derive(Debug, Serialize)]
struct Finding {
    /// True for an error, false for a warning.
    serious: bool,
    /// The subject: the host, or a target.
    about: String,
    /// The description and a suggested fix.
    problem: String,
}

#[derive(Default)]
struct Findings(Vec<Finding>);

impl Findings {
    /// Adds an error about one target.
    fn add_error(&mut self, target: &State, problem: String) {
        self.0.push(Finding { serious: true, about: target.target.to_string(), problem });
    }

    /// Adds a finding unless it is a duplicate. Several targets can have the same problem.
    fn add(&mut self, serious: bool, about: &str, problem: impl Into<String>) {
        let (about, problem) = (about.to_owned(), problem.into());
        if !self.0.iter().any(|known| known.problem == problem) {
            self.0.push(Finding { serious, about, problem });
        }
    }
}

pub(super) fn doctor(ctx: &Context, options: &Host, json: bool) -> Result<u8> {
    check_owner(&ctx.paths.state)?;
    let mut findings = Findings::default();
    check_host(ctx, &mut findings);
    check_targets(ctx, &mut findings);
    if let Err(problem) = check_odin(ctx) {
        findings.add(true, "host", problem);
    }
    match options.drivers(ctx.paths.clone()) {
        Err(problem) => findings.add(true, "host", problem),
        Ok(drivers) => match ctx.bindings.all() {
            Err(error) => findings.add(true, "bindings", runtime::error_chain(&error)),
            Ok(found) => {
                found.problems.iter().for_each(|problem| findings.add(true, "bindings", problem.to_string()));
                if found.bindings.is_empty() && found.problems.is_empty() {
                    let directory = ctx.paths.bindings();
                    findings.add(
                        false,
                        "bindings",
                        format!("{} has no binding yet, so nothing can be deployed", directory.display()),
                    );
                }
                found.bindings.iter().for_each(|binding| check_binding(binding, &drivers, &mut findings));
            }
        },
    }
    let serious = findings.0.iter().any(|finding| finding.serious);
    if json {
        print(&(serde_json::to_string_pretty(&findings.0).map_err(std::io::Error::from)? + "\n"))?;
    } else {
        for Finding { serious, about, problem } in &findings.0 {
            print(&format!("{} {about}: {problem}\n", if *serious { "wrong  " } else { "notice " }))?;
        }
        if findings.0.is_empty() {
            print("No problems found.\n")?;
        }
    }
    Ok(if serious { FAILED } else { 0 })
}

/// Rejects users who cannot read the state directory.
fn check_owner(state: &Path) -> Result<()> {
    let (own, owner) = (rustix::process::geteuid(), state.metadata().map(|metadata| metadata.uid()));
    match owner {
        Ok(owner) if !own.is_root() && owner != own.as_raw() => {
            let owner = accounts::login(owner);
            Err(CommandError::Other(format!("Idunn's state belongs to {owner}: run this command as that user")))
        }
        _ => Ok(()),
    }
}

fn check_host(ctx: &Context, findings: &mut Findings) {
    if !rustix::process::geteuid().is_root() {
        findings.add(false, "host", "not running as root: services are not isolated from the daemon's user");
    }
    if !ctx.daemon_is_running() {
        findings.add(true, "host", "no daemon is running: start `idunn serve`");
    }
    if let Err(error) = ctx.paths.check_free_space() {
        findings.add(true, "host", format!("{error}; restarts and deployments are blocked"));
    }
    for (program, package) in [("git", "git"), ("curl", "curl")] {
        if !installed(program) {
            findings.add(true, "host", format!("{program} is missing: `apt-get install {package}`"));
        }
    }
}

fn check_odin(ctx: &Context) -> std::result::Result<(), String> {
    let Some(odin) = client::configured(&ctx.paths)? else { return Ok(()) };
    let report = client::Client::default().report(&ctx.paths, &ctx.control, &odin, &odin);
    report.map(drop).map_err(|client::Outage { cause, command }| {
        format!("{cause}; deployments wait: run `{command}`, or remove {}", ctx.paths.odin().display())
    })
}

/// Checks every deployed target.
fn check_targets(ctx: &Context, findings: &mut Findings) {
    let listing = match ctx.control.targets() {
        Ok(listing) => listing,
        Err(error) => return findings.add(true, "records", runtime::error_chain(&error)),
    };
    for item in &listing.unreadable {
        findings.add(
            true,
            "records",
            format!(
                "{}; its target is not managed: install the version of Idunn that wrote the record, or restore \
                 `control.cc.previous`",
                runtime::error_chain(item)
            ),
        );
    }
    let found = status::correlate(ctx, listing.records.values(), None).unwrap_or_else(|error| {
        findings.add(true, "records", runtime::error_chain(&error));
        Vec::new()
    });
    for state in listing.records.values().filter(|state| !state.is_removed()) {
        check_target(ctx, state, &found, findings);
    }
}

fn check_target(ctx: &Context, state: &State, found: &[Correlation], findings: &mut Findings) {
    let target = &state.target;
    for incident in &state.incidents {
        let (target, incident) = (target.clone(), incident.clone());
        findings.add_error(state, IncidentRecord { target, incident, closed_at: None, told: true }.text());
    }
    if let Some(advice) = diagnostics::crash_with_lease(state) {
        findings.add_error(state, advice);
    }
    if let Some(notice) =
        state.serving().and_then(|admitted| diagnostics::unenforced_lease(ctx, target, &admitted.sealed.release))
    {
        findings.add(false, target.as_str(), notice);
    }
    let restarts = &state.restarts.charged;
    let recent = now().map_or(0, |now| restarts.iter().filter(|time| now.since(time) < RESTART_WINDOW).count());
    if recent > 1 && state.incidents.is_empty() {
        let reason = format!("restarted {recent} times in the last hour; see `idunn logs {target}`");
        findings.add_error(state, reason);
    }
    let LiveStatus { waiting, unseen, .. } = LiveStatus::of(&ctx.paths.live(target), state);
    for Waiting { what, command } in waiting {
        if let Some(command) = command {
            findings.add(false, target.as_str(), format!("{what}; try `{command}`"));
        }
    }
    let unavailable_reason = diagnostics::unavailable_reason(ctx, state);
    // Skip the readiness check while a transaction controls the target, because it reports its own progress.
    let is_idle = unavailable_reason.is_none() && state.owner().is_none();
    let problems = unseen.into_iter().chain(unavailable_reason).chain(diagnostics::missing_binding(ctx, state));
    problems.for_each(|problem| findings.add_error(state, problem));
    for item in found.iter().filter(|item| is_idle && item.target == *target && item.admitted && !item.ready) {
        let reason: Vec<String> = item.disagreements.iter().map(ToString::to_string).collect();
        findings.add_error(state, format!("the service is not ready: {}", reason.join("; ")));
    }
}

fn installed(program: &str) -> bool {
    ["/usr/local/bin", "/usr/bin", "/bin"].iter().any(|directory| Path::new(directory).join(program).exists())
}

fn check_binding(binding: &Document<Binding>, drivers: &Drivers, findings: &mut Findings) {
    let about = binding.target.as_str();
    for problem in provision::check_host(binding, drivers) {
        findings.add(problem.fatal, about, problem.text);
    }
    for stop in brakes::deployment(binding).into_iter().filter(|stop| !stop.admits()) {
        findings.add(false, about, format!("{stop}; try `{}`", stop.clear));
    }
    let brake = brakes::lifecycle(binding);
    if !brake.admits() {
        findings.add(false, about, format!("{brake}; try `{}`", brake.clear));
    }
}
