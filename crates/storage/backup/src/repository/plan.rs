//! Determines from the repository alone what a restore of the server gives. All functions block.
//!
//! A restore, `doctor`, the lists and the metrics use one [`survey`]. It takes the ancestry of a
//! [lineage](super::lineage)'s current server, and [inspects](super::inspection) its states from the newest on until
//! one is intact. Times are compared only within one server, and between a server and the time that the user has named.

mod gaps;

pub use gaps::Gap;

use super::Session;
use super::inspection::Inspection;
use super::lineage::Lineages;
use super::manifest::{BackupInfo, UnreadableBackup, exact_time_of, server_of};
use super::objects::Object;
use super::timeline::{CHANGES, Delay, History, MOMENTS, Moment, lost};
use crate::{Error, Result};
use jiff::{SignedDuration, Timestamp};
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet, HashMap};

const NO_BACKUPS: &str = "the repository has no backups; check that --from is the same as the server's --backup-to";
/// The clock of the host that restores may be behind the server's by this much.
const MAX_CLOCK_ERROR: SignedDuration = SignedDuration::from_mins(10);

/// The states that a restore can give, at one time.
#[derive(Clone, Debug, Default)]
pub struct Survey {
    /// The plan of the current server of each lineage whose key is known. `None` if all its states are damaged.
    pub plans: BTreeMap<String, Option<RestorePlan>>,
    /// The reason why the newest unusable state of any server cannot be restored.
    pub problem: Option<String>,
    /// The description of the damage in each backup that was inspected, by its ID.
    pub damaged: BTreeMap<String, String>,
    /// The IDs of all backups and checkpoints, including the expired ones.
    pub listed: BTreeSet<String>,
}

/// The result of a restore without a named backup or time.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct RestorePlan {
    /// The ID of the newest backup or moment that can be restored.
    pub id: String,
    /// The ID of the server that has written it.
    pub server: String,
    /// Why that is not the last state of the current server.
    pub outdated_because: Option<String>,
    /// Whether the cause is that the last state has lost an object.
    pub is_last_damaged: bool,
    /// It has every write that was acknowledged before this time, except in `delays` and in the files that it lacks.
    pub captured_at: Timestamp,
    /// The files that it has in an earlier state.
    pub delays: Vec<Delay>,
    /// The paths of the files that it lacks because the server could not copy them.
    pub omissions: Vec<String>,
    /// The paths of the files that it lacks because they are new.
    pub pending: Vec<String>,
    /// The newest backup without omissions that can be restored.
    pub complete_backup: Option<String>,
    /// The newest scheduled backup of the current server that can be restored.
    pub last_backup: Option<ScheduledBackup>,
    /// The time of the first moment that can be restored.
    pub first_moment_at: Option<Timestamp>,
    /// The last moment that can be restored.
    pub last_moment: Option<String>,
    /// The gaps between these two moments, oldest first.
    pub gaps: Vec<Gap>,
}

/// A backup that is neither temporary nor a checkpoint.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ScheduledBackup {
    /// Its ID.
    pub id: String,
    /// When it started.
    pub started_at: Timestamp,
    /// The ID of the key that encrypts it.
    pub key_id: String,
    /// The number of its omissions.
    pub omitted_files: usize,
}

/// The part of a [`Survey`] that `admin backup list` prints.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct RestoreSummary {
    /// The newest backup or moment that can be restored.
    pub id: Option<String>,
    /// It has all writes before this time.
    pub complete_until: Option<Timestamp>,
    /// The reason why a restore fails unless the user names a state.
    pub problem: Option<String>,
    /// As in [`Survey::damaged`].
    pub damaged: BTreeMap<String, String>,
    /// As in [`RestorePlan::gaps`].
    pub gaps: Vec<Gap>,
}

impl Survey {
    /// Returns the plan of a restore that names no server.
    ///
    /// # Errors
    /// If nothing can be restored, or the repository has unrelated servers.
    pub fn plan(&self) -> Result<&RestorePlan> {
        if self.plans.len() > 1 {
            return Err(needs_choice(self.plans.iter().map(|(server, plan)| match plan {
                Some(plan) => (server.as_str(), format!("`--backup {}`", plan.id)),
                None => (server.as_str(), "no intact backup".to_owned()),
            })));
        }
        let problem = self.problem.as_deref().unwrap_or(NO_BACKUPS).to_owned();
        match self.plans.values().next() {
            Some(Some(plan)) => Ok(plan),
            Some(None) => Err(Error::DamagedBackup(problem)),
            None => Err(Error::Repository(problem)),
        }
    }

