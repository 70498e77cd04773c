//! The world around the pure core: processes, locks, files and a proxy, cheap enough to end it a hundred thousand times.

use crate::random::Random;
use idunn_promotion::{
    Answer, Build, Deadlines, Effect, Grant, Health, Membership, Migration, Missing, Observed, Outcome, Owner,
    Preflight, Presence, Process, Product, Progress, Projected, Reading, Rollout, Sealed, Seen, State, Stop, Terms,
    Time, Transaction, Tried, Verdict, Via, WriteLease,
};
use idunn_runtime::{Digest, Name};
use std::time::Duration;

/// How a release behaves.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Nature {
    Good,
    CannotBeBuilt,
    RouteRefused,
    EndsAtOnce,
    NeverAnswers,
    SaysItFailed,
    NeverReady,
    EndsWithLease,
    /// Writes on until it is stopped, whatever becomes of its lease.
    KeepsLock,
    /// Says that it is active and has the lease, from the beginning.
    Lies,
    EndsNowAndThen,
    /// Expects state that is not as the release before wrote it.
    Migrates,
    CannotMigrate,
    /// Does not serve with what was made of the state.
    MigratesInVain,
    /// An unmodified program: not warm during its trial run, and started only once its supervisor holds the lock.
    Supervised,
    /// Writes whenever its state is mounted writable, without taking the lock first.
    WritesEarly,
}

const NATURES: [Nature; 16] = [
    Nature::Supervised,
    Nature::WritesEarly,
    Nature::Good,
    Nature::CannotBeBuilt,
    Nature::RouteRefused,
    Nature::EndsAtOnce,
    Nature::NeverAnswers,
    Nature::SaysItFailed,
    Nature::NeverReady,
    Nature::EndsWithLease,
    Nature::KeepsLock,
    Nature::Lies,
    Nature::EndsNowAndThen,
    Nature::Migrates,
    Nature::CannotMigrate,
    Nature::MigratesInVain,
];

/// A rule that the world breaks, to see that it is noticed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Broken {
    Nothing,
    /// The lock of the write lease is said to be free while somebody holds it.
    Lock,
    /// Every answer to a challenge says what is hoped for.
    Answers,
    /// The proxy is said to lead nowhere while nobody serves.
    Route,
    /// State is said to be as the candidate expects it, whatever it is.
    State,
    /// State is mounted writable from the start.
    Mount,
}

#[derive(Clone, Debug)]
struct Running {
    member: Membership,
    release: Digest,
    nature: Nature,
    runs: bool,
    /// How often it had a processor.
    age: u32,
    /// The number of the lease under which it holds the lock.
    locked: Option<u64>,
    /// How many entries it knows of the journal.
    journal: u64,
    /// It has answered that it is active.
    proved: bool,
    /// The stable endpoint has led to it.
    served: bool,
    /// It runs, keeps what it has, and does nothing more.
    hangs: bool,
    /// Its state is mounted writable.
    writable: bool,
    /// Its age when it last took the lock; zero if it never did.
    locked_at: u32,
}

/// A release that was, or could be, deployed.
#[derive(Clone, Copy, Debug)]
struct Release {
    sealed: Sealed,
    nature: Nature,
}

/// State that was brought forward for a candidate.
#[derive(Clone, Debug)]
struct Copied {
    instance: Digest,
    transaction: Name,
    /// How many entries of the journal it has, or why there is none.
    journal: Result<u64, String>,
}

