//! Takes, verifies, deletes and prunes backups, and records the results in the status.

use super::clock::BootTime;
use super::status::{Operation, Status};
use super::{Backups, Target, repository_error};
use anyhow::{Result, ensure};
use backup::repository::{BackupInfo, Verification, server_of};
use jiff::Timestamp;

impl Backups {
    /// Forgets the backups of a repository that no longer exists. The caller holds the lock.
    pub(super) async fn forget_absent_repository(&self) -> Result<()> {
        if self.target.repository.exists().await? {
            return Ok(());
        }
        self.status().await?.without_backups().save(&*self.store).await
    }

    /// Like [`Self::write`], and records the error and the uploads. The caller holds the lock, and saves the status.
    async fn observe<T>(
        &self,
        operation: Operation,
        status: &mut Status,
        work: impl Future<Output = backup::Result<T>>,
    ) -> backup::Result<T> {
        let repository = &self.target.repository;
        let metrics = &self.metrics.backups;
        let uploaded_before = repository.uploaded_bytes();
        let result = self.write(work).await;
        metrics.uploaded_bytes.inc_by(repository.uploaded_bytes() - uploaded_before);
        match &result {
            Ok(_) => drop(status.errors.remove(&operation)),
            Err(error) => {
                tracing::warn!(operation = operation.name(), %error, "an operation on the backups failed");
                metrics.failures.increment(operation.name());
                status.errors.insert(operation, error.to_string());
            }
        }
        result
    }

    /// Runs `work` unless the repository is absent, or shows that another server has replaced this one.
    pub(super) async fn write<T>(&self, work: impl Future<Output = backup::Result<T>>) -> backup::Result<T> {
        self.require_used_repository().await?;
        self.succession.refresh().await.map_err(repository_error)?;
        self.succession.require_current().await.map_err(repository_error)?;
        Box::pin(self.store_key_copies()).await;
        work.await
    }

    /// Like [`Self::write`], for `work` that frees space. A restored server cannot record its predecessor in a full
    /// repository.
    async fn free<T>(&self, work: impl Future<Output = backup::Result<T>>) -> backup::Result<T> {
        self.require_used_repository().await?;
        if let Err(error) = self.succession.refresh().await {
            tracing::warn!(error = format!("{error:#}"), "cannot check the lineage before freeing space");
        }
        self.succession.require_current().await.map_err(repository_error)?;
        work.await
    }

    /// Takes a backup, and then prunes. Also returns the bytes that the backup uploaded. The caller holds the lock.
    pub(super) async fn back_up(&self) -> Result<(BackupInfo, u64)> {
        let Target { repository, config, is_drill, .. } = &self.target;
        ensure!(!is_drill, "this server is a drill copy, which never writes to a repository");
        let mut status = self.status().await?;
        let server = status.server.clone();
        let uploaded_before = repository.uploaded_bytes();
        let boot_time = BootTime::read();
        self.target.key_copies.doubt();
        let mut earlier_backups = Vec::new();
        let create = async {
            // The status has no record of temporary backups. A manifest that cannot be read must not prevent this one.
            if let Ok(listing) = repository.list().await {
                earlier_backups = listing.backups;
            }
            repository.create(self.source.clone(), &server).await
        };
        let result = self.observe(Operation::Backup, &mut status, Box::pin(create)).await;
        let uploaded_bytes = repository.uploaded_bytes() - uploaded_before;
        if let Ok(info) = &result {
            tracing::info!(id = info.id, uploaded_bytes, omissions = info.omissions.len(), "took a backup");
            for earlier in &earlier_backups {
                status.record_backup_id(&earlier.id);
            }
            status.record_backup(info, boot_time);
        }
        status.save(&*self.store).await?;

        // A full repository fails every backup until it is pruned. After a failed backup, an error of the pruning is not
        // recorded, because it usually has the same cause.
        let prune = repository.prune(&server, status.retention(config.retention), status.damaged.clone());
        let pruned = if result.is_ok() {
            self.observe(Operation::Prune, &mut status, prune).await
        } else {
            self.write(prune).await
        };
        // The backup's result does not depend on the pruning.
        if let Ok(pruned) = pruned {
            status.record_pruning(pruned);
        }
        status.save(&*self.store).await?;
        Ok((result?, uploaded_bytes))
    }

    /// The caller holds the lock.
    pub(super) async fn verify(&self) -> Result<Verification> {
        let mut status = self.status().await?;
        let result = self.observe(Operation::Verify, &mut status, self.target.repository.verify()).await;
        if let Ok(verification) = &result {
            for backup in &verification.damaged {
                let reason = backup.reason.as_deref();
                let files = backup.files.len();
                tracing::error!(id = backup.id, reason, files, "a backup is damaged; run `admin backup verify`");
            }
            status.record_verification(verification.damaged.iter().map(|backup| backup.id.clone()), Timestamp::now());
        }
        status.save(&*self.store).await?;
        Ok(result?)
    }

    /// The caller holds the lock.
    pub(super) async fn delete(&self, id: &str, is_forced: bool) -> Result<()> {
        let current = self.report(None).await.and_then(|report| report.moment);
        let mut status = self.status().await?;
        let is_current = current.as_deref().is_some_and(|moment| server_of(moment) == server_of(id));
        if is_forced {
            self.free(self.target.repository.force_expire(id)).await?;
        } else {
            ensure!(!is_current, "the continuous backup is writing to this timeline; pass --force to start another");
            self.free(self.target.repository.expire(id)).await?;
        }
        if let Some(continuous) = &self.continuous {
            continuous.maintenance_requested.notify_one();
        }
        let is_timeline = server_of(id) != status.server;
        status.damaged.retain(|damaged| damaged != id && !(is_timeline && id == server_of(damaged)));
        status.save(&*self.store).await
    }

    /// Prunes without a grace period, and returns the IDs of the backups whose objects it has deleted. The caller holds
    /// the lock.
    pub(super) async fn prune_now(&self) -> Result<Vec<String>> {
        ensure!(!self.target.is_drill, "this server is a drill copy, which never writes to a repository");
        let mut status = self.status().await?;
        let retention = status.retention(self.target.config.retention);
        let prune = self.target.repository.prune_now(&status.server, retention, status.damaged.clone());
        let pruned = self.free(prune).await?;
        if let Some(continuous) = &self.continuous {
            continuous.maintenance_requested.notify_one();
        }
        ensure!(!pruned.is_postponed, "another process is using the repository; try again");
        let deleted = pruned.deleted.clone();
        status.errors.remove(&Operation::Prune);
        status.record_pruning(pruned);
        status.save(&*self.store).await?;
        ensure!(
            status.blocking.is_empty(),
            "space remains in use, because the list of chunks of {} is damaged; delete that backup, and prune again",
            status.blocking.join(", ")
        );
        Ok(deleted)
    }

    /// Returns the server that this one replaces. The caller holds the lock.
    pub(super) async fn promote(&self) -> Result<Option<String>> {
        ensure!(!self.target.is_drill, "this server is a drill copy, which cannot replace the original");
        let replaced = self.succession.promote().await?;
        let mut status = self.status().await?;
        status.errors.clear();
        status.save(&*self.store).await?;
        if let Some(continuous) = &self.continuous {
            continuous.maintenance_requested.notify_one();
        }
        Ok(replaced)
    }
}