    /// Describes the result of [`Self::plan`].
    pub fn summary(&self) -> RestoreSummary {
        let damaged = self.damaged.clone();
        match self.plan() {
            Ok(plan) => RestoreSummary {
                id: Some(plan.id.clone()),
                complete_until: Some(plan.complete_until()),
                problem: plan.outdated_because.clone().or_else(|| plan.describe_absent_files()),
                damaged,
                gaps: plan.gaps.clone(),
            },
            Err(error) => RestoreSummary { problem: Some(error.to_string()), damaged, ..RestoreSummary::default() },
        }
    }
}

impl RestorePlan {
    /// Returns the time before which the restore has every write. A file that the host has lost has no later one.
    pub fn complete_until(&self) -> Timestamp {
        let delays = self.delays.iter().filter(|delay| !delay.is_missing_on_host());
        delays.map(|delay| delay.since).fold(self.captured_at, Timestamp::min)
    }

    /// Whether the restore gives a moment.
    pub fn is_moment(&self) -> bool {
        self.last_moment.as_ref() == Some(&self.id)
    }

    /// Returns `None` if the restore has all files.
    pub fn describe_absent_files(&self) -> Option<String> {
        let first = self.omissions.iter().chain(&self.pending).next()?;
        let count = self.omissions.len() + self.pending.len();
        Some(format!("{} lacks {count} file(s), such as {}", self.id, first.escape_debug()))
    }
}

/// A backup or a moment of which the repository has a trace.
struct State {
    id: String,
    /// `None` for a timeline that has left only its packs.
    server: Option<String>,
    condition: Condition,
}

enum Condition {
    Backup(Box<BackupInfo>),
    Moment,
    /// An inspection has found this damage.
    Damaged(String),
    /// It cannot be restored, for this reason.
    Unusable(String),
    /// Its time is in the future, so the times do not show whether it is the server's newest state.
    Postdated,
}

impl State {
    fn problem(&self) -> Option<&str> {
        match &self.condition {
            Condition::Damaged(reason) | Condition::Unusable(reason) => Some(reason.as_str()),
            Condition::Postdated => Some("the newest state is dated in the future"),
            Condition::Backup(_) | Condition::Moment => None,
        }
    }

    fn backup(&self) -> Option<&BackupInfo> {
        match &self.condition {
            Condition::Backup(info) => Some(info.as_ref()),
            _ => None,
        }
    }

    fn is_moment(&self) -> bool {
        matches!(self.condition, Condition::Moment)
    }
}

/// Determines what a restore gives now.
pub(super) fn survey(session: &Session) -> Result<Survey> {
    match survey_once(session)? {
        // Pruning may have moved or deleted an object between two listings.
        (_, true) => Ok(survey_once(session)?.0),
        (survey, false) => Ok(survey),
    }
}

/// Also returns whether it has found damage.
fn survey_once(session: &Session) -> Result<(Survey, bool)> {
    let changes = lost::list_changes(session)?;
    let moments = session.objects.wait(session.objects.list(MOMENTS))?;
    let (mut inspection, history) = Inspection::with_moments(session, &moments)?;
    inspection.add_listing(CHANGES, &changes);
    let lineages = session.lineages()?;
    let mut states = all_states(session, &changes, &history)?;
    let servers: Vec<String> = current_servers(&states, &lineages).into_iter().map(str::to_owned).collect();

    let mut plans = BTreeMap::new();
    for server in servers {
        let mut plan = select_intact(&mut inspection, &history, &mut states, &lineages, &server)?;
        if let Some(plan) = &mut plan {
            let mut restorable = stored_moments(&history, &moments);
            let ancestry = lineages.ancestry(&server);
            restorable.retain(|(moment, _)| {
                let is_readable = session.key(&moment.key_id).is_ok() && !inspection.damage().contains_key(&moment.id);
                let is_included = plan.last_moment.as_ref().is_some_and(|last| moment.id <= *last);
                is_readable && is_included && ancestry.contains(&moment.server, moment.time)
            });
            plan.first_moment_at = restorable.first().map(|(moment, _)| moment.time);
            plan.gaps = gaps::find(&restorable);
        }
        plans.insert(server, plan);
    }
    let listed: BTreeSet<String> = history.backups.iter().map(|backup| backup.id.clone()).collect();
    let mut damaged = inspection.damage().clone();
    damaged.retain(|id, _| listed.contains(id));
    let survey = Survey { plans, problem: newest_problem(&states), damaged, listed };
    Ok((survey, !inspection.damage().is_empty()))
}