/// Everything outside the daemon's memory.
pub(super) struct World {
    pub(super) now: Time,
    pub(super) store: State,
    pub(super) broken: Broken,
    /// What was admitted behaves well from now on.
    pub(super) calm: bool,
    pub(super) stop: Option<Stop>,
    pub(super) brake: Stop,
    /// What other targets do not provide.
    pub(super) missing: Vec<Missing>,
    /// Whether Odin answers.
    pub(super) odin: bool,
    /// The verdict of a managed Odin, if the host has one.
    pub(super) verdict: Option<Verdict>,
    /// Whether all clients have left whoever does not serve any more.
    pub(super) left: bool,
    /// Until then, in milliseconds since the boot, nobody answers in time.
    slow_until: u64,
    processes: Vec<Running>,
    pub(super) record: Option<Grant>,
    pub(super) route: Option<Membership>,
    link: Option<Digest>,
    releases: Vec<Digest>,
    workspaces: Vec<Name>,
    projection: Vec<Projected>,
    journal: u64,
    copies: Vec<Copied>,
    /// The transactions to whose candidates clients were led.
    led: Vec<Name>,
    known: Vec<Release>,
    boots: u64,
}

/// What the daemon remembers: lost when it ends.
#[derive(Default)]
pub(super) struct Memory {
    pub(super) observed: Observed,
    build: Option<Build>,
}

/// A stop that says something.
pub(super) fn stop(reading: Reading) -> Stop {
    Stop { owner: Owner::Operator, reading, clear: String::new() }
}

impl World {
    pub(super) fn new(broken: Broken) -> Self {
        let now = Time { boot: Digest::from_bytes([0; 32]), up_millis: 1_000_000, unix_millis: 0 };
        Self {
            now,
            store: State::new("target".parse().unwrap(), now),
            broken,
            calm: false,
            stop: None,
            brake: stop(Reading::Absent),
            missing: Vec::new(),
            odin: true,
            verdict: None,
            left: false,
            slow_until: 0,
            processes: Vec::new(),
            record: None,
            route: None,
            link: None,
            releases: Vec::new(),
            workspaces: Vec::new(),
            projection: Vec::new(),
            journal: 0,
            copies: Vec::new(),
            led: Vec::new(),
            known: Vec::new(),
            boots: 0,
        }
    }

    /// Adds a release that the next build will make.
    pub(super) fn offer(&mut self, terms: Terms, nature: Nature) {
        let mut release = [1; 32];
        release[..8].copy_from_slice(&(self.known.len() as u64).to_le_bytes());
        let release = Digest::from_bytes(release);
        self.known.push(Release { sealed: Sealed { release, plan: release, terms }, nature });
    }

    /// What serves or is shown, by when it was offered.
    pub(super) fn shows(&self) -> Option<usize> {
        let sealed = self.store.admitted.map(|admitted| admitted.sealed);
        let shown = sealed.or(self.store.site.map(|site| site.shown))?;
        self.known.iter().position(|made| made.sealed.release == shown.release)
    }

    pub(super) fn offer_any(&mut self, random: &mut Random, terms: Terms) {
        let nature = if random.one_in(2) { Nature::Good } else { NATURES[random.below(NATURES.len())] };
        self.offer(terms, nature);
    }

    pub(super) fn pass(&mut self, time: Duration) {
        let millis = u64::try_from(time.as_millis()).unwrap();
        self.now.up_millis += millis;
        self.now.unix_millis = self.now.unix_millis.wrapping_add(millis);
    }

    pub(super) fn reboot(&mut self) {
        self.boots += 1;
        let mut boot = [0; 32];
        boot[..8].copy_from_slice(&self.boots.to_le_bytes());
        self.now.boot = Digest::from_bytes(boot);
        self.now.up_millis = 20_000;
        self.slow_until = 0;
        self.processes.clear();
    }

    /// The host has too much to do for a while, once in a boot.
    pub(super) fn be_slow(&mut self) {
        if self.slow_until == 0 {
            self.slow_until = self.now.up_millis + 60_000;
        }
    }

    pub(super) fn hang(&mut self, which: usize) {
        if let Some(process) = self.processes.get_mut(which) {
            process.hangs = true;
        }
    }

    pub(super) fn end_what_hangs(&mut self) {
        for process in self.processes.iter_mut().filter(|process| process.hangs) {
            (process.runs, process.locked) = (false, None);
        }
    }

