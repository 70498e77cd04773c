//! Prepares the files and fences the processes of services that are built on CultLib, GameCult's service library.
//!
//! Such a process keeps its write lease for life. CultLib for Rust never releases the lease's lock, and CultLib for
//! TypeScript never takes it. Only the exit of the process therefore proves that it has stopped writing.

use super::shared::{BoxError, Daemon};
use crate::config::plan::Plan;
use crate::workload::{self, Observed};
use durable_files::ignore_not_found;
use idunn_promotion::TargetState;
use idunn_runtime::{Digest, IdentityBundle, LeaseFile, Name};
use std::fs::{self, File, Permissions};
use std::io;
use std::os::unix::fs::{MetadataExt, PermissionsExt, chown};
use std::path::Path;

/// An empty file in the directory of an instance that may write until it exits.
const WRITER_FILE: &str = "writer";
/// An empty file in the directory of an instance whose lease record was written.
const GRANTED_FILE: &str = "granted";

impl Daemon {
    /// Records that a CultLib process is about to get the lease. The lease's own record may be deleted or damaged later.
    pub(super) fn mark_cultlib_writer(&self, target: &Name, instance: &Digest) -> io::Result<()> {
        // No fsync: the process does not survive a reboot either.
        File::create(self.options.paths.instance(target, instance).join(WRITER_FILE)).map(drop)
    }

    /// Records that the lease record of a CultLib process was written.
    pub(super) fn mark_cultlib_grant(&self, target: &Name, instance: &Digest) -> io::Result<()> {
        File::create(self.options.paths.instance(target, instance).join(GRANTED_FILE)).map(drop)
    }

    /// Whether a CultLib process has had a lease. It accepts no second one.
    pub(super) fn had_cultlib_grant(&self, target: &Name, instance: &Digest) -> io::Result<bool> {
        self.options.paths.instance(target, instance).join(GRANTED_FILE).try_exists()
    }

    /// Revokes a lease, and stops its holder if that is a CultLib process.
    pub(super) fn revoke_lease(&self, state: &TargetState, file: &LeaseFile) -> Result<(), BoxError> {
        let lease = file.current()?;
        file.revoke()?;
        if let Some(lease) = lease
            && self.options.paths.instance(&state.target, &lease.instance).join(WRITER_FILE).try_exists()?
        {
            // The state machine repeats this after `deadlines.letting_go`, until the process has exited.
            let built = self.release_of(state, &lease.instance)?;
            self.drivers.workload(built.plan.binding())?.stop(&lease.instance, self.options.stop_grace)?;
        }
        Ok(())
    }

    /// Returns whether a CultLib process that was granted a lease may still be running.
    pub(super) fn has_cultlib_writer(&self, target: &Name) -> Result<bool, BoxError> {
        let Some(entries) = ignore_not_found(fs::read_dir(self.options.paths.instances(target)))? else {
            return Ok(false);
        };
        for entry in entries {
            let directory = entry?.path();
            // A directory with an extension is being created or removed.
            if directory.extension().is_some() || !directory.is_dir() || !directory.join(WRITER_FILE).try_exists()? {
                continue;
            }
            let bundle = IdentityBundle::read(&directory)?;
            let built = self.release_store.get(target, &bundle.spec.release)?;
            match self.drivers.workload(built.plan.binding())?.observe(&bundle.certificate.instance) {
                Ok(Observed::Running(_)) | Err(workload::Error::Unsettled(..)) => return Ok(true),
                Ok(_) => {}
                Err(error) => return Err(error.into()),
            }
        }
        Ok(false)
    }
}

/// Sets the modes and groups that CultLib services require of the identity bundle and of the lease's directory.
pub(super) fn set_permissions(plan: &Plan, bundle: &Path) -> io::Result<()> {
    for name in ["expected.cc", "expected.cc.lock", "activation.cc", "activation.cc.lock"] {
        fs::set_permissions(bundle.join(name), Permissions::from_mode(0o444))?;
    }
    // The daemon adds files to the bundle's directory later. Only root can do so without write permission.
    if !rustix::process::geteuid().is_root() {
        return Ok(());
    }
    fs::set_permissions(bundle, Permissions::from_mode(0o555))?;
    if plan.recipe().needs_write_lease() {
        let record = plan.binding().write_lease_record();
        let directory = durable_files::parent_directory(record.as_path());
        let metadata = fs::metadata(directory)?;
        // The directory must have the group of the lease. With this mode, that group gains no access.
        if metadata.gid() == 0 && metadata.mode() & 0o7777 == 0o755 {
            chown(directory, None, Some(fs::metadata(plan.binding().state_root().as_path())?.gid()))?;
        }
    }
    Ok(())
}
