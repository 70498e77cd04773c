//! Follows deployments: what they do, for how long, and what they wait for.

use super::{FAILED, Records, Result, UNDER_WAY, say, trouble};
use crate::incarnation::target_of;
use crate::service::{Now, Waiting};
use idunn_promotion::{Failure, Kind, Outcome, Phase, State, Transaction};
use idunn_runtime::Name;
use os_linux::termination::Termination;
use std::io::IsTerminal;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::{Duration, Instant};

/// Between looks.
const PAUSE: Duration = Duration::from_millis(50);

/// Following stops when a release has crashed this often with the write lease.
const MAX_CRASHES: u32 = 2;

/// What shells expect of a command that Ctrl-C ended.
const INTERRUPTED: i32 = 130;

/// What is waited for longer than this is worth a line.
const WORTH_A_LINE: Duration = Duration::from_secs(1);

/// Prints what happens until all are over or the time is, counted from `begin`. Answers whether each reached its goal, as far
/// as it is over.
pub(super) fn follow(records: &Records, ids: &[Name], begin: Instant, limit: Duration) -> Result<Vec<Option<bool>>> {
    let terminal = std::io::stdout().is_terminal();
    let mut lines: Vec<Line> = ids.iter().map(|id| Line::new(id.clone())).collect();
    loop {
        let mut live = String::new();
        for line in lines.iter_mut().filter(|line| line.ended.is_none()) {
            let news = line.look(records, begin)?;
            if !news.is_empty() {
                say(&format!("{}{news}", if terminal { "\r\x1b[2K" } else { "" }))?;
            }
            live = format!("{:7.1}s  {} {}", begin.elapsed().as_secs_f32(), line.id, line.text());
        }
        let over = begin.elapsed() >= limit;
        if over || lines.iter().all(|line| line.ended.is_some()) {
            if lines.iter().any(|line| line.ended.is_none()) {
                say("\nthe time to wait is over; the deployment goes on, and `idunn status` shows it\n")?;
            }
            return Ok(lines.iter().map(|line| line.ended).collect());
        }
        if lines.iter().all(|line| line.ended.is_some() || line.crashes >= MAX_CRASHES) {
            say(
                "not waiting any longer; the service accepts no writes while the daemon keeps retrying, and `idunn status` shows it\n",
            )?;
            return Ok(lines.iter().map(|line| line.ended).collect());
        }
        if terminal {
            // Longer lines would leave their beginnings on the screen.
            let width = rustix::termios::tcgetwinsize(std::io::stdout()).map_or(80, |size| usize::from(size.ws_col));
            say(&format!("\r\x1b[2K{}", live.chars().take(width.saturating_sub(1)).collect::<String>()))?;
        }
        std::thread::sleep(PAUSE);
    }
}

/// Ctrl-C, which ends this command but nothing that it ordered.
pub(super) struct Interruption(Arc<Mutex<Left>>);

/// What an interrupted command leaves.
#[derive(Default)]
struct Left {
    ordered: Vec<Name>,
    /// Targets that it would have come to later.
    later: Vec<Name>,
}

impl Interruption {
    /// Call it before the first thread starts.
    pub(super) fn catch() -> Result<Self> {
        let termination = Termination::catch()?;
        let shared = Arc::<Mutex<Left>>::default();
        let left = shared.clone();
        std::thread::spawn(move || {
            termination.wait();
            let Left { ordered, later } = &*left.lock().unwrap_or_else(PoisonError::into_inner);
            for id in ordered {
                eprint!("\n{id} goes on: `idunn status` shows it, and `idunn cancel {id}` calls it off");
            }
            for target in later {
                eprint!("\n{target} was not ordered: the same command goes on with it");
            }
            eprintln!();
            std::process::exit(INTERRUPTED);
        });
        Ok(Self(shared))
    }

    /// These were ordered, and go on without this command; the targets that come `later` do not.
    pub(super) fn leaves(&self, ids: &[Name], later: Vec<Name>) {
        *self.0.lock().unwrap_or_else(PoisonError::into_inner) = Left { ordered: ids.to_vec(), later };
    }
}