    /// What has to be true when a restart begins: it takes nothing from a service that is well.
    pub(super) fn check_restart(&self) -> Result<bool, String> {
        let admitted = self.store.admitted.map(|admitted| admitted.member);
        match self.processes.iter().find(|process| process.runs && Some(process.member) == admitted) {
            Some(process) if !process.hangs => Err(format!("{:?} is well and was restarted", process.member)),
            running => Ok(running.is_some()),
        }
    }

    pub(super) fn kill(&mut self, which: usize) {
        if let Some(process) = self.processes.get_mut(which) {
            process.runs = false;
            process.locked = None;
        }
    }

    pub(super) fn kill_instance(&mut self, instance: Digest) {
        if let Some(which) = self.processes.iter().position(|process| process.member.instance == instance) {
            self.kill(which);
        }
    }

    pub(super) fn runs(&self, instance: Digest) -> bool {
        self.processes.iter().any(|process| process.runs && process.member.instance == instance)
    }

    /// Every process goes on a little.
    pub(super) fn tick(&mut self, random: &mut Random) -> Result<(), String> {
        let admitted = self.store.admitted.map(|admitted| admitted.sealed.release);
        for process in self.processes.iter_mut().filter(|process| process.runs) {
            process.age += 1;
            let well = self.calm && admitted == Some(process.release) && process.nature != Nature::KeepsLock;
            let nature = if well { Nature::Good } else { process.nature };
            let ends = match nature {
                Nature::EndsAtOnce => process.age > 1,
                Nature::EndsWithLease => process.locked.is_some(),
                Nature::EndsNowAndThen => random.one_in(12),
                _ => false,
            };
            if ends {
                process.runs = false;
                process.locked = None;
                continue;
            }
            if process.hangs {
                continue;
            }
            let lease = self.record.filter(|lease| lease.instance == process.member.instance).map(|lease| lease.epoch);
            if process.nature == Nature::WritesEarly
                && process.writable
                && process.locked_at == 0
                && self.store.transactions().any(|tx| tx.instance == process.member.instance && tx.is_reversible())
            {
                return Err(format!("{:?} wrote while its deployment counted as reversible", process.member));
            }
            if lease.is_some() && process.locked.is_none() {
                process.locked_at = process.age;
                process.locked = lease;
                process.journal = self.journal;
                if let Some(transaction) = wants_migration(&self.store, process.release, process.nature) {
                    // It is the first of its transaction that writes, or one before it was.
                    match self.copies.iter_mut().find(|copied| copied.transaction == transaction.id) {
                        Some(Copied { journal: Ok(copied), .. }) if *copied == self.journal => *copied = u64::MAX,
                        Some(Copied { journal: Ok(u64::MAX), .. }) => {}
                        copied => return Err(format!("{:?} writes to {copied:?}", process.member)),
                    }
                }
            } else if lease.is_some() {
                process.locked = lease;
            } else if process.nature != Nature::KeepsLock && random.one_in(2) {
                process.locked = None;
            }
            // Who holds the lock may be in the middle of a write, also when its lease is gone.
            if process.locked.is_some() && random.one_in(2) {
                if process.journal != self.journal {
                    return Err(format!("an acknowledged write is lost: {:?} did not know of it", process.member));
                }
                self.journal += 1;
                process.journal = self.journal;
            }
        }
        self.check()
    }

    /// What has to be true when the daemon gives something up: nobody loses what clients may have written.
    pub(super) fn check_return(&self, next: &State) -> Result<(), String> {
        let failed = |tx: &&Transaction| matches!(tx.outcome, Some(Outcome::FailedAfterFencing(_)));
        let Some(tx) = next.deployment.as_ref().filter(failed) else { return Ok(()) };
        let before = self.store.deployment.as_ref().filter(|before| before.id == tx.id && before.outcome.is_none());
        match before {
            Some(before) if before.leased && self.led.contains(&tx.id) => {
                Err(format!("{} was given up though clients may have written", tx.id))
            }
            _ => Ok(()),
        }
    }

