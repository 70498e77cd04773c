//! `idunn doctor`: what is wrong on this host, and the command that helps.

use super::arguments::Host;
use super::{CommandError, FAILED, Records, Result, say, status, trouble};
use crate::binding::Binding;
use crate::document::Document;
use crate::odin::{Correlation, client};
use crate::service::{Drivers, Now, Waiting, now};
use crate::store::Case;
use crate::{accounts, provision, stops};
use idunn_promotion::State;
use serde::Serialize;
use std::os::unix::fs::MetadataExt;
use std::path::Path;
use std::time::Duration;

/// A service that ended more than once within this ends again and again.
const LATELY: Duration = Duration::from_secs(3600);

/// Something that is not as it should be.
#[derive(Debug, Serialize)]
struct Finding {
    /// Whether something does not work, or only works less well.
    serious: bool,
    /// What it is about: the host, or a target.
    about: String,
    /// What is wrong, and what helps.
    problem: String,
}

#[derive(Default)]
struct Findings(Vec<Finding>);

impl Findings {
    /// What is wrong with one target.
    fn wrong(&mut self, target: &State, problem: String) {
        self.0.push(Finding { serious: true, about: target.target.to_string(), problem });
    }

    /// What others may lack as well, and is told once.
    fn add(&mut self, serious: bool, about: &str, problem: impl Into<String>) {
        let (about, problem) = (about.to_owned(), problem.into());
        if !self.0.iter().any(|known| known.problem == problem) {
            self.0.push(Finding { serious, about, problem });
        }
    }
}

pub(super) fn doctor(records: &Records, options: &Host, json: bool) -> Result<u8> {
    check_owner(&records.paths.state)?;
    let mut findings = Findings::default();
    host(records, &mut findings);
    what_runs(records, &mut findings);
    if let Err(problem) = check_odin(records) {
        findings.add(true, "host", problem);
    }
    match options.drivers(records.paths.clone()) {
        Err(problem) => findings.add(true, "host", problem),
        Ok(drivers) => match records.bindings.all() {
            Err(error) => findings.add(true, "bindings", runtime::error_chain(&error)),
            Ok(found) => {
                found.problems.iter().for_each(|problem| findings.add(true, "bindings", problem.to_string()));
                if found.bindings.is_empty() && found.problems.is_empty() {
                    let directory = records.paths.bindings();
                    findings.add(
                        false,
                        "bindings",
                        format!("{} has no binding yet, so nothing can be deployed", directory.display()),
                    );
                }
                found.bindings.iter().for_each(|binding| target(binding, &drivers, &mut findings));
            }
        },
    }
    let serious = findings.0.iter().any(|finding| finding.serious);
    if json {
        say(&(serde_json::to_string_pretty(&findings.0).map_err(std::io::Error::from)? + "\n"))?;
    } else {
        for Finding { serious, about, problem } in &findings.0 {
            say(&format!("{} {about}: {problem}\n", if *serious { "wrong  " } else { "notice " }))?;
        }
        if findings.0.is_empty() {
            say("Nothing is wrong.\n")?;
        }
    }
    Ok(if serious { FAILED } else { 0 })
}

/// Refuses whoever cannot see how things are.
fn check_owner(state: &Path) -> Result<()> {
    let (own, owner) = (rustix::process::geteuid(), state.metadata().map(|metadata| metadata.uid()));
    match owner {
        Ok(owner) if !own.is_root() && owner != own.as_raw() => {
            let owner = accounts::login(owner);
            Err(CommandError::Other(format!("Idunn belongs to {owner} here, and only they can see what is wrong")))
        }
        _ => Ok(()),
    }
}

fn host(records: &Records, findings: &mut Findings) {
    if !rustix::process::geteuid().is_root() {
        findings.add(false, "host", "this is not root: services are not separated from the user who runs the daemon");
    }
    if !records.is_served() {
        findings.add(true, "host", "no daemon runs: start `idunn serve`");
    }
    if let Err(error) = records.paths.check_room() {
        findings.add(true, "host", format!("{error}; until it can, nothing is restarted or deployed"));
    }
    for (program, package) in [("git", "git"), ("curl", "curl")] {
        if !installed(program) {
            findings.add(true, "host", format!("{program} is missing: `apt-get install {package}`"));
        }
    }
}

