//! Restores a deleted cluster from the [files that the server keeps](crate::deleted).
//!
//! A restore under its own name links the volumes back, and then purges those files. Any other restore copies them.

use super::{Requester, Restore, Selection, backups_disabled};
use crate::deleted::{Content, KeptCluster, Revocations, reserve_bytes};
use crate::{Destination, Protections, Transfers, api_error, secrets, settings};
use api::Cluster;
use api::access::RULES_ANNOTATION;
use api::account::account_of;
use api::ingress::{HOSTS_ANNOTATION, VERIFIED_HOSTS_ANNOTATION};
use api::site::matches_host;
use apimachinery::status::ApiError;
use apiserver::registry::{NewCluster, decode_stored};
use backup::archive::Record;
use gateway::{CliHint as _, ClusterBackup, FIRST_CREATED_AT_ANNOTATION, RestoreRequest, first_creation_time};
use serde_json::{Map, Value};
use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::fs::File;
use std::num::NonZeroUsize;
use store::{KeyRange, RangeOptions};
use stored_files::deleted::ID_PREFIX;
use stored_files::{ClustersDirectory, content};
use tokio::runtime::Handle;

/// The annotations with this prefix have the server's state, which its controllers derive again.
const SERVER_PREFIX: &str = "socialweb.computer/";
const PAGE_ENTRIES: Option<NonZeroUsize> = NonZeroUsize::new(256);

/// The content and the settings that a restore takes from a deleted cluster.
struct Source {
    kept: KeptCluster,
    content: Content,
    spec: Map<String, Value>,
}

/// The host names and wildcards of the existing clusters.
#[derive(Default)]
struct TakenHosts {
    all: BTreeSet<String>,
    /// Those of the accounts other than that of the returning cluster.
    foreign: BTreeSet<String>,
}

impl TakenHosts {
    /// A name that returns would take precedence over the wildcard of another account.
    fn includes(&self, host: &str) -> bool {
        self.all.contains(host) || self.foreign.iter().any(|pattern| matches_host(pattern, host))
    }
}

impl Transfers {
    /// Lists the deleted clusters and the backups, in the order of [`Self::scheduled_backups`].
    pub(crate) async fn cluster_backups(
        &self,
        requester: Requester,
        selection: Selection<'_>,
    ) -> Result<Vec<ClusterBackup>, ApiError> {
        let mut listed = self.list_deleted(selection).await?;
        if listed.is_empty()
            && self.repository.is_none()
            && let Some(name) = selection.name
        {
            let cause = match self.kept.describe_early_purge(selection).await? {
                Some(purge) => format!("{purge}, and this server has no scheduled backups"),
                None => format!("this server keeps no deleted cluster {name:?}, and has no scheduled backups"),
            };
            return Err(backups_disabled(&cause));
        }
        if listed.is_empty() || self.repository.is_some() {
            match self.scheduled_backups(requester, selection).await {
                Ok(backups) => listed.extend(backups),
                Err(error) if listed.is_empty() || selection.name.is_none() => return Err(error),
                // The deleted cluster is on this host, and expires also while the repository is unreachable.
                Err(error) => tracing::warn!(%error, "cannot list the backups of a deleted cluster"),
            }
        }
        listed.sort_by_key(|backup| Reverse(backup.created_at));
        if selection.name.is_none() {
            listed.sort_by(|a, b| (&a.workspace, &a.cluster).cmp(&(&b.workspace, &b.cluster)));
        }
        Ok(listed)
    }