/// What the caller's shell is told of deployments that were followed.
pub(super) fn code(ended: &[Option<bool>]) -> u8 {
    match ended {
        _ if ended.contains(&None) => UNDER_WAY,
        _ if ended.contains(&Some(false)) => FAILED,
        _ => 0,
    }
}

/// One deployment as it was told last.
struct Line {
    id: Name,
    phase: &'static str,
    waiting: Vec<Waiting>,
    since: Instant,
    told: bool,
    /// How often this deployment, or the one that it waits for, has crashed with the write lease.
    crashes: u32,
    /// The warning about an unenforced lease. Saved early, because the daemon drops the plan of a failed first release.
    unenforced: Option<String>,
    /// Whether it reached its goal.
    ended: Option<bool>,
}

impl Line {
    fn new(id: Name) -> Self {
        Self {
            id,
            phase: "",
            waiting: Vec::new(),
            since: Instant::now(),
            told: true,
            crashes: 0,
            unenforced: None,
            ended: None,
        }
    }

    fn text(&self) -> String {
        let on: Vec<&str> = self.waiting.iter().map(|waiting| waiting.what.as_str()).collect();
        if on.is_empty() { self.phase.to_owned() } else { format!("{}: {}", self.phase, on.join("; ")) }
    }

    /// Looks at what is new, and says it in whole lines.
    fn look(&mut self, records: &Records, begin: Instant) -> Result<String> {
        let target = target_of(&self.id).unwrap_or_else(|| self.id.clone());
        let state = records.control.target(&target)?;
        let time = begin.elapsed().as_secs_f32();
        let transaction = state.as_ref().and_then(|state| state.transactions().find(|tx| tx.id == self.id));
        let ended = match transaction {
            Some(tx) if tx.phase == Phase::Complete => Some(tx.clone()),
            Some(_) => None,
            None if state.as_ref().is_some_and(|state| state.queue.iter().any(|waits| waits.id == self.id)) => None,
            None => match records.history.list()?.into_iter().find(|past| past.transaction.id == self.id) {
                Some(past) => Some(past.transaction),
                None => {
                    self.ended = Some(false);
                    return Ok(format!("{time:7.1}s  {} was called off before it began\n", self.id));
                }
            },
        };
        if self.unenforced.is_none()
            && let Some(sealed) = transaction.or(ended.as_ref()).and_then(|tx| tx.sealed)
        {
            self.unenforced = trouble::unenforced_lease(records, &target, &sealed.release);
        }
        if let Some(tx) = ended {
            self.ended = Some(matches!(tx.outcome, Some(Outcome::Admitted | Outcome::Unchanged)));
            let caveat =
                self.unenforced.take().filter(|_| self.ended == Some(false) && tx.slot.is_some() && !tx.leased);
            let caveat = caveat
                .map(|text| format!("          the state may have changed, because {text}\n"))
                .unwrap_or_default();
            let output = trouble::last_output(records, &target, &tx)
                .or_else(|| rollback_commit(records, &target, &tx))
                .unwrap_or_default();
            return Ok(format!("{time:7.1}s  {} {}\n{caveat}{output}", self.id, outcome(&tx)));
        }
        let phase = transaction.map_or("waits for its turn", |tx| doing(tx.phase));
        let mut news = String::new();
        let crashed = state.as_ref().and_then(|state| state.deployment.as_ref()).filter(|tx| tx.crashed_with_lease());
        if let Some(advice) = state.as_ref().and_then(trouble::crash_with_lease).filter(|_| self.crashes == 0) {
            news = format!("{time:7.1}s  {advice}\n");
        }
        self.crashes = crashed.map_or(0, |tx| tx.attempt - 1);
        let waiting = state.map(|state| Now::of(&records.paths.live(&target), &state).waiting).unwrap_or_default();

        if phase != self.phase {
            self.phase = phase;
            news += &format!("{time:7.1}s  {} {phase}\n", self.id);
        }
        if waiting != self.waiting {
            (self.waiting, self.since, self.told) = (waiting, Instant::now(), false);
        } else if !self.told && self.since.elapsed() >= WORTH_A_LINE {
            self.told = true;
            for Waiting { what, command } in &self.waiting {
                let help = command.as_ref().map(|command| format!("  (try: {command})")).unwrap_or_default();
                news += &format!("{time:7.1}s  {} {phase}: {what}{help}\n", self.id);
            }
        }
        Ok(news)
    }
}