    /// What has to be true at every moment.
    pub(super) fn check(&self) -> Result<(), String> {
        let mut writers = self.processes.iter().filter(|process| process.locked.is_some());
        if let (Some(one), Some(other)) = (writers.next(), writers.next()) {
            return Err(format!("two processes can write: {:?} and {:?}", one.member, other.member));
        }
        let served = self.route.and_then(|route| self.processes.iter().find(|p| p.runs && p.member.slot == route.slot));
        match served {
            Some(process) if !process.proved => {
                Err(format!("the stable endpoint leads to {:?}, which proved nothing", process.member))
            }
            _ => Ok(()),
        }
    }

    /// What has to be true when nothing is left to do.
    pub(super) fn check_rest(&self) -> Result<(), String> {
        let state = &self.store;
        let all = state.admitted;
        let admitted = all.filter(|_| state.down.is_none());
        let member = admitted.map(|admitted| admitted.member);
        let expect = |what: &str, holds: bool| if holds { Ok(()) } else { Err(format!("at rest, {what}")) };
        expect("a command is left", state.queue.is_empty() && state.deployment.is_none() && state.restart.is_none())?;
        expect("an incident is open", state.incidents.is_empty())?;
        let kept = all.map(|admitted| admitted.member);
        let others = self.processes.iter().filter(|process| Some(process.member) != kept).count();
        expect("a process is left over", others == 0)?;
        expect("a service runs that is down", member.is_some() || self.processes.iter().all(|process| !process.runs))?;
        expect("the admitted process does not run", member.is_none_or(|member| self.runs(member.instance)))?;
        expect("a process hangs", !self.processes.iter().any(|process| process.runs && process.hangs))?;
        let route = member.filter(|_| admitted.is_some_and(|admitted| admitted.sealed.terms.routed));
        expect("the stable endpoint leads elsewhere", self.route == route)?;
        let leased = admitted.is_some_and(|admitted| admitted.sealed.terms.leased);
        let holder = self.record.map(|lease| lease.instance);
        expect("the write lease is another's", holder == member.filter(|_| leased).map(|member| member.instance))?;
        let site = state.site.map(|site| site.shown.release);
        expect("the link names another release", site.is_none_or(|_| site == self.link))?;
        expect("a source tree is left over", self.workspaces.is_empty())?;
        expect("too many releases are left over", self.releases.len() <= 4)?;
        expect("Odin is shown something else", self.projection == idunn_promotion::projection(state))
    }

