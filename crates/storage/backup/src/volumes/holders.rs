//! Copies the volumes that are attached to the nodes of another replica.
//!
//! The images are on a shared file system, but only the replica that runs a VM, or serves a rented node's disks, can
//! track its writes. That replica, the *holder*, makes the copies and sends them as an archive.

use super::{Image, Marks, Volumes, directory, open_images};
use crate::archive::{Kind, Reader, Record, Writer};
use crate::disk::Extraction;
use crate::error::blocking;
use crate::stream::{self, ByteStream, StreamReader};
use crate::{Disk, Error, Result};
use async_trait::async_trait;
use std::io::{self, Read};
use std::path::Path;
use std::sync::Arc;

/// The other replicas of the server.
#[async_trait]
pub trait Holders: Send + Sync + 'static {
    /// Returns the other replicas that can have volumes of `cluster` attached.
    async fn find(&self, cluster: &str) -> Vec<Arc<str>>;

    /// Calls [`Volumes::send_copies`] on a replica. The stream must fail if that replica does.
    async fn request_copies(&self, replica: &str, cluster: &str, names: &[String]) -> io::Result<ByteStream>;

    /// Calls [`Volumes::send_changes`] on a replica. The stream must fail if that replica does.
    async fn request_changes(
        &self,
        replica: &str,
        cluster: &str,
        marks: &[Marks],
        max_bytes: u64,
    ) -> io::Result<ByteStream>;
}

impl Volumes {
    /// Lets `holders` copy the volumes that this replica's nodes do not have.
    pub fn with_holders(self, holders: Arc<dyn Holders>) -> Self {
        Self { holders: Some(holders), ..self }
    }

    /// Returns an archive with copies of the images in `names`. It lacks those that cannot be copied consistently here,
    /// and reports a failure at its end.
    pub async fn send_copies(&self, cluster: &str, names: &[String]) -> ByteStream {
        let copy = async {
            let _locks = self.lock_cluster(cluster).await?;
            let source = directory(&self.disk, cluster);
            let (mut images, _) = blocking(move || open_images(&source)).await?;
            images.retain(|image| names.contains(&image.name));
            self.copy_opened(cluster, images, None).await
        };
        let copies = copy.await;
        stream::produce(move |output| {
            let mut writer = Writer::new(output, Kind::Cluster, None)?;
            match copies {
                Ok(copies) => copies.snapshots.iter().try_for_each(|snapshot| snapshot.write(&mut writer, ""))?,
                Err(error) => return writer.abort(&error.to_string()),
            }
            writer.finish().map(drop)
        })
    }

    /// Returns the holders' copies of the attached images, or only of the one named `only`. The caller must not have
    /// locked the cluster, because a holder does.
    pub(super) async fn receive_copies(&self, cluster: &str, only: Option<&str>) -> Result<Vec<Image>> {
        let Some(holders) = &self.holders else { return Ok(Vec::new()) };
        let source = directory(&self.disk, cluster);
        let listed = source.clone();
        let (images, _) = blocking(move || open_images(&listed)).await?;
        let is_wanted = |image: &Image| image.is_attached && only.is_none_or(|name| name == image.name);
        let mut missing: Vec<String> = images.into_iter().filter(is_wanted).map(|image| image.name).collect();
        let mut received = Vec::new();
        if missing.is_empty() {
            return Ok(received);
        }
        for replica in holders.find(cluster).await {
            let input = StreamReader::without_timeout(holders.request_copies(&replica, cluster, &missing).await?);
            let (disk, source) = (self.disk.clone(), source.clone());
            received.extend(blocking(move || extract(&disk, &source, input)).await.map_err(failure_of_holder)?);
            missing.retain(|name| received.iter().all(|image| image.name != *name));
            if missing.is_empty() {
                break;
            }
        }
        Ok(received)
    }
}

/// Writes each volume of an archive to a temporary file. This function blocks.
fn extract(disk: &Disk, source: &Path, input: impl Read) -> Result<Vec<Image>> {
    let (mut reader, mut images, mut current) = (Reader::open(input)?, Vec::new(), None);
    while let Some(record) = reader.next_record()? {
        match (record, &mut current) {
            (Record::File { path: name, size }, current) => {
                let file = disk.scratch_file()?;
                *current = Some(Extraction::into_file(file.try_clone()?, size)?);
                images.push(Image { path: source.join(&name), name, file, size, is_attached: false, is_copy: true });
            }
            (Record::Data { offset, bytes }, Some(extraction)) => extraction.write(disk, offset, &bytes)?,
            _ => return Err(Error::Damaged("a record is out of place")),
        }
    }
    Ok(images)
}

/// An incomplete archive from a holder is no fault of the caller's input.
pub(super) fn failure_of_holder(error: Error) -> Error {
    match error {
        Error::Io(error) if error.kind() == io::ErrorKind::StorageFull => error.into(),
        error => {
            io::Error::other(format!("the replica that has the volumes attached cannot copy them: {error}")).into()
        }
    }
}
