//! Performs the requests of `idunn backup` and `idunn restore`.
//!
//! For a running service, a restart or a rollback is queued together with a request that the daemon performs while no
//! process holds the write lease. For a service that is down, the command does the work and holds the lease's lock.

use super::arguments::Change;
use super::requests::{check_secrets, submit_change};
use super::{CommandError, Context, Result, other, parse_name};
use crate::build::BuiltRelease;
use crate::config::binding::Binding;
use crate::config::document::Document;
use crate::daemon::lease_file;
use crate::fleet::claims::check_unclaimed;
use crate::release::instance::new_request_id;
use crate::release::secret_copies::admitted_or_files;
use crate::state::database;
use crate::state::restore_point::{Records, Request, RestorePoint};
use crate::state::snapshots::{Demand, Kind, Snapshots, Source};
use crate::workload::Observed;
use idunn_promotion::{Operation, Phase, TargetState};
use idunn_runtime::{Digest, Name};
use runtime::IoContext;
use std::fs::{File, TryLockError};
use std::sync::Arc;
use std::time::{Duration, Instant};

/// How long a command waits for the lock of the write lease.
pub(super) const LOCK_TIMEOUT: Duration = Duration::from_secs(10);
pub(super) const LOCK_POLL_INTERVAL: Duration = Duration::from_millis(20);

/// A service with state.
pub(super) struct Service {
    /// The binding of the deployed release, or else the binding's file.
    pub(super) binding: Document<Binding>,
    /// `None` before the first deployment.
    pub(super) deployed: Option<(TargetState, Arc<BuiltRelease>)>,
}

impl Service {
    pub(super) fn find(ctx: &Context, target: &str) -> Result<Self> {
        let name = parse_name(target)?;
        if ctx.state_store.target(&name)?.is_none_or(|state| state.current.is_none()) {
            let binding = ctx.bindings.of(&name)?;
            if !binding.is_site() {
                return Ok(Self { binding, deployed: None });
            }
        }
        let (state, built) = ctx.deployed_service(target)?;
        if !built.plan.recipe().needs_write_lease() {
            return Err(CommandError::Other(format!("{target} writes no state, so it has no snapshots")));
        }
        Ok(Self { binding: built.plan.binding().clone(), deployed: Some((state, built)) })
    }

    pub(super) fn find_snapshot(&self, id: &str) -> Result<Name> {
        let target = &self.binding.target;
        let mut known = Snapshots::of(&self.binding).list()?.into_iter().map(|snapshot| snapshot.id);
        known.find(|known| known.as_str() == id).ok_or_else(|| {
            CommandError::Other(format!("{target} has no snapshot {id:?}: see `idunn backup {target} --list`"))
        })
    }
}

/// How far a request got before the command ends. The ID is that of its deployment and of its snapshot.
pub(super) enum Progress {
    Done(Name),
    /// It failed or is still running, which has been reported.
    Stopped {
        id: Name,
        exit_code: u8,
    },
}

/// Performs a request. With `release`, the service also rolls back to that release.
pub(super) fn perform(
    ctx: &Context,
    change: &Change,
    request: &Request,
    release: Option<Rollback>,
) -> Result<Progress> {
    let (state, built) = ctx.deployed_service(&change.target)?;
    if state.is_down() && release.is_none() {
        return perform_while_down(ctx, &built, request).map(Progress::Done);
    }
    if release.is_none() {
        check_secrets(ctx, &change.target, |state, plan| admitted_or_files(&ctx.paths, state, plan))?;
    }
    let id = new_request_id(&state.target)?;
    let kind = if release.is_some() { Operation::Rollback } else { Operation::Restart };
    let exit_code = submit_change(kind, ctx, change, &id, || {
        let records = Records::of(&ctx.paths, &state.target);
        release.map_or(Ok(()), |release| release.select(&records, &id))?;
        Ok(records.set_request(&id, request)?)
    })?;
    Ok(if exit_code == 0 && !change.no_wait { Progress::Done(id) } else { Progress::Stopped { id, exit_code } })
}

/// The release to which a restore returns.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Rollback {
    /// The one before the current release, for files whose release is unknown.
    Previous,
    To(Digest),
}

impl Rollback {
    /// Tells the daemon which release the rollback `id` deploys.
    pub(super) fn select(self, records: &Records, id: &Name) -> Result<()> {
        match self {
            Self::Previous => Ok(()),
            Self::To(release) => Ok(records.select_release(id, &release)?),
        }
    }
}