    /// Returns the deleted cluster that a restore names, or that is newer than every backup if it names none.
    pub(super) async fn find_deleted(
        &self,
        requester: Requester,
        workspace: &str,
        request: &RestoreRequest,
    ) -> Result<Option<KeptCluster>, ApiError> {
        let selection = Selection { workspace: Some(workspace), name: Some(&request.source) };
        let mut id = request.backup.clone();
        if id.is_none() && !self.kept.list(selection).await?.is_empty() {
            let listed = self.cluster_backups(requester, selection).await?;
            if let Some(message) = ClusterBackup::describe_ambiguity(&listed) {
                return Err(ApiError::new(409, "Conflict", message));
            }
            id = ClusterBackup::default_source(listed).map(|backup| backup.id);
        }
        let Some(id) = id.filter(|id| id.starts_with(ID_PREFIX)) else { return Ok(None) };
        let found = self.kept.find(workspace, &request.source, &id).await?;
        let message = "the server no longer keeps this deleted cluster; list the backups, and choose one of them";
        found.map(Some).ok_or_else(|| ApiError::new(404, "NotFound", message))
    }

    pub(super) async fn restore_deleted(
        &self,
        kept: KeptCluster,
        restore: Restore,
        is_in_place: bool,
    ) -> Result<Cluster, ApiError> {
        let destination = restore.destination();
        if let Some(existing) = self.find_cluster(&destination.workspace, &destination.name).await? {
            let conflict = |remedy: &str| {
                ApiError::new(409, "AlreadyExists", format!("cluster {:?} already exists; {remedy}", destination.name))
            };
            if existing.metadata.deletion_timestamp.is_some() {
                return Err(conflict("wait until its deletion has finished"));
            }
            let error = conflict("restore the deleted one under a new name, or delete the present one first");
            return Err(error.with_cli_hint(format!(" and pass --backup {}", kept.files.id)));
        }
        self.check_destination(&destination).await?;
        let has_own_name = destination.workspace == kept.record.workspace && destination.name == kept.record.name;
        let permits = self.admission.admit_copy(&destination.workspace)?;
        let key = self.kept.key(&kept.files).await?;
        let this = self.clone();
        // The thread completes or discards the cluster even if the client disconnects.
        let thread = runtime::spawn_blocking(move || {
            let _permits = permits;
            let content = Content::read(&kept.files.content_path(), key).map_err(api_error)?;
            let spec = (restore.filter)(settings(&content.cluster)?).map_err(ApiError::bad_request)?;
            let id = kept.files.id.clone();
            let source = Source { kept, content, spec };
            let cluster = if is_in_place || has_own_name {
                Handle::current().block_on(this.return_deleted(source, &destination))?
            } else {
                this.copy_deleted(source, &destination)?
            };
            tracing::info!(id, target = cluster.status.logical_cluster, "restored a deleted cluster");
            Ok(cluster)
        });
        thread.await.map_err(ApiError::internal)?
    }

    /// Publishes the cluster under its former logical cluster. The future blocks while it links the volumes.
    async fn return_deleted(&self, source: Source, destination: &Destination) -> Result<Cluster, ApiError> {
        let Source { kept, content: Content { cluster: deleted, objects, vault }, spec } = source;
        let name = kept.files.logical_cluster();
        let in_progress = || ApiError::new(409, "Conflict", "another restore of this cluster is in progress");
        let _staging = self.staging.try_begin(name).ok_or_else(in_progress)?;
        let mut spec = destination.spec(spec);
        if !deleted.is_running() {
            spec["running"] = false.into();
        }
        let base_uid = objects.base_uid();
        let mut cluster = self.registry.returning_cluster(&destination.workspace, &deleted, spec, base_uid).await?;
        cluster.set_content(objects);
        secrets::require_available(&self.vaults, name).await?;
        match cluster.claim_name().await {
            Ok(()) => {}
            // The data under this name belongs to another request.
            Err(error) if error.code == 409 => return Err(error),
            Err(error) => return self.discard_on_error(name, Err(error)).await,
        }
        let fill = async {
            let mut taken_hosts = TakenHosts::default();
            if deleted.granted_hosts().chain(deleted.verified_hosts()).next().is_some() {
                taken_hosts = self.taken_hosts(account_of(name)).await?;
            }
            // A later revocation sees that the cluster is staged.
            let revocations = self.kept.revocations(&kept.files).await?;
            // A purge deletes the key before the revocations, so they are complete if it still exists.
            self.kept.key(&kept.files).await?;
            let annotations = returning_annotations(&deleted, &taken_hosts, &revocations);
            cluster.add_metadata(deleted.metadata.labels.clone().unwrap_or_default(), annotations);
            destination.configure(&mut cluster, Protections::of_returning(&deleted));
            if let Some(mode) = destination.options.access {
                cluster.set_access_mode(mode);
            }
            super::keep_deploy_annotations(&mut cluster, &deleted);
            let cluster = self.stage_with_vault(cluster, vault).await?;
            kept.files.return_volumes(&kept.record).map_err(|error| api_error(error.into()))?;
            // The account has been charged for these volumes since the deletion.
            self.publish_unchecked(cluster).await
        };
        let restored = self.discard_on_error(name, fill.await).await?;
        if let Err(error) = self.kept.purge(&kept.files).await {
            tracing::warn!(id = kept.files.id, %error, "cannot purge a restored cluster; the sweep tries again");
        }
        Ok(restored)
    }

