//! Exports a cluster as an archive, and imports one.
//!
//! The client sets the pace of both. The objects therefore wait in a [`Spool`], and are in memory only while the server
//! works on them. The spool and the copies of an export's volumes count toward the account's storage limit.

use super::admission::AccountPermit;
use super::{Destination, Protections, Transfers, api_error, logical_cluster, secrets, settings, workspace_of};
use api::Cluster;
use api::account::account_of;
use apimachinery::status::ApiError;
use apiserver::registry::{ClusterContent, NewCluster};
use backup::archive::{Kind, Reader, Record, RecordSource, Writer};
use backup::stream::{self, ByteStream, StreamReader};
use backup::{Disk, Error, Spool};
use gateway::SpecFilter;
use serde::{Deserialize, Serialize};
use serde_json::{Map, Value};
use std::io;
use tokio::runtime::Handle;
use volumes::TransferCharge;

/// The limit of an archive's manifest, whose largest part is the market policy.
const MAX_MANIFEST_BYTES: usize = 1 << 20;

/// The first record of a cluster's archive.
#[derive(Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
struct Manifest {
    /// See [`apiserver::registry::ClusterContent::base_uid`].
    base_uid: String,
    /// The Cluster's `spec`, without `running`.
    spec: Map<String, Value>,
    /// Whether the cluster is private. Earlier releases would ignore this, so such an archive has its own format version.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    private: bool,
}

/// The disk space of a transfer's temporary files. A cluster of the operator has no charge.
struct DiskCharge(Option<TransferCharge>);

impl DiskCharge {
    fn new(disk: &Disk, logical_cluster: &str) -> Self {
        Self(account_of(logical_cluster).map(|account| TransferCharge::new(&disk.state_dir, account)))
    }

    fn set(&mut self, bytes: u64) -> io::Result<()> {
        self.0.as_mut().map_or(Ok(()), |charge| charge.set(bytes))
    }
}

impl Transfers {
    pub(super) async fn export(&self, cluster: &Cluster) -> Result<ByteStream, ApiError> {
        let source = logical_cluster(cluster)?.to_owned();
        let spec = settings(cluster)?;
        let private = cluster.is_private();
        let permit = self.admission.admit_stream(workspace_of(&source))?;
        let work_permit = permit.try_work()?;
        let this = self.clone();
        // A separate task holds the permits for as long as the volumes are being copied.
        let task = runtime::spawn(async move {
            let revision = this.content_revision(&source).await?;
            let content = this.registry.read_cluster(&source).await?;
            let vault = secrets::export(&this.vaults, &source).await?;
            let snapshots = this.volumes.snapshot(&source).await.map_err(api_error)?;
            this.require_unchanged(&source, revision).await?;
            let prepare = move || {
                let _work_permit = work_permit;
                let manifest = Manifest { base_uid: content.base_uid().to_owned(), spec, private };
                let (mut records, mut disk_bytes) = spool_content(&this.disk, &manifest, content, vault)?.finish()?;
                for snapshot in &snapshots {
                    disk_bytes += snapshot.disk_bytes()?;
                }
                let mut charge = DiskCharge::new(&this.disk, &source);
                charge.set(disk_bytes)?;
                Ok(stream::produce(move |output| {
                    let _permit = permit;
                    let _charge = charge;
                    let mut writer = if private {
                        Writer::for_private_cluster(output)?
                    } else {
                        Writer::new(output, Kind::Cluster, None)?
                    };
                    while let Some(record) = records.next_record()? {
                        writer.write(&record)?;
                    }
                    drop(records);
                    snapshots.into_iter().try_for_each(|snapshot| snapshot.write(&mut writer, ""))?;
                    writer.finish().map(drop)
                }))
            };
            runtime::spawn_blocking(prepare).await.map_err(ApiError::internal)?.map_err(api_error)
        });
        task.await.map_err(ApiError::internal)?
    }