    /// The daemon looks at the world. Facts may come late or never, and the world goes on meanwhile.
    pub(super) fn observe(&mut self, memory: &mut Memory, random: &mut Random, messy: bool) -> Result<(), String> {
        let revision = self.store.revision;
        let seen = &mut memory.observed;
        let mut fate = if messy { random.next() } else { 0 };
        // Of four messy facts one is lost, and one is what was seen before.
        let mut arrives = |lose: &mut dyn FnMut()| {
            let (lost, late) = (fate & 7 == 1, fate & 7 == 2);
            fate >>= 3;
            if lost {
                lose();
            }
            !lost && !late
        };
        if arrives(&mut || seen.lease = None) {
            let locked = self.processes.iter().any(|process| process.locked.is_some());
            let fact = match self.record {
                Some(lease) => WriteLease::Granted(lease),
                None if locked && self.broken != Broken::Lock => WriteLease::Locked,
                None => WriteLease::Free,
            };
            seen.lease = Some(Seen { revision, fact });
        }
        if arrives(&mut || seen.processes = None) {
            let process = |process: &Running| Process { instance: process.member.instance, runs: process.runs };
            refill(&mut seen.processes, revision, self.processes.iter().map(process));
        }
        if arrives(&mut || seen.route = None) {
            let hidden = self.broken == Broken::Route
                && !self.route.is_some_and(|route| self.processes.iter().any(|p| p.runs && p.member == route));
            seen.route = Some(Seen { revision, fact: self.route.filter(|_| !hidden) });
        }
        if arrives(&mut || seen.link = None) {
            seen.link = Some(Seen { revision, fact: self.link });
        }
        if arrives(&mut || seen.releases = None) {
            refill(&mut seen.releases, revision, self.releases.iter().copied());
        }
        if arrives(&mut || seen.projection = None) {
            refill(&mut seen.projection, revision, self.projection.iter().copied());
        }
        if arrives(&mut || seen.stops = None) {
            refill(&mut seen.stops, revision, self.stop.iter().cloned());
        }
        if arrives(&mut || seen.lifecycle = None) {
            seen.lifecycle = Some(Seen { revision, fact: self.brake.clone() });
        }
        if arrives(&mut || seen.workspaces = None) {
            refill(&mut seen.workspaces, revision, self.workspaces.iter().cloned());
        }
        if arrives(&mut || seen.migration = None) {
            seen.migration = Some(Seen { revision, fact: self.migration() });
            seen.apart = Some(Seen { revision, fact: self.candidate_migrates() });
        }
        let left = self.store.draining().filter(|_| self.left);
        seen.left = left.map(|member| Seen { revision, fact: member.instance });
        seen.odin = self.verdict.clone().map(|fact| Seen { revision, fact });
        if self.odin {
            refill(&mut seen.missing, revision, self.missing.iter().cloned());
        } else {
            seen.missing = None;
        }
        match (&mut seen.build, &memory.build) {
            (Some(seen), Some(build)) => {
                seen.revision = revision;
                seen.fact.clone_from(build);
            }
            (seen, build) => *seen = build.clone().map(|fact| Seen { revision, fact }),
        }
        if let Some(build) = &mut memory.build
            && build.progress == Progress::Running
            && random.one_in(2)
        {
            let made = self.known.last().filter(|made| made.nature != Nature::CannotBeBuilt);
            build.progress = made.map_or(Progress::Failed(String::new()), |made| Progress::Sealed(made.sealed));
        }
        if messy && random.one_in(4) { self.tick(random) } else { Ok(()) }
    }

    fn candidate_migrates(&self) -> bool {
        let sealed = self.store.deployment.as_ref().and_then(|tx| tx.sealed);
        let made = self.known.iter().find(|made| sealed.is_some_and(|sealed| sealed.release == made.sealed.release));
        made.is_some_and(|made| wants_migration(&self.store, made.sealed.release, made.nature).is_some())
    }

    fn migration(&self) -> Migration {
        let Some(tx) = self.store.deployment.as_ref().filter(|_| self.broken != Broken::State) else {
            return Migration::Done;
        };
        if !self.candidate_migrates() {
            return Migration::Done;
        }
        match self.copies.iter().find(|copied| copied.instance == tx.instance) {
            None => Migration::Wanted,
            Some(Copied { journal: Ok(_), .. }) => Migration::Done,
            Some(Copied { journal: Err(why), .. }) => Migration::Failed(why.clone()),
        }
    }

    /// Makes what a candidate expects of what is there.
    fn migrate(&mut self, instance: Digest) -> Result<(), String> {
        if let Some(writer) = self.processes.iter().find(|process| process.locked.is_some()) {
            return Err(format!("two processes can write: a migration and {:?}", writer.member));
        }
        let Some(tx) = self.store.deployment.as_ref().filter(|tx| tx.instance == instance) else { return Ok(()) };
        let cannot =
            |process: &&Running| process.member.instance == instance && process.nature == Nature::CannotMigrate;
        let failed = self.processes.iter().any(|process| cannot(&process));
        let journal = if failed { Err("it cannot".to_owned()) } else { Ok(self.journal) };
        // What was made for an earlier attempt is replaced.
        self.copies.retain(|copied| copied.transaction != tx.id);
        self.copies.push(Copied { instance, transaction: tx.id.clone(), journal });
        Ok(())
    }

