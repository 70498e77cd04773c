//! Determines from the repository alone what a restore of the server gives. All functions block.
//!
//! A restore takes the ancestry of a [lineage](super::lineage)'s current server. Times are compared only within one
//! server, and between a server and the time that the user has named.

use super::Session;
use super::lineage::Lineages;
use super::manifest::{UnreadableBackup, exact_time_of, server_of};
use super::timeline::{History, Moment, lost};
use crate::{Error, Result};
use jiff::Timestamp;
use std::collections::{BTreeMap, BTreeSet};

/// What a restore without a named backup or time gives.
#[doc(hidden)]
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RestorePlan {
    /// The ID of the newest backup or moment that can be restored.
    pub id: String,
    /// Why that is not the last state of the current server.
    pub outdated_because: Option<String>,
    /// The newest backup without omissions.
    pub complete_backup: Option<String>,
    /// The last moment that can be restored.
    pub last_moment: Option<String>,
}

/// A backup or a moment of which the repository has a trace.
struct State {
    id: String,
    /// `None` for a timeline that has left only its packs.
    server: Option<String>,
    condition: Condition,
}

enum Condition {
    CompleteBackup,
    IncompleteBackup,
    Moment,
    /// It cannot be restored, for this reason.
    Unusable(String),
}

impl State {
    fn problem(&self) -> Option<&str> {
        match &self.condition {
            Condition::Unusable(reason) => Some(reason),
            _ => None,
        }
    }
}

pub(super) fn newest(session: &Session) -> Result<RestorePlan> {
    let changes = lost::list_changes(session)?;
    let history = session.history()?;
    let mut states = states(session, &history)?;
    for (UnreadableBackup { id, reason }, server) in lost::find_in(session, &changes, &history)? {
        states.push(State { id, server, condition: Condition::Unusable(reason) });
    }
    states.sort_by(|first, second| first.id.cmp(&second.id));
    let lineages = session.lineages()?;
    let mut plans = BTreeMap::new();
    for server in current_servers(&states, &lineages) {
        plans.extend(plan(&states, &lineages, server).map(|plan| (server, plan)));
    }
    if plans.len() > 1 {
        return Err(needs_choice(plans.iter().map(|(server, plan)| (*server, format!("`--backup {}`", plan.id)))));
    }
    plans.into_values().next().ok_or_else(|| nothing_to_restore(&states))
}

/// Returns the ID of the last moment that has no write after `time`.
pub(super) fn moment_at(session: &Session, time: Timestamp) -> Result<String> {
    let history = session.history()?;
    let states = states(session, &history)?;
    let lineages = session.lineages()?;
    let find = |server: &str| session.moment_at(&history, &lineages.ancestry(server), time);
    match Vec::from_iter(current_servers(&states, &lineages))[..] {
        [] if history.moments.is_empty() => Err(Error::NoSuchMoment(super::timeline::NO_MOMENTS.to_owned())),
        [] => Err(nothing_to_restore(&states)),
        [server] => find(server),
        ref servers => Err(needs_choice(servers.iter().map(|server| match find(server) {
            Ok(id) => (*server, format!("`--backup {id}`")),
            Err(_) => (*server, "no moment of that time".to_owned()),
        }))),
    }
}

fn states(session: &Session, history: &History) -> Result<Vec<State>> {
    let mut states = Vec::new();
    let listing = session.listing_of(&history.backups)?;
    for info in listing.backups {
        let condition = if info.omissions.is_empty() { Condition::CompleteBackup } else { Condition::IncompleteBackup };
        states.push(State { server: Some(info.server().to_owned()), id: info.id, condition });
    }
    // An unreadable checkpoint has the ID of its timeline, which is in no lineage. Its moments stand for it.
    for UnreadableBackup { id, reason } in listing.unreadable {
        states.push(State { server: Some(server_of(&id).to_owned()), id, condition: Condition::Unusable(reason) });
    }
    let restorable_timelines: BTreeSet<&str> = history.restorable().map(Moment::timeline).collect();
    for moment in history.moments.values().filter(|moment| restorable_timelines.contains(moment.timeline())) {
        let condition = match session.key(&moment.key_id) {
            Err(error) => Condition::Unusable(error.to_string()),
            Ok(_) if history.roots.contains_key(&moment.id) => Condition::Moment,
            Ok(_) => Condition::Unusable("a moment before it is missing".to_owned()),
        };
        states.push(State { id: moment.id.clone(), server: Some(moment.server.clone()), condition });
    }
    Ok(states)
}

/// Returns the current server of each lineage that has something to restore. Others may have keys of their own.
fn current_servers<'a>(states: &'a [State], lineages: &'a Lineages) -> BTreeSet<&'a str> {
    let usable = states.iter().filter(|state| state.problem().is_none());
    let servers: BTreeSet<&str> = usable.filter_map(|state| state.server.as_deref()).collect();
    servers.into_iter().map(|server| lineages.current(server)).collect()
}

/// `states` has the oldest first. Returns `None` if no server of the lineage has a usable one.
fn plan(states: &[State], lineages: &Lineages, current: &str) -> Option<RestorePlan> {
    let usable = || states.iter().rev().filter(|state| state.problem().is_none());
    let mut newest_first = Vec::new();
    for span in lineages.ancestry(current).spans {
        let is_in_span = |state: &&State| {
            state
                .server
                .as_ref()
                .zip(exact_time_of(&state.id))
                .is_some_and(|(server, time)| span.contains(server, time))
        };
        newest_first.extend(usable().filter(is_in_span));
    }
    let is_in_lineage =
        |state: &&State| state.server.as_ref().is_some_and(|server| lineages.current(server) == current);
    let newest = newest_first.first().copied().or_else(|| usable().find(is_in_lineage))?;
    let is_own = newest.server.as_deref() == Some(current);

    let mut own = states.iter().rev().filter(|state| state.server.as_ref().is_none_or(|server| server == current));
    let unusable = own.find(|state| state.problem().is_some() && (!is_own || state.id > newest.id));
    let outdated_because = match unusable {
        Some(state) => Some(format!("the newer {} cannot be restored: {}", state.id, state.problem()?)),
        None if is_own => None,
        None => Some(format!("server {current} has replaced the one that wrote {}, but has no backup", newest.id)),
    };
    let find = |is_wanted: fn(&Condition) -> bool| {
        newest_first.iter().find(|state| is_wanted(&state.condition)).map(|state| state.id.clone())
    };
    Some(RestorePlan {
        id: newest.id.clone(),
        outdated_because,
        complete_backup: find(|condition| matches!(condition, Condition::CompleteBackup)),
        last_moment: find(|condition| matches!(condition, Condition::Moment)),
    })
}

fn needs_choice<'a>(choices: impl Iterator<Item = (&'a str, String)>) -> Error {
    let choices: Vec<String> = choices.map(|(server, choice)| format!("server {server} has {choice}")).collect();
    Error::Repository(format!(
        "the repository has the backups of {} unrelated servers, so choose one: {}",
        choices.len(),
        choices.join("; ")
    ))
}

fn nothing_to_restore(states: &[State]) -> Error {
    let newest = states.iter().max_by_key(|state| &state.id);
    let empty = "the repository has no backups; check that --from is the same as the server's --backup-to";
    Error::Repository(newest.and_then(State::problem).unwrap_or(empty).to_owned())
}