fn check_odin(records: &Records) -> std::result::Result<(), String> {
    let Some(odin) = client::configured(&records.paths)? else { return Ok(()) };
    let report = client::Client::default().report(&records.paths, &records.control, &odin, &odin);
    report.map(drop).map_err(|client::Outage { cause, command }| {
        format!("{cause}; deployments wait: run `{command}`, or remove {}", records.paths.odin().display())
    })
}

/// What is wrong with what was deployed.
fn what_runs(records: &Records, findings: &mut Findings) {
    let listing = match records.control.targets() {
        Ok(listing) => listing,
        Err(error) => return findings.add(true, "records", runtime::error_chain(&error)),
    };
    for one in &listing.unreadable {
        findings.add(
            true,
            "records",
            format!(
                "{}; its target is left alone: install the Idunn that wrote it, or ask for what was before with the file \
                 `control.cc.previous`",
                runtime::error_chain(one)
            ),
        );
    }
    let found = status::correlate(records, listing.records.values(), None).unwrap_or_else(|error| {
        findings.add(true, "records", runtime::error_chain(&error));
        Vec::new()
    });
    for state in listing.records.values().filter(|state| !state.is_removed()) {
        deployed(records, state, &found, findings);
    }
}

fn deployed(records: &Records, state: &State, found: &[Correlation], findings: &mut Findings) {
    let target = &state.target;
    for incident in &state.incidents {
        let (target, incident) = (target.clone(), incident.clone());
        findings.wrong(state, Case { target, incident, closed_at: None, told: true }.text());
    }
    if let Some(advice) = trouble::crash_with_lease(state) {
        findings.wrong(state, advice);
    }
    if let Some(notice) =
        state.serving().and_then(|admitted| trouble::unenforced_lease(records, target, &admitted.sealed.release))
    {
        findings.add(false, target.as_str(), notice);
    }
    let begun = &state.restarts.charged;
    let lately = now().map_or(0, |now| begun.iter().filter(|begun| now.since(begun) < LATELY).count());
    if lately > 1 && state.incidents.is_empty() {
        let why = format!("it was started again {lately} times within an hour; `idunn logs {target}` may tell why");
        findings.wrong(state, why);
    }
    let Now { waiting, unseen, .. } = Now::of(&records.paths.live(target), state);
    for Waiting { what, command } in waiting {
        if let Some(command) = command {
            findings.add(false, target.as_str(), format!("{what}; `{command}` helps"));
        }
    }
    let absence = trouble::absence(records, state);
    // A transaction that has taken the target tells how that is.
    let rests = absence.is_none() && state.owner().is_none();
    let wrong = unseen.into_iter().chain(absence).chain(trouble::lost_binding(records, state));
    wrong.for_each(|wrong| findings.wrong(state, wrong));
    for one in found.iter().filter(|one| rests && one.target == *target && one.admitted && !one.ready) {
        let why: Vec<String> = one.disagreements.iter().map(ToString::to_string).collect();
        findings.wrong(state, format!("the service is not ready; it disagrees in {}", why.join("; ")));
    }
}

fn installed(program: &str) -> bool {
    ["/usr/local/bin", "/usr/bin", "/bin"].iter().any(|directory| Path::new(directory).join(program).exists())
}

fn target(binding: &Document<Binding>, drivers: &Drivers, findings: &mut Findings) {
    let about = binding.target.as_str();
    for lack in provision::lacks(binding, drivers) {
        findings.add(lack.fatal, about, lack.text);
    }
    for stop in stops::deployment(binding).into_iter().filter(|stop| !stop.admits()) {
        findings.add(false, about, format!("{stop}; `{}` helps", stop.clear));
    }
    let brake = stops::lifecycle(binding);
    if !brake.admits() {
        findings.add(false, about, format!("{brake}; `{}` helps", brake.clear));
    }
}
