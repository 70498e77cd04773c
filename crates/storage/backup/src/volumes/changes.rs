//! Asks the nodes of this replica and of the others for the changed blocks of a cluster's volumes.

use super::holders::failure_of_holder;
use super::{Volumes, directory, is_image_name};
use crate::archive::{Kind, Reader, Record, Writer};
use crate::disk::{self, Extraction};
use crate::error::blocking;
use crate::stream::{self, ByteStream, StreamReader};
use crate::{Disk, Error, Result};
use compute_api::changes::{ChangeRequest, Changes};
use serde::{Deserialize, Serialize};
use std::fs::File;
use std::io::{self, Read};
use std::sync::Arc;
use stored_files::content;

/// QEMU writes each changed block twice, and several clusters are copied at a time.
const FREE_SPACE_DIVISOR: u64 = 16;

/// A request for the changes of one volume. See [`compute_api::changes`].
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Marks {
    /// The image's file name.
    pub(crate) name: String,
    pub(crate) since: Option<String>,
    pub(crate) next: String,
}

impl Marks {
    /// Asks for the changes of the image `name` after the mark `since`.
    pub(crate) fn new(name: String, since: Option<String>) -> Self {
        Self { name, since, next: data_encoding::HEXLOWER.encode(&rand::random::<[u8; 16]>()) }
    }
}

/// The answer to [`Marks`].
pub(crate) struct Answer {
    pub(crate) name: String,
    pub(crate) changes: Changes,
    /// Has the changed blocks at their offsets.
    pub(crate) copy: Arc<File>,
}

impl Volumes {
    /// Lists the clusters whose volumes may be attached.
    pub(crate) async fn clusters_with_nodes(&self) -> Result<Vec<String>> {
        Ok(self.attachments.clusters_with_nodes().await?)
    }

    /// Answers the requests for the volumes that a node has. After an error, their marks are unknown.
    pub(crate) async fn take_changes(
        &self,
        cluster: &str,
        mut marks: Vec<Marks>,
        max_bytes: u64,
    ) -> Result<Vec<Answer>> {
        let mut answers = self.take_own_changes(cluster, &marks, max_bytes).await?;
        marks.retain(|marks| answers.iter().all(|answer| answer.name != marks.name));
        let Some(holders) = &self.holders else { return Ok(answers) };
        let replicas = if marks.is_empty() { Vec::new() } else { holders.find(cluster).await };
        for replica in replicas {
            let input =
                StreamReader::without_timeout(holders.request_changes(&replica, cluster, &marks, max_bytes).await?);
            let disk = self.disk.clone();
            answers.extend(blocking(move || receive(&disk, input)).await.map_err(failure_of_holder)?);
            marks.retain(|marks| answers.iter().all(|answer| answer.name != marks.name));
            if marks.is_empty() {
                break;
            }
        }
        Ok(answers)
    }

    /// Returns an archive with the answers of this replica's nodes. It reports a failure at its end.
    pub async fn send_changes(&self, cluster: &str, marks: &[Marks], max_bytes: u64) -> ByteStream {
        let answers = self.take_own_changes(cluster, marks, max_bytes).await;
        let directory = directory(&self.disk, cluster);
        stream::produce(move |output| {
            let mut writer = Writer::new(output, Kind::Cluster, None)?;
            let answers = match answers {
                Ok(answers) => answers,
                Err(error) => return writer.abort(&error.to_string()),
            };
            for Answer { name, changes, copy } in answers {
                if changes == Changes::Unknown {
                    // The other replica reads the image next, and must see the writes that are in this host's cache.
                    File::open(directory.join(&name))?.sync_data()?;
                }
                disk::write_file(&mut writer, name, &copy)?;
                writer.write(&Record::Manifest(serde_json::to_vec(&changes).map_err(io::Error::other)?.into()))?;
            }
            writer.finish().map(drop)
        })
    }

    async fn take_own_changes(&self, cluster: &str, marks: &[Marks], max_bytes: u64) -> Result<Vec<Answer>> {
        let disk = self.disk.clone();
        let directory = directory(&disk, cluster);
        let mut marks = marks.to_vec();
        marks.retain(|marks| is_image_name(&marks.name));
        let (requests, free_bytes) = blocking(move || {
            let request = |Marks { name, since, next }| {
                Ok(ChangeRequest { file: directory.join(name), since, next, copy: Arc::new(disk.scratch_file()?) })
            };
            let requests = marks.into_iter().map(request).collect::<Result<Vec<_>>>()?;
            Ok((requests, content::free_bytes(&File::open(&disk.state_dir)?)?.saturating_sub(disk.min_free_bytes)))
        })
        .await?;
        let max_bytes = max_bytes.min(free_bytes / FREE_SPACE_DIVISOR);
        let taken = self.attachments.take_changes(cluster, &requests, max_bytes).await?;
        let answer = |request: ChangeRequest| {
            let (_, changes) = taken.iter().find(|(file, _)| *file == request.file)?;
            let name = request.file.file_name()?.to_str()?.to_owned();
            Some(Answer { name, changes: changes.clone(), copy: request.copy })
        };
        Ok(requests.into_iter().filter_map(answer).collect())
    }
}

/// Reads the archive of [`Volumes::send_changes`]. This function blocks.
fn receive(disk: &Disk, input: impl Read) -> Result<Vec<Answer>> {
    let mut reader = Reader::open(input)?;
    let mut answers = Vec::new();
    let mut current = None;
    while let Some(record) = reader.next_record()? {
        current = match (record, current) {
            (Record::File { path, size }, None) => Some((path, Extraction::into_file(disk.scratch_file()?, size)?)),
            (Record::Data { offset, bytes }, Some((name, mut extraction))) => {
                extraction.write(disk, offset, &bytes)?;
                Some((name, extraction))
            }
            (Record::Manifest(json), Some((name, extraction))) => {
                let changes = serde_json::from_slice(&json).map_err(io::Error::other)?;
                answers.push(Answer { name, changes, copy: Arc::new(extraction.file().try_clone()?) });
                None
            }
            _ => return Err(Error::Damaged("a record is out of place")),
        };
    }
    Ok(answers)
}