/// Like [`survey`], for a restore that leaves out damaged files. It inspects nothing, so the plan has only its IDs.
pub(super) fn newest_listed(session: &Session) -> Result<RestorePlan> {
    let changes = lost::list_changes(session)?;
    let states = all_states(session, &changes, &session.history()?)?;
    let lineages = session.lineages()?;
    let mut survey = Survey { problem: newest_problem(&states), ..Survey::default() };
    for server in current_servers(&states, &lineages) {
        survey.plans.insert(server.to_owned(), select(&states, &lineages, server));
    }
    survey.plan().cloned()
}

/// Returns the last backup and the last moment after the state `id` of `server`, of that server and of each one that
/// has inherited that state. It inspects nothing. An unusable state is included if it is its server's last, so that the
/// caller fails to read it, and can report that.
pub(super) fn last_successors(session: &Session, server: &str, id: &str) -> Result<BTreeSet<String>> {
    let Some(time) = exact_time_of(id) else { return Ok(BTreeSet::new()) };
    let mut states = states(session, &session.history()?)?;
    states.retain(|state| state.id.as_str() > id);
    states.sort_by(|first, second| first.id.cmp(&second.id));
    let mut last = BTreeMap::new();
    let mut last_usable = BTreeMap::new();
    let lineages = session.lineages()?;
    for state in &states {
        let Some(writer) = &state.server else { continue };
        last.insert(writer, &state.id);
        if state.problem().is_none() {
            last_usable.insert((writer, state.is_moment()), &state.id);
        }
    }
    let usable = last_usable.into_iter().map(|((writer, _), id)| (writer, id));
    let successors = usable.chain(last).filter(|(writer, _)| lineages.ancestry(writer).contains(server, time));
    Ok(successors.map(|(_, id)| id.clone()).collect())
}

/// Returns the ID of the last moment that has no write after `time`.
pub(super) fn moment_at(session: &Session, time: Timestamp) -> Result<String> {
    let history = session.history()?;
    let states = states(session, &history)?;
    let lineages = session.lineages()?;
    let find = |server: &str| session.moment_at(&history, &lineages.ancestry(server), time);
    match Vec::from_iter(current_servers(&states, &lineages))[..] {
        [] if history.moments.is_empty() => Err(Error::NoSuchMoment(super::timeline::NO_MOMENTS.to_owned())),
        [] => Err(Error::Repository(newest_problem(&states).unwrap_or_else(|| NO_BACKUPS.to_owned()))),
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
        let id = info.id.clone();
        let server = Some(info.server().to_owned());
        // A handle with other keys may have read the manifest.
        let condition = match session.key(&info.key_id) {
            Ok(_) => Condition::Backup(Box::new(info)),
            Err(error) => Condition::Unusable(error.to_string()),
        };
        states.push(State { id, server, condition });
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

/// Like [`states`], with the lost timelines, and oldest first.
fn all_states(session: &Session, changes: &[Object], history: &History) -> Result<Vec<State>> {
    let mut states = states(session, history)?;
    for (UnreadableBackup { id, reason }, server) in lost::find_in(session, changes, history)? {
        states.push(State { id, server, condition: Condition::Unusable(reason) });
    }
    states.sort_by(|first, second| first.id.cmp(&second.id));
    mark_postdated(&mut states, Timestamp::now() + MAX_CLOCK_ERROR);
    Ok(states)
}

/// Marks the usable states after `limit`, unless all those of their server are. Then this host's clock may be wrong.
fn mark_postdated(states: &mut [State], limit: Timestamp) {
    let mut servers_in_past = BTreeSet::new();
    for state in states.iter_mut().filter(|state| state.problem().is_none()) {
        if exact_time_of(&state.id).is_none_or(|time| time <= limit) {
            servers_in_past.insert(state.server.clone());
        } else if servers_in_past.contains(&state.server) {
            state.condition = Condition::Postdated;
        }
    }
}

/// Returns the moments that a checkpoint leads to, oldest first.
fn stored_moments<'a>(history: &'a History, listed: &[Object]) -> Vec<gaps::Stored<'a>> {
    let mut upload_times = HashMap::new();
    for object in listed {
        if let Some((id, _)) = object.name.split_once('.') {
            upload_times.insert(id, object.written_at);
        }
    }
    history.restorable().filter_map(|moment| Some((moment, *upload_times.get(moment.id.as_str())?))).collect()
}

/// Returns the current server of each lineage that has something to restore. Others may have keys of their own.
fn current_servers<'a>(states: &'a [State], lineages: &'a Lineages) -> BTreeSet<&'a str> {
    let usable = states.iter().filter(|state| state.problem().is_none());
    let servers: BTreeSet<&str> = usable.filter_map(|state| state.server.as_deref()).collect();
    servers.into_iter().map(|server| lineages.current(server)).collect()
}