    /// This function blocks.
    fn copy_deleted(&self, source: Source, destination: &Destination) -> Result<Cluster, ApiError> {
        let runtime = Handle::current();
        let Source { kept, content: Content { objects, vault, .. }, spec } = source;
        self.require_space_for_copy(&kept).map_err(api_error)?;
        let mut cluster = runtime.block_on(self.new_cluster(destination, spec, objects.base_uid()))?;
        cluster.set_content(objects);
        destination.configure(&mut cluster, Protections::COPY);
        let target = cluster.logical_cluster().to_owned();
        let _staging = self.staging.begin(&target);
        runtime.block_on(secrets::require_available(&self.vaults, &target))?;
        let copy = || {
            let cluster = runtime.block_on(self.stage_with_vault(cluster, vault))?;
            self.copy_volumes(&kept, &destination.workspace, &target)?;
            runtime.block_on(self.publish_unchecked(cluster))
        };
        let result = copy();
        runtime.block_on(self.discard_on_error(&target, result))
    }

    /// A copy that left too little space would make the sweep purge its own source. This function blocks.
    fn require_space_for_copy(&self, kept: &KeptCluster) -> backup::Result<()> {
        let (free_bytes, total_bytes) = backup::file_system_space(ClustersDirectory::new(&self.disk.state_dir).path())?;
        if free_bytes >= kept.files.disk_bytes()? + reserve_bytes(total_bytes) {
            return Ok(());
        }
        let message = "the host's disk has too little free space for a copy; a restore in place needs none";
        Err(std::io::Error::new(std::io::ErrorKind::StorageFull, message).into())
    }

    /// The source does not count toward the limit, because its purge must not be a condition of its restore. This
    /// function blocks.
    fn copy_volumes(&self, kept: &KeptCluster, workspace: &str, target: &str) -> Result<(), ApiError> {
        let mut source_bytes = 0;
        if kept.files.owner == workspace {
            source_bytes = kept.files.charged_bytes().map_err(|error| api_error(error.into()))?;
        }
        let limits = Handle::current().block_on(self.volume_limits_after(workspace, None, source_bytes))?;
        let copy = || {
            let mut importer = self.volumes.importer(target, limits);
            for name in &kept.record.volumes {
                let file = File::open(kept.files.path(name))?;
                let size = file.metadata()?.len();
                importer.start_file(name.clone(), size)?;
                content::for_each_chunk(&file, size, |offset, bytes| importer.write(offset, &bytes))?;
            }
            importer.finish()
        };
        copy().map_err(api_error)
    }

    async fn stage_with_vault(&self, cluster: NewCluster, vault: Vec<Record>) -> Result<NewCluster, ApiError> {
        let cluster = cluster.stage().await?;
        secrets::restore(&self.vaults, cluster.logical_cluster(), vault).await?;
        Ok(cluster)
    }