fn perform_while_down(ctx: &Context, built: &BuiltRelease, request: &Request) -> Result<Name> {
    let target = built.plan.target();
    let started = Instant::now();
    let _lock = loop {
        if let Some(lock) = try_lock_lease(ctx, built)? {
            break lock;
        }
        if started.elapsed() >= LOCK_TIMEOUT {
            return Err(CommandError::Other(format!("another process holds the write lease of {target}; try again")));
        }
        std::thread::sleep(LOCK_POLL_INTERVAL);
    };
    if !ctx.deployed_service(target.as_str())?.0.is_down() {
        return Err(CommandError::Other(format!("{target} is no longer down; try again")));
    }
    if matches!(request, Request::Restore(_)) {
        check_unclaimed(&ctx.paths, target).map_err(CommandError::Other)?;
    }
    let id = new_request_id(target)?;
    let snapshots = Snapshots::of(built.plan.binding());
    let dumps_database = built.plan.recipe().database_commands().is_some();
    let take_snapshot = || {
        let mirror = snapshots.begin(&id)?;
        if dumps_database {
            database::dump(&ctx.drivers, built, &snapshots.partial_dump(&id))?;
        }
        let kind = if matches!(request, Request::Backup) { Kind::Backup } else { Kind::Replaced };
        snapshots.finish(mirror, &id, kind, Some(built))
    };
    let restored = request.restored_files();
    let mut in_use = vec![snapshots.directory(&id)];
    in_use.extend(restored.clone());
    let mut demand =
        Demand { copies: 1, in_progress: vec![snapshots.partial_files(&id)], restored, in_use, may_reclaim: true };
    let report = |deleted: &Name| eprintln!("warning: the disk was too full, so the snapshot {deleted} was deleted");
    snapshots.with_room(&demand, report, take_snapshot).inspect_err(|_| drop(snapshots.abandon(&id)))?;
    if let Request::Restore(files) = request {
        let source = Source::open(files)?;
        let dump = if dumps_database { source.dump } else { None };
        let records = Records::of(&ctx.paths, target);
        // If this command is interrupted, the daemon finds the restore point and undoes the partial restore.
        records.set_restore_point(&RestorePoint {
            deployment: id.clone(),
            snapshot: snapshots.files(&id),
            state_root: snapshots.state_root().to_owned(),
            state_is_ready: false,
            database_release: dump.as_ref().map(|_| built.release),
        })?;
        let load_database = || dump.map_or(Ok(()), |dump| database::load(&ctx.drivers, built, &dump));
        demand.copies = 0;
        let replaced = snapshots.with_room(&demand, report, || snapshots.replace_state(files));
        if let Err(error) = replaced.and_then(|()| load_database()) {
            records.restore(&ctx.drivers, &ctx.release_store)?;
            return Err(error.into());
        }
        records.clear_restore_point()?;
    }
    // A deployment that was submitted meanwhile has temporary directories of its own.
    if ctx.state_store.target(target)?.is_some_and(|current| is_idle(&current) && current.is_down()) {
        snapshots.expire(built.plan.binding())?.iter().try_for_each(|path| crate::release::remove(path))?;
    }
    Ok(id)
}

/// Takes the lock of the write lease if no process has the lease. The daemon grants none and touches no state while the
/// lock is held. Fails if a deployment could undo the caller's writes.
pub(super) fn try_lock_lease(ctx: &Context, built: &BuiltRelease) -> Result<Option<File>> {
    let path = built.plan.binding().write_lease_record().as_path().with_added_extension("lock");
    let lock = File::open(&path).with_context(|| format!("open {}", path.display())).map_err(other)?;
    let is_locked = match lock.try_lock() {
        Ok(()) => true,
        Err(TryLockError::WouldBlock) => false,
        Err(TryLockError::Error(error)) => return Err(error.into()),
    };
    // Checked with the lock held, so that any later deployment waits for it.
    check_idle(ctx, built.plan.target())?;
    let driver = ctx.drivers.workload(built.plan.binding()).map_err(other)?;
    // The daemon may not have revoked the lease of an exited process yet.
    let may_run = |instance| !matches!(driver.observe(&instance), Ok(Observed::Exited(_) | Observed::LostToReboot));
    let has_holder = lease_file(built).current().map_err(other)?.is_some_and(|lease| may_run(lease.instance));
    Ok((is_locked && !has_holder).then_some(lock))
}

fn is_idle(state: &TargetState) -> bool {
    state.queue.is_empty() && state.deployment.as_ref().is_none_or(|tx| tx.phase == Phase::Complete)
}

/// Rejects a change to the state or the snapshots while a deployment may need them.
pub(super) fn check_idle(ctx: &Context, target: &Name) -> Result<()> {
    let has_deployment = ctx.state_store.target(target)?.is_some_and(|state| !is_idle(&state));
    if !has_deployment && Records::of(&ctx.paths, target).restore_point()?.is_none() {
        return Ok(());
    }
    Err(CommandError::Other(format!(
        "the daemon has an unfinished deployment or restore of {target}: see `idunn status {target}`, and try again later"
    )))
}