    /// A driver does something.
    pub(super) fn apply(&mut self, effect: &Effect, memory: &mut Memory) -> Result<(), String> {
        let revision = self.store.revision;
        match effect {
            Effect::Build(id) => {
                if !self.workspaces.contains(id) {
                    self.workspaces.push(id.clone());
                }
                memory.build = Some(Build { transaction: id.clone(), progress: Progress::Running });
            }
            Effect::Install(release) => {
                if !self.releases.contains(release) {
                    self.releases.insert(0, *release);
                }
            }
            Effect::Prune(release) => self.releases.retain(|kept| kept != release),
            Effect::RemoveWorkspace(id) => self.workspaces.retain(|kept| kept != id),
            Effect::Start { member, release } => self.start(*member, *release)?,
            Effect::Stop(instance) => self.kill_instance(*instance),
            Effect::Remove(instance) => {
                self.processes.retain(|process| process.runs || process.member.instance != *instance);
            }
            Effect::Challenge { member, via } => {
                let said = self.ask(*member, *via).ok_or("nobody answers".to_owned());
                let in_vain = u32::from(said.as_ref().map_or(true, |said| said.health == Health::Failed));
                let answer = Answer { instance: member.instance, via: *via, asked: self.now, said, in_vain };
                let answers = &mut memory.observed.answers;
                let same = |old: &Seen<Answer>| (old.fact.instance, old.fact.via) == (member.instance, *via);
                let before = answers.iter().position(same).map(|at| answers.swap_remove(at).fact);
                answers.push(Seen { revision, fact: answer.after(before.as_ref()) });
            }
            Effect::Migrate(instance) => self.migrate(*instance)?,
            Effect::Revoke => self.record = None,
            Effect::Grant(lease) => {
                for process in &mut self.processes {
                    process.writable = process.member.instance == lease.instance;
                }
                self.record = Some(*lease);
            }
            Effect::Preflight(member) => {
                let nature = self.processes.iter().find(|process| process.member == *member).map(|p| p.nature);
                let refused = (nature == Some(Nature::RouteRefused)).then(String::new);
                let preflights = &mut memory.observed.preflights;
                preflights.retain(|old| old.revision == revision && old.fact.member != *member);
                preflights.push(Seen { revision, fact: Preflight { member: *member, refused } });
            }
            Effect::Route(member) => self.lead(*member)?,
            Effect::Withdraw => self.route = None,
            Effect::Flip(release) => self.link = Some(*release),
            Effect::Publish(projection) => self.projection.clone_from(projection),
        }
        self.check()
    }

    fn start(&mut self, member: Membership, release: Digest) -> Result<(), String> {
        if self.processes.iter().any(|process| process.member.instance == member.instance) {
            return Ok(());
        }
        let made = self.known.iter().find(|made| made.sealed.release == release).unwrap();
        if self.store.down.is_some() && self.store.deployment.is_none() {
            return Err("a process was started of a service that is down".to_owned());
        }
        if !self.releases.contains(&release) {
            return Err("a release was started that is not installed".to_owned());
        }
        let stops_first = |release| self.terms(release).rollout == Rollout::StopFirst;
        let mut others = self.processes.iter().filter(|process| process.runs);
        if stops_first(release) && others.any(|process| process.served || stops_first(process.release)) {
            return Err("a process was started beside another that had to be gone".to_owned());
        }
        self.processes.push(Running {
            member,
            release,
            nature: made.nature,
            runs: true,
            age: 0,
            locked: None,
            journal: 0,
            proved: false,
            served: false,
            hangs: false,
            writable: self.broken == Broken::Mount,
            locked_at: 0,
        });
        Ok(())
    }

    fn terms(&self, release: Digest) -> Terms {
        self.known.iter().find(|made| made.sealed.release == release).unwrap().sealed.terms
    }

    fn lead(&mut self, member: Membership) -> Result<(), String> {
        self.route = Some(member);
        self.led
            .extend(self.store.deployment.iter().filter(|tx| tx.instance == member.instance).map(|tx| tx.id.clone()));
        let next = self.processes.iter().find(|process| process.runs && process.member == member).map(|p| p.release);
        let alone = next.is_some_and(|release| self.terms(release).rollout == Rollout::Fenced);
        let other = self.processes.iter().find(|other| other.runs && other.served && other.member != member);
        if let Some(other) = other.filter(|other| alone && !self.terms(other.release).leased) {
            return Err(format!("{:?} serves beside {:?}, from which no lease can be taken", member, other.member));
        }
        for process in &mut self.processes {
            process.served |= process.member == member;
        }
        Ok(())
    }