    /// Returns the host names that any cluster has, for a cluster of `account`.
    async fn taken_hosts(&self, account: Option<&str>) -> Result<TakenHosts, ApiError> {
        let mut range = KeyRange::prefix(format!("r/{}/clusters/", api::GROUP));
        let mut hosts = TakenHosts::default();
        loop {
            let options = RangeOptions { at: None, limit: PAGE_ENTRIES };
            let page = self.registry.store().range(&range, options).await.map_err(ApiError::internal)?;
            let Some(last) = page.entries.last() else { return Ok(hosts) };
            range.start = [&last.key[..], &[0]].concat().into();
            let objects = page.entries.iter().filter_map(|entry| decode_stored(&entry.value).ok().flatten());
            for cluster in objects.filter_map(|object| serde_json::from_value::<Cluster>(object).ok()) {
                hosts.all.extend(cluster.own_hosts().map(str::to_owned));
                if cluster.status.logical_cluster.as_deref().and_then(account_of) != account {
                    hosts.foreign.extend(cluster.own_hosts().map(str::to_owned));
                }
            }
        }
    }
}

/// Selects the annotations with which a cluster returns. They omit what was revoked or taken since the deletion.
fn returning_annotations(
    deleted: &Cluster,
    taken_hosts: &TakenHosts,
    revocations: &Revocations,
) -> BTreeMap<String, String> {
    let mut annotations = deleted.metadata.annotations.clone().unwrap_or_default();
    // The outbound setting is one of the protections, which the request can lift.
    annotations.retain(|key, _| !key.starts_with(SERVER_PREFIX) && key != api::outbound::ANNOTATION);
    if annotations.remove(RULES_ANNOTATION).is_some()
        && let Some(mut rules) = deleted.access_rules()
    {
        rules.credentials.retain(|credential| !revocations.covers(credential));
        annotations.insert(RULES_ANNOTATION.to_owned(), serde_json::json!(rules).to_string());
    }
    // The operator's grant takes precedence over any wildcard.
    let granted: Vec<&str> = deleted.granted_hosts().filter(|host| !taken_hosts.all.contains(*host)).collect();
    let verified: Vec<&str> = deleted.verified_hosts().filter(|host| !taken_hosts.includes(host)).collect();
    for (key, hosts) in [(HOSTS_ANNOTATION, granted), (VERIFIED_HOSTS_ANNOTATION, verified)] {
        if !hosts.is_empty() {
            annotations.insert(key.to_owned(), hosts.join(","));
        }
    }
    if let Some(time) = first_creation_time(deleted) {
        annotations.insert(FIRST_CREATED_AT_ANNOTATION.to_owned(), time.to_string());
    }
    annotations
}

#[cfg(test)]
mod tests {
    use super::*;
    use api::access::MODE_ANNOTATION;

    #[test]
    fn a_cluster_returns_with_its_settings_and_the_host_names_that_are_still_free() {
        let mut deleted = Cluster::default();
        let annotations = [
            ("team", "web"),
            (MODE_ANNOTATION, "private"),
            (RULES_ANNOTATION, r#"{"exemptPaths": ["/hooks"]}"#),
            (HOSTS_ANNOTATION, "shop.test,moved.test"),
            (VERIFIED_HOSTS_ANNOTATION, "verified.test,sold.test,a.own.test,a.foreign.test"),
        ];
        deleted.metadata.annotations = Some(annotations.map(|(key, value)| (key.to_owned(), value.to_owned())).into());
        let mut returned = Cluster::default();
        let taken = TakenHosts {
            all: ["moved.test", "sold.test", "*.own.test", "*.foreign.test"].map(str::to_owned).into(),
            foreign: ["sold.test", "*.foreign.test"].map(str::to_owned).into(),
        };
        returned.metadata.annotations = Some(returning_annotations(&deleted, &taken, &Revocations::default()));
        assert!(returned.is_private());
        assert_eq!(returned.access_rules().unwrap().exempt_paths, ["/hooks"]);
        assert_eq!(returned.granted_hosts().collect::<Vec<_>>(), ["shop.test"]);
        assert_eq!(returned.verified_hosts().collect::<Vec<_>>(), ["verified.test", "a.own.test"]);
        assert_eq!(returned.metadata.annotations.unwrap()["team"], "web");
    }
}