/// Repeats [`select`] until each state in the plan is intact, and marks the damaged ones.
fn select_intact(
    inspection: &mut Inspection<'_>,
    history: &History,
    states: &mut [State],
    lineages: &Lineages,
    current: &str,
) -> Result<Option<RestorePlan>> {
    loop {
        let Some(mut plan) = select(states, lineages, current) else { return Ok(None) };
        let mut backups = vec![plan.complete_backup.clone(), plan.last_backup.as_ref().map(|last| last.id.clone())];
        if !plan.is_moment() {
            backups.push(Some(plan.id.clone()));
        }
        for backup in &history.backups {
            if backups.iter().flatten().any(|id| *id == backup.id) {
                inspection.backup(backup)?;
            }
        }
        let content = match &plan.last_moment {
            Some(moment) => inspection.moment(history, moment)?,
            None => None,
        };

        let mut is_intact = true;
        for state in states.iter_mut().filter(|state| state.problem().is_none()) {
            if let Some(reason) = inspection.damage().get(&state.id) {
                state.condition = Condition::Damaged(reason.clone());
                is_intact = false;
            }
        }
        if !is_intact {
            continue;
        }
        if let Some(content) = content
            && plan.is_moment()
        {
            plan.captured_at = content.captured_at;
            plan.delays = content.delays;
            plan.omissions = content.omissions;
            plan.pending = content.pending;
        }
        return Ok(Some(plan));
    }
}

/// `states` has the oldest first. Returns `None` if no server of the lineage has a usable one.
fn select(states: &[State], lineages: &Lineages, current: &str) -> Option<RestorePlan> {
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
    let mut plan = RestorePlan { id: newest.id.clone(), server: newest.server.clone()?, ..RestorePlan::default() };
    if let Some(state) = unusable {
        plan.outdated_because = Some(match state.condition {
            Condition::Postdated => format!("{} is dated in the future, so it may not be the last state", state.id),
            _ => format!("the newer {} cannot be restored: {}", state.id, state.problem()?),
        });
        plan.is_last_damaged = matches!(state.condition, Condition::Damaged(_));
    } else if !is_own {
        let reason = format!("server {current} has replaced the one that wrote {}, but has no backup", newest.id);
        plan.outdated_because = Some(reason);
    } else if let Some(cluster) = newest.backup().and_then(|info| info.replaced_cluster.as_ref()) {
        let reason = format!(
            "{} has the cluster {cluster} as it was before a restore in place, whose result no backup has",
            newest.id
        );
        plan.outdated_because = Some(reason);
    }
    if let Some(info) = newest.backup() {
        plan.captured_at = info.created_at;
        plan.omissions = info.omissions.iter().map(|omission| omission.path.clone()).collect();
    }
    // The newest state is in no span if the clock of a predecessor was ahead.
    if newest_first.is_empty() {
        newest_first.push(newest);
    }
    let backups = || newest_first.iter().filter_map(|state| state.backup());
    plan.complete_backup = backups().find(|info| info.omissions.is_empty()).map(|info| info.id.clone());
    plan.last_backup =
        backups().find(|info| !info.is_temporary && info.server() == current).map(|info| ScheduledBackup {
            id: info.id.clone(),
            started_at: info.created_at,
            key_id: info.key_id.clone(),
            omitted_files: info.omissions.len(),
        });
    plan.last_moment = newest_first.iter().find(|state| state.is_moment()).map(|state| state.id.clone());
    Some(plan)
}

fn needs_choice<'a>(choices: impl Iterator<Item = (&'a str, String)>) -> Error {
    let choices: Vec<String> = choices.map(|(server, choice)| format!("server {server} has {choice}")).collect();
    Error::Repository(format!(
        "the repository has the backups of {} unrelated servers, so choose one: {}",
        choices.len(),
        choices.join("; ")
    ))
}

fn newest_problem(states: &[State]) -> Option<String> {
    let unusable = states.iter().filter(|state| state.problem().is_some());
    unusable.max_by_key(|state| &state.id)?.problem().map(str::to_owned)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::repository::timeline::tests::id;

    #[test]
    fn a_state_from_the_future_is_doubted_only_if_its_server_has_an_earlier_one() {
        let mut states = [(10, 'a'), (90, 'a'), (95, 'b')].map(|(second, server)| State {
            id: id(second, server),
            server: Some(server.to_string()),
            condition: Condition::Moment,
        });
        mark_postdated(&mut states, Timestamp::from_second(50).unwrap());
        assert_eq!(states.each_ref().map(State::is_moment), [true, false, true]);
    }
}