/// Names the commit that a successful rollback restored.
fn rollback_commit(records: &Records, target: &Name, tx: &Transaction) -> Option<String> {
    let sealed = tx.sealed.filter(|_| tx.kind == Kind::Rollback && tx.outcome == Some(Outcome::Admitted))?;
    Some(format!(
        "          rolled back to commit {}\n",
        records.built.get(target, &sealed.release).ok()?.facts.revision
    ))
}

/// What a deployment does in a phase.
pub(super) fn doing(phase: Phase) -> &'static str {
    match phase {
        Phase::Sealing => "builds",
        Phase::Starting => "starts",
        Phase::Warming => "warms up",
        Phase::Fencing => "takes over writing",
        Phase::Leasing => "gets the write lease",
        Phase::AwaitingReady => "gets ready",
        Phase::Routing => "takes over the route",
        Phase::Committing => "proves itself once more",
        Phase::Draining => "serves its clients to the end",
        Phase::Ending => "ends",
        Phase::Removing => "is removed",
        Phase::Aborting => "is given up",
        Phase::Complete => "is over",
    }
}

/// How a transaction ended, to follow its name.
pub(super) fn outcome(tx: &Transaction) -> String {
    let what = match (tx.kind, tx.taken) {
        (Kind::Down, _) => "`idunn status` says whether the service goes on",
        (Kind::Remove, _) => "what was removed stays removed",
        (_, None) => "what ran before was not changed",
        _ if tx.leased => "the candidate held the write lease, and its writes were not undone",
        _ => "all is as it was before",
    };
    match &tx.outcome {
        Some(Outcome::Admitted) if tx.kind == Kind::Down => "is over: the service is down".to_owned(),
        Some(Outcome::Admitted) if tx.kind == Kind::Remove => "is over: nothing of it runs or is remembered".to_owned(),
        Some(Outcome::Admitted) => "is admitted".to_owned(),
        Some(Outcome::Unchanged) if tx.kind == Kind::Down => "changes nothing: the service was down already".to_owned(),
        Some(Outcome::Unchanged) => {
            "brings nothing new: what is admitted was made from the same (`--again` deploys it all the same)".to_owned()
        }
        Some(Outcome::FailedBeforeFencing(failure) | Outcome::FailedAfterFencing(failure)) => {
            format!("failed: {failure}\n          {what}{}", hint(tx, failure))
        }
        None => "is under way".to_owned(),
    }
}

/// Where more is to be found.
fn hint(tx: &Transaction, failure: &Failure) -> String {
    let target = target_of(&tx.id).map(|target| target.to_string()).unwrap_or_default();
    match failure {
        Failure::Build(_) | Failure::Migration(_) => format!("; `idunn logs {target} --build` has the whole log"),
        Failure::Exited(_) | Failure::Unhealthy | Failure::Deadline(_) | Failure::Unproven(..) => {
            format!("; `idunn logs {target}` has what it said")
        }
        _ => String::new(),
    }
}

/// What a target does, for one line of the status.
pub(super) fn summary(state: &State) -> String {
    let mut parts: Vec<String> = state
        .transactions()
        .map(|tx| format!("{} {}", tx.id, if tx.phase == Phase::Complete { "drains" } else { doing(tx.phase) }))
        .collect();
    if !state.queue.is_empty() {
        parts.push(format!("{} waiting", state.queue.len()));
    }
    parts.join(", ")
}
