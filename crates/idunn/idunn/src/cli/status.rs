//! `idunn status` and `idunn incidents`: what runs, what is under way, and what is waited for.

use super::{CommandError, FAILED, Records, Result, ago, follow, name, say, trouble};
use crate::odin::{self, Correlation, Topology, Watch};
use crate::service::{Now, now};
use crate::store::{Case, StoreError};
use cultcache::File;
use idunn_promotion::{Sealed, State};
use idunn_runtime::{Issuer, Name, unix_millis};
use serde::Serialize;
use std::fmt::Write as _;

/// Past transactions that are shown of one target.
const MOST_PAST: usize = 5;

/// What is known of a target, for programs.
#[derive(Serialize)]
struct Told<'a> {
    target: &'a str,
    /// The commit that serves.
    commit: Option<String>,
    #[serde(flatten)]
    now: Now,
    /// Why what is admitted does not serve, if that was looked at.
    absent: Option<String>,
    /// What helps if its binding is gone.
    unbound: Option<String>,
    state: &'a State,
}

/// What is known of all.
#[derive(Serialize)]
struct All<'a> {
    served: bool,
    /// Why nothing can be written down, and so nothing be done.
    no_room: Option<String>,
    targets: Vec<Told<'a>>,
    unreadable: Vec<String>,
    /// What is expected, present and ready, if somebody wants to know.
    #[serde(skip_serializing_if = "Option::is_none")]
    incarnations: Option<Vec<Correlation>>,
}

pub(super) fn status(records: &Records, target: Option<&str>, incarnations: bool, json: bool) -> Result<u8> {
    let wanted = target.map(name).transpose()?;
    let listing = records.control.targets()?;
    let is_meant = |state: &&State| wanted.as_ref().map_or(!state.is_removed(), |wanted| state.target == *wanted);
    let states: Vec<&State> = listing.records.values().filter(is_meant).collect();
    let unreadable: Vec<String> = listing.unreadable.iter().map(|one| runtime::error_chain(one)).collect();
    let (served, no_room) = (records.is_served(), records.paths.check_room().err().map(|error| error.to_string()));
    if let Some(wanted) = wanted.as_ref().filter(|_| states.is_empty()) {
        records.bindings.of(wanted)?;
        return Err(CommandError::Other(format!("nothing was ever deployed to {wanted}: `idunn up {wanted}` does")));
    }
    let correlated = (incarnations || wanted.is_some()).then(|| {
        correlate(records, listing.records.values(), wanted.as_ref()).unwrap_or_else(|error| {
            eprintln!("note: what is present and ready is not known: {}", runtime::error_chain(&error));
            Vec::new()
        })
    });
    // A daemon that can act tells what is not there.
    let closely = wanted.is_some() || !served || no_room.is_some();
    let targets: Vec<Told<'_>> = states.iter().map(|state| tell(records, state, closely)).collect();
    if json {
        let all = All { served, no_room, targets, unreadable, incarnations: correlated };
        say(&(serde_json::to_string_pretty(&all).map_err(std::io::Error::from)? + "\n"))?;
        return Ok(0);
    }
    let mut text = String::new();
    if target.is_some() {
        targets.into_iter().try_for_each(|told| details(records, told, &mut text))?;
    } else {
        lines(targets, &mut text)?;
    }
    if let Some(found) = correlated.filter(|found| incarnations || !found.is_empty()) {
        text += &odin::catalogue(&found, false);
    }
    for one in &unreadable {
        let _ = writeln!(text, "{one}; its target is left as it is, and `idunn doctor` says what helps");
    }
    if let Some(why) = no_room {
        let _ = writeln!(text, "{why}. Services go on, but nothing is restarted or deployed until it can.");
    }
    if !served {
        text +=
            "No daemon serves these targets: services go on, but nothing is restarted. `idunn serve` is the daemon.\n";
    }
    say(&text)?;
    Ok(if unreadable.is_empty() { 0 } else { FAILED })
}

/// What is expected, present and ready, of one target or of all.
pub(super) fn correlate<'a>(
    records: &Records,
    states: impl Iterator<Item = &'a State>,
    target: Option<&Name>,
) -> Result<Vec<Correlation>> {
    let published = File::new(records.paths.topology(), cultcache::Options::default()).read();
    let published = published.map_err(StoreError::from)?;
    // Before the first daemon has run, nothing is expected.
    let Some(Issuer { public_key }) = published.get(Issuer::KEY).map_err(StoreError::from)? else {
        return Ok(Vec::new());
    };
    let topology = Topology::read(&published, states, &records.built, &records.drivers, public_key);
    Ok(topology.correlate(&Watch::default(), target))
}

fn tell<'a>(records: &Records, state: &'a State, closely: bool) -> Told<'a> {
    let now = Now::of(&records.paths.live(&state.target), state);
    let absent = (closely || !now.unseen.is_empty()).then(|| trouble::absence(records, state)).flatten();
    let (commit, unbound) = (commit(records, state), trouble::lost_binding(records, state));
    Told { target: state.target.as_str(), commit, now, absent, unbound, state }
}

/// What serves or is down, of a service or a site, and since when.
fn admitted(state: &State) -> Option<(Sealed, u64)> {
    let since = |admitted: idunn_promotion::Generation| state.down.unwrap_or(admitted.since).unix_millis;
    let service = state.admitted.map(|admitted| (admitted.sealed, since(admitted)));
    service.or(state.site.map(|site| (site.shown, site.since.unix_millis)))
}