    pub(super) async fn import(
        &self,
        destination: Destination,
        filter: SpecFilter,
        input: StreamReader,
    ) -> Result<Cluster, ApiError> {
        let permit = self.admission.admit_stream(&destination.workspace)?;
        let this = self.clone();
        // The thread completes or discards the copy even if the client disconnects.
        let thread = runtime::spawn_blocking(move || {
            let runtime = Handle::current();
            let _running = runtime.block_on(this.operations.begin("import", &destination));
            let mut reader = Reader::open(input).map_err(api_error)?;
            reader.header().require(Kind::Cluster).map_err(api_error)?;
            let manifest = match reader.next_record().map_err(api_error)? {
                Some(Record::Manifest(json)) if json.len() <= MAX_MANIFEST_BYTES => serde_json::from_slice(&json).ok(),
                _ => None,
            };
            let Manifest { base_uid, spec, .. } =
                manifest.ok_or(Error::Damaged("it has no manifest")).map_err(api_error)?;
            let spec = filter(spec).map_err(ApiError::bad_request)?;
            let mut cluster = runtime.block_on(this.new_cluster(&destination, spec, &base_uid))?;
            destination.configure(&mut cluster, Protections::COPY);
            let target = cluster.logical_cluster().to_owned();
            let _staging = this.staging.begin(&target);
            let result = this.import_records(reader, cluster, &permit, &runtime);
            runtime.block_on(this.discard_on_error(&target, result))
        });
        thread.await.map_err(ApiError::internal)?
    }

    /// Reads the objects, secrets and volumes, and publishes the cluster after the checksum. This function blocks.
    fn import_records(
        &self,
        mut reader: Reader<StreamReader>,
        mut cluster: NewCluster,
        permit: &AccountPermit,
        runtime: &Handle,
    ) -> Result<Cluster, ApiError> {
        let mut charge = DiskCharge::new(&self.disk, cluster.logical_cluster());
        let mut spool = Spool::new(&self.disk).map_err(api_error)?;
        let received = receive_objects(&mut reader, &mut spool, cluster.max_import_bytes(), &mut charge);
        let mut record = received.map_err(api_error)?;
        let (mut objects, _) = spool.finish().map_err(api_error)?;

        let work_permit = runtime.block_on(permit.wait_for_work())?;
        while let Some(Record::Object { path, json }) = objects.next_record().map_err(api_error)? {
            runtime.block_on(cluster.import(&path, &json))?;
        }
        drop(objects);
        drop(charge);
        if matches!(record, Some(Record::Entry(_))) {
            runtime.block_on(secrets::require_available(&self.vaults, cluster.logical_cluster()))?;
        }
        let cluster = runtime.block_on(cluster.stage())?;
        drop(work_permit);

        record = secrets::import(&self.vaults, cluster.logical_cluster(), record, &mut reader, runtime)?;
        let limits = runtime.block_on(self.volume_limits(workspace_of(cluster.logical_cluster())))?;
        let mut importer = self.volumes.importer(cluster.logical_cluster(), limits);
        while let Some(current) = record {
            let written = match current {
                Record::File { path, size } => importer.start_file(path, size),
                Record::Data { offset, bytes } => importer.write(offset, &bytes),
                _ => Err(Error::Damaged("a record is out of place")),
            };
            record = written.and_then(|()| reader.next_record()).map_err(api_error)?;
        }
        importer.finish().map_err(api_error)?;
        runtime.block_on(self.publish(cluster))
    }
}

/// Spools all records of an export except its volumes, and frees their memory.
fn spool_content(
    disk: &Disk,
    manifest: &Manifest,
    content: ClusterContent,
    vault: Vec<Record>,
) -> backup::Result<Spool> {
    let mut spool = Spool::new(disk)?;
    spool.write(&Record::Manifest(serde_json::to_vec(manifest).map_err(io::Error::other)?.into()))?;
    for object in content.export() {
        let (path, json) = object.map_err(io::Error::other)?;
        spool.write(&Record::Object { path: path.to_owned(), json })?;
    }
    vault.into_iter().try_for_each(|record| spool.write(&record))?;
    Ok(spool)
}

/// Spools the objects of an archive, and returns the record that follows them. It stops after an object that exceeds
/// `max_bytes` or has no path, because [`NewCluster::import`] rejects that one.
fn receive_objects(
    reader: &mut Reader<StreamReader>,
    spool: &mut Spool,
    max_bytes: u64,
    charge: &mut DiskCharge,
) -> backup::Result<Option<Record>> {
    let mut received_bytes = 0;
    let mut charged_bytes = 0;
    loop {
        let record = reader.next_record()?;
        let Some(object @ Record::Object { path, json }) = &record else { return Ok(record) };
        spool.write(object)?;
        if spool.disk_bytes() > charged_bytes {
            charged_bytes = spool.disk_bytes();
            charge.set(charged_bytes)?;
        }
        received_bytes += (path.len() + json.len()) as u64;
        if received_bytes > max_bytes || path.is_empty() {
            return Ok(record);
        }
    }
}