    fn ask(&mut self, member: Membership, via: Via) -> Option<Presence> {
        let slot = match via {
            Via::Private => member.slot,
            Via::Route => self.route?.slot,
        };
        let epoch = self.store.lease.epoch;
        let admitted = self.store.admitted.map(|admitted| admitted.sealed.release);
        let process = self.processes.iter_mut().find(|process| process.runs && process.member.slot == slot)?;
        if process.member.instance != member.instance || process.hangs || self.now.up_millis < self.slow_until {
            return None;
        }
        let made = self.known.iter().find(|made| made.sealed.release == process.release)?;
        let terms = made.sealed.terms;
        let warm = Presence { health: Health::Warming, epoch: process.locked };
        let ready = !terms.leased || process.locked.is_some();
        if self.broken == Broken::Answers {
            let leased = terms.leased && self.store.lease.holder == Some(member.instance);
            let health = if leased || !terms.leased { Health::Active } else { Health::Warming };
            return Some(Presence { health, epoch: leased.then_some(epoch) });
        }
        let nature = if self.calm && admitted == Some(process.release) { Nature::Good } else { process.nature };
        let said = match nature {
            Nature::NeverAnswers => return None,
            Nature::Supervised if process.age < process.locked_at + 4 => return None,
            Nature::Supervised if process.locked_at > 0 && process.locked.is_none() => return None,
            Nature::SaysItFailed => Presence { health: Health::Failed, ..warm },
            Nature::NeverReady => warm,
            Nature::MigratesInVain if process.locked.is_some() => Presence { health: Health::Failed, ..warm },
            Nature::MigratesInVain => warm,
            Nature::Lies => Presence { health: Health::Active, epoch: Some(epoch) },
            _ if ready && process.age > 1 => Presence { health: Health::Active, ..warm },
            _ => warm,
        };
        process.proved |= said.health == Health::Active;
        Some(said)
    }

    /// The deployment under way, or else the restart.
    pub(super) fn candidate(&self) -> Option<&Transaction> {
        self.store.transactions().next()
    }
}

/// The deployment for which a release needs its state brought forward. The one that is admitted has what it needs.
fn wants_migration(state: &State, release: Digest, nature: Nature) -> Option<&Transaction> {
    let other = state.admitted.is_some_and(|admitted| admitted.sealed.release != release);
    let expects = matches!(nature, Nature::Migrates | Nature::CannotMigrate | Nature::MigratesInVain);
    state.deployment.as_ref().filter(|tx| {
        other && expects && tx.phase.is_forward() && tx.sealed.is_some_and(|sealed| sealed.release == release)
    })
}

fn refill<T>(fact: &mut Option<Seen<Vec<T>>>, revision: u64, items: impl Iterator<Item = T>) {
    let seen = fact.get_or_insert_with(|| Seen { revision, fact: Vec::new() });
    seen.revision = revision;
    seen.fact.clear();
    seen.fact.extend(items);
}

/// The terms of an ordinary stateful service.
pub(super) fn terms() -> Terms {
    Terms {
        product: Product::Service,
        routed: true,
        leased: true,
        rollout: Rollout::Fenced,
        slots: 2,
        retain: 2,
        deadlines: Deadlines::default(),
        drain: Duration::from_secs(15),
    }
}

/// Remembers what was done since the state last changed.
pub(super) fn report(memory: &mut Memory, revision: u64, effect: &Effect, error: Option<String>, last: Time) {
    let tried = &mut memory.observed.tried;
    tried.retain(|old| old.revision == revision);
    match tried.iter_mut().find(|old| old.fact.effect == *effect) {
        Some(old) => old.fact = Tried { effect: effect.clone(), times: old.fact.times + 1, last, error },
        None => tried.push(Seen { revision, fact: Tried { effect: effect.clone(), times: 1, last, error } }),
    }
}