/// The commit that serves.
fn commit(records: &Records, state: &State) -> Option<String> {
    let (sealed, _) = admitted(state)?;
    records.built.summary(&state.target, &sealed.release).ok().map(|summary| summary.revision.to_string())
}

fn lines(targets: Vec<Told<'_>>, text: &mut String) -> Result<()> {
    if targets.is_empty() {
        *text += "Nothing was ever deployed: `idunn up TARGET` does, for each target with a binding.\n";
        return Ok(());
    }
    let moment = now()?;
    let rows: Vec<[String; 5]> = targets
        .into_iter()
        .map(|told| {
            let (target, state) = (told.target.to_owned(), standing(&told).to_owned());
            let since = admitted(told.state).map(|(_, since)| ago(moment.unix_millis.saturating_sub(since)));
            let commit = told.commit.map(|revision| revision.chars().take(10).collect());
            let Now { waiting, unseen, .. } = told.now;
            let on = waiting.into_iter().map(|waiting| waiting.what).chain(unseen).next();
            let doing = Some(follow::summary(told.state)).filter(|doing| !doing.is_empty());
            let doing: Vec<String> = doing.into_iter().chain(on).collect();
            let wrong = told.absent.into_iter().chain(told.unbound).chain(trouble::crash_with_lease(told.state));
            let now: Vec<String> = wrong.chain(Some(doing.join(": ")).filter(|doing| !doing.is_empty())).collect();
            let dash = || "-".to_owned();
            [target, state, commit.unwrap_or_else(dash), since.unwrap_or_else(dash), now.join("; ")]
        })
        .collect();
    let heads = ["TARGET", "STATE", "COMMIT", "SINCE", "NOW"];
    let width =
        |column: usize| rows.iter().map(|row| row[column].len()).chain([heads[column].len()]).max().unwrap_or(0);
    let widths: Vec<usize> = (0..4).map(width).collect();
    for row in std::iter::once(&heads.map(str::to_owned)).chain(&rows) {
        let mut line = String::new();
        for (cell, width) in row.iter().zip(&widths) {
            let _ = write!(line, "{cell:width$}  ");
        }
        let _ = writeln!(text, "{}", (line + &row[4]).trim_end());
    }
    Ok(())
}

/// How a target is, in a word.
fn standing(told: &Told<'_>) -> &'static str {
    match told.state {
        State { incidents, .. } if !incidents.is_empty() => "incident",
        State { down: Some(_), admitted: None, .. } => "removed",
        State { down: Some(_), .. } => "down",
        State { restart: Some(_), .. } => "restarting",
        _ if told.absent.is_some() => "gone",
        State { admitted: Some(_), .. } => "serving",
        State { site: Some(_), .. } => "shown",
        _ => "new",
    }
}

fn details(records: &Records, told: Told<'_>, text: &mut String) -> Result<()> {
    let (state, standing) = (told.state, standing(&told));
    let moment = now()?;
    let since = |then: u64| ago(moment.unix_millis.saturating_sub(then));
    let mut line = |name: &str, value: String| _ = writeln!(text, "{name:<12}{value}");
    line("target", state.target.to_string());
    line("state", standing.to_owned());
    told.absent
        .into_iter()
        .chain(told.unbound)
        .chain(trouble::crash_with_lease(state))
        .for_each(|wrong| line("wrong", wrong));
    if let Some((sealed, then)) = admitted(state) {
        line("commit", told.commit.unwrap_or_else(|| "unknown".to_owned()));
        line("release", format!("{}, for {}", sealed.release, since(then)));
    }
    if let Some(admitted) = state.admitted {
        line("process", admitted.member.instance.to_string());
    }
    if let Some(grant) = state.lease.grant() {
        line("writes", format!("{} (lease {})", grant.instance, grant.epoch));
    }
    for tx in state.transactions() {
        line("under way", format!("{} {}, for {}", tx.id, follow::doing(tx.phase), since(tx.since.unix_millis)));
    }
    for waits in &state.queue {
        line("waiting", format!("{}, asked for by {} {} ago", waits.id, waits.by, since(waits.at.unix_millis)));
    }
    for waiting in told.now.waiting {
        line("waits for", waiting.what);
        if let Some(command) = waiting.command {
            line("  try", command);
        }
    }
    told.now.unseen.into_iter().for_each(|unseen| line("unknown", unseen));
    let past = records.history.list()?;
    for past in past.iter().rev().filter(|past| past.target == state.target).take(MOST_PAST) {
        let ended = since(past.ended.unix_millis);
        let outcome = follow::outcome(&past.transaction);
        let outcome = outcome.lines().next().unwrap_or_default();
        line("before", format!("{} {outcome}, {ended} ago", past.transaction.id));
    }
    Ok(())
}

pub(super) fn incidents(records: &Records, all: bool, json: bool) -> Result<u8> {
    let mut cases = records.incidents.list()?;
    cases.retain(|case| all || case.closed_at.is_none());
    if json {
        say(&(serde_json::to_string_pretty(&cases).map_err(std::io::Error::from)? + "\n"))?;
        return Ok(0);
    }
    if cases.is_empty() {
        say("No open incidents.\n")?;
    }
    let since = |then: u64| ago(unix_millis().saturating_sub(then));
    for case in &cases {
        let Case { incident, closed_at, .. } = case;
        let closed = closed_at.map(|closed| format!(", closed {} ago", since(closed))).unwrap_or_default();
        say(&format!("{} ago{closed}: {}\n", since(incident.opened.unix_millis), case.text()))?;
    }
    Ok(0)
}
