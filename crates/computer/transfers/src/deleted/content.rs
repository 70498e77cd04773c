//! The archive of a deleted cluster: the Cluster object, its objects as the store had them, and its vault.

use crate::{Transfers, needed_images, secrets};
use api::Cluster;
use apimachinery::status::ApiError;
use apiserver::registry::ClusterContent;
use backup::Error;
use backup::archive::{Kind, Reader, Record, Writer};
use durable_files::AtomicFile;
use image_registry::workloads::KINDS;
use serde::{Deserialize, Serialize};
use serde_json::Value;
use std::collections::{BTreeMap, BTreeSet};
use std::fs::File;
use std::io::{self, BufReader};
use std::path::Path;
use vault::Key;

/// The first record.
#[derive(Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
struct Manifest {
    base_uid: String,
    cluster: Cluster,
}

/// Everything of a cluster except its volumes.
pub(crate) struct Content {
    pub(crate) cluster: Cluster,
    pub(crate) objects: ClusterContent,
    /// The records of [`secrets::export`].
    pub(crate) vault: Vec<Record>,
}

impl Transfers {
    pub(super) async fn read_content(&self, cluster: &Cluster, logical_cluster: &str) -> Result<Content, ApiError> {
        let objects = self.registry.read_cluster(logical_cluster).await?;
        let vault = secrets::export(&self.vaults, logical_cluster).await?;
        Ok(Content { cluster: cluster.clone(), objects, vault })
    }
}

impl Content {
    /// This function blocks.
    pub(super) fn write(&self, path: &Path, key: Key) -> backup::Result<()> {
        let staged = AtomicFile::new(path).stage()?;
        let mut writer = Writer::new(staged.file(), Kind::Cluster, Some(key))?;
        let manifest = Manifest { base_uid: self.objects.base_uid().to_owned(), cluster: self.cluster.clone() };
        writer.write(&Record::Manifest(serde_json::to_vec(&manifest).map_err(io::Error::other)?.into()))?;
        for (path, value) in self.objects.stored_objects() {
            writer.write(&Record::Object { path: path.clone(), json: value.clone() })?;
        }
        self.vault.iter().try_for_each(|record| writer.write(record))?;
        writer.finish()?;
        staged.commit()?;
        Ok(())
    }

    /// The key proves that this server has written the archive. This function blocks.
    pub(crate) fn read(path: &Path, key: Key) -> backup::Result<Self> {
        let mut reader = Reader::open(BufReader::new(File::open(path)?))?;
        reader.decrypt_with(&[key])?;
        let Some(Record::Manifest(json)) = reader.next_record()? else {
            return Err(Error::Damaged("it has no manifest"));
        };
        let Manifest { base_uid, cluster } = serde_json::from_slice(&json).map_err(io::Error::other)?;
        let mut objects = BTreeMap::new();
        let mut vault = Vec::new();
        while let Some(record) = reader.next_record()? {
            match record {
                Record::Object { path, json } => drop(objects.insert(path, json)),
                secret => vault.push(secret),
            }
        }
        Ok(Self { cluster, objects: ClusterContent::from_stored_objects(base_uid, objects), vault })
    }

    /// Lists the images of the workloads, and those to which their releases roll back.
    pub(super) fn container_images(&self) -> Result<Vec<String>, ApiError> {
        let mut names = BTreeSet::new();
        for object in self.objects.export() {
            let (path, json) = object?;
            let is_workload = KINDS.iter().any(|(resource, _)| path.starts_with(&format!("{resource}/")));
            if is_workload && let Ok(object) = serde_json::from_slice::<Value>(&json) {
                names.extend(needed_images::of_object(&object));
            }
        }
        Ok(names.into_iter().collect())
    }
}
