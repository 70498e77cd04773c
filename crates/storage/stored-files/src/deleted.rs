//! The files of the deleted clusters that can still be restored. All functions that do I/O block.
//!
//! Each one has the directory `clusters/.deleted/<owner>/<ID>`. The owner is an account ID, or `root`.
//!
//! | File | Content |
//! | --- | --- |
//! | `<handle>.img`, `<handle>.pending` | A hard link to the image of a volume or a snapshot, which takes no extra space |
//! | `content` | An encrypted archive of the objects and the vault |
//! | `container-images.json` | The names of the container images that the workloads need |
//! | `record.json` | The [`Record`]. It is written last and deleted first, so a directory without it is incomplete |
//! | `age` | The seconds for which a server has been running since the deletion |

use crate::{ClustersDirectory, Kind};
use durable_files::{AtomicFile, ignore_not_found};
use jiff::Timestamp;
use serde::{Deserialize, Serialize};
use std::fs::{self, DirBuilder};
use std::io::{self, ErrorKind};
use std::os::unix::fs::{DirBuilderExt, MetadataExt};
use std::path::{Path, PathBuf};
use std::time::Duration;

/// The start of each ID. No ID of a backup has it.
pub const ID_PREFIX: &str = "deleted-";
const ID_TIME_FORMAT: &str = "%Y%m%d-%H%M%S";
const DIRECTORY: &str = ".deleted";
const CONTENT_FILE: &str = "content";
const CONTAINER_IMAGES_FILE: &str = "container-images.json";
const RECORD_FILE: &str = "record.json";
const AGE_FILE: &str = "age";
const MEBIBYTE: u64 = 1 << 20;

/// The directories of all deleted clusters.
#[derive(Clone, Debug)]
pub struct DeletedClusters {
    state_dir: PathBuf,
}

/// The directory of one deleted cluster. It need not exist.
#[derive(Clone, Debug)]
pub struct DeletedFiles {
    state_dir: PathBuf,
    /// The account ID, or `root`.
    pub owner: String,
    /// The time of the deletion, and the logical cluster.
    pub id: String,
}

/// The description of a deleted cluster.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Record {
    /// The logical cluster that had the Cluster object.
    pub workspace: String,
    /// The name of that object.
    pub name: String,
    /// The time at which its content was read.
    pub deleted_at: Timestamp,
    /// The file names of its disk images.
    pub volumes: Vec<String>,
}

impl DeletedClusters {
    /// Creates the handle, without I/O.
    pub fn new(state_dir: &Path) -> Self {
        Self { state_dir: state_dir.to_owned() }
    }

    /// Returns the directory for the deletion that was requested at this time.
    pub fn of_deletion(&self, owner: &str, logical_cluster: &str, requested_at: Timestamp) -> DeletedFiles {
        self.files(owner, format!("{ID_PREFIX}{}-{logical_cluster}", requested_at.strftime(ID_TIME_FORMAT)))
    }

    /// Lists the directories of one owner or of all, including the incomplete ones.
    pub fn list(&self, owner: Option<&str>) -> io::Result<Vec<DeletedFiles>> {
        let root = root(&self.state_dir);
        let owners = match owner {
            Some(owner) => vec![owner.to_owned()],
            None => file_names(&root)?,
        };
        let mut listed = Vec::new();
        for owner in owners {
            let ids = file_names(&root.join(&owner))?.into_iter().filter(|id| id.starts_with(ID_PREFIX));
            listed.extend(ids.map(|id| self.files(&owner, id)));
        }
        Ok(listed)
    }

    /// Returns the storage that the deleted clusters of an account count toward its limit.
    pub fn charged_bytes(&self, account: &str) -> io::Result<u64> {
        self.list(Some(account))?.iter().map(DeletedFiles::charged_bytes).sum()
    }

    /// Removes the empty directory of an account that is being deleted.
    pub fn remove_owner(&self, account: &str) -> io::Result<()> {
        ignore_not_found(fs::remove_dir_all(root(&self.state_dir).join(account))).map(drop)
    }

    /// Returns the directory with this ID.
    pub fn files(&self, owner: &str, id: String) -> DeletedFiles {
        DeletedFiles { state_dir: self.state_dir.clone(), owner: owner.to_owned(), id }
    }
}

impl DeletedFiles {
    /// The logical cluster that the deleted cluster had.
    pub fn logical_cluster(&self) -> &str {
        self.id.splitn(4, '-').nth(3).unwrap_or_default()
    }

    /// The path of the archive with the objects and the vault.
    pub fn content_path(&self) -> PathBuf {
        self.path(CONTENT_FILE)
    }

    /// The path of a file, such as one of [`Record::volumes`].
    pub fn path(&self, name: &str) -> PathBuf {
        self.directory().join(name)
    }

    /// Lists the disk images in the directory of the logical cluster.
    pub fn cluster_volumes(&self) -> io::Result<Vec<String>> {
        let mut names = file_names(&self.cluster_directory())?;
        names.retain(|name| matches!(name.split_once('.'), Some((_, "img" | "pending"))));
        Ok(names)
    }

    /// Creates the directory with these disk images of the logical cluster. It replaces that of an earlier attempt.
    pub fn create(&self, volumes: &[String]) -> io::Result<()> {
        self.remove()?;
        self.link_all(volumes, &self.cluster_directory(), &self.directory())
    }

    /// Completes the directory.
    pub fn commit(&self, record: &Record, container_images: &[String]) -> io::Result<()> {
        AtomicFile::new(self.path(CONTAINER_IMAGES_FILE)).write(serde_json::to_vec(container_images)?)?;
        AtomicFile::new(self.path(RECORD_FILE)).write(serde_json::to_vec(record)?)
    }

    /// Returns `None` if the directory is incomplete.
    pub fn record(&self) -> io::Result<Option<Record>> {
        let Some(json) = ignore_not_found(fs::read(self.path(RECORD_FILE)))? else { return Ok(None) };
        Ok(Some(serde_json::from_slice(&json)?))
    }

    /// Returns the names of the container images that a restore needs.
    pub fn container_images(&self) -> io::Result<Vec<String>> {
        let Some(json) = ignore_not_found(fs::read(self.path(CONTAINER_IMAGES_FILE)))? else { return Ok(Vec::new()) };
        Ok(serde_json::from_slice(&json)?)
    }

    /// Returns the time for which a server has been running since the deletion.
    pub fn age(&self) -> io::Result<Duration> {
        let text = ignore_not_found(fs::read_to_string(self.path(AGE_FILE)))?;
        Ok(Duration::from_secs(text.and_then(|text| text.trim().parse().ok()).unwrap_or(0)))
    }

    /// Records the result of [`Self::age`], unless the directory is gone.
    pub fn set_age(&self, age: Duration) -> io::Result<()> {
        let file = AtomicFile::new(self.path(AGE_FILE)).temporary_extension("new");
        ignore_not_found(file.write(age.as_secs().to_string())).map(drop)
    }

    /// Returns the lengths of the files, rounded down to whole MiB, so that a small archive adds nothing to the volumes.
    pub fn charged_bytes(&self) -> io::Result<u64> {
        Ok(self.sum(fs::Metadata::len)? / MEBIBYTE * MEBIBYTE)
    }

    /// Returns the disk space of the files, without their holes.
    pub fn disk_bytes(&self) -> io::Result<u64> {
        self.sum(|metadata| metadata.blocks() * 512)
    }

    /// Links the disk images into the directory of the logical cluster.
    pub fn return_volumes(&self, record: &Record) -> io::Result<()> {
        self.link_all(&record.volumes, &self.directory(), &self.cluster_directory())
    }

    /// Whether a disk image is also in the directory of the logical cluster.
    pub fn shares_volumes(&self, record: &Record) -> io::Result<bool> {
        let inode = |path: PathBuf| ignore_not_found(fs::metadata(path).map(|metadata| metadata.ino()));
        for name in &record.volumes {
            let kept = inode(self.path(name))?;
            if kept.is_some() && kept == inode(self.cluster_directory().join(name))? {
                return Ok(true);
            }
        }
        Ok(false)
    }

    /// Makes the directory incomplete, and deletes the disk images. This frees space and needs none.
    pub fn remove_data(&self) -> io::Result<()> {
        durable_files::remove_if_exists(&self.path(RECORD_FILE))?;
        ignore_not_found(durable_files::sync(&self.directory()))?;
        file_names(&self.directory())?.iter().try_for_each(|name| durable_files::remove_if_exists(&self.path(name)))
    }

    /// Deletes the directory.
    pub fn remove(&self) -> io::Result<()> {
        self.remove_data()?;
        ignore_not_found(fs::remove_dir_all(self.directory()))?;
        ignore_not_found(durable_files::sync_parent(&self.directory())).map(drop)
    }

    fn directory(&self) -> PathBuf {
        root(&self.state_dir).join(&self.owner).join(&self.id)
    }

    fn cluster_directory(&self) -> PathBuf {
        Kind::Volumes.path(&self.state_dir, self.logical_cluster())
    }

    fn link_all(&self, names: &[String], source: &Path, target: &Path) -> io::Result<()> {
        DirBuilder::new().recursive(true).mode(0o700).create(target)?;
        for name in names {
            fs::hard_link(source.join(name), target.join(name))?;
        }
        target.ancestors().take_while(|path| path.starts_with(&self.state_dir)).try_for_each(durable_files::sync)
    }

    fn sum(&self, size: impl Fn(&fs::Metadata) -> u64) -> io::Result<u64> {
        let mut total_bytes = 0;
        for name in file_names(&self.directory())? {
            total_bytes += ignore_not_found(fs::metadata(self.path(&name)))?.as_ref().map_or(0, &size);
        }
        Ok(total_bytes)
    }
}

fn root(state_dir: &Path) -> PathBuf {
    ClustersDirectory::new(state_dir).path().join(DIRECTORY)
}

fn file_names(directory: &Path) -> io::Result<Vec<String>> {
    match fs::read_dir(directory) {
        Err(error) if matches!(error.kind(), ErrorKind::NotFound | ErrorKind::NotADirectory) => Ok(Vec::new()),
        entries => entries?.map(|entry| Ok(entry?.file_name().to_string_lossy().into_owned())).collect(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_crash_at_any_step_leaves_the_volume_in_a_complete_place() -> io::Result<()> {
        let state = tempfile::tempdir()?;
        let deleted = DeletedClusters::new(state.path());
        let files = deleted.of_deletion("root", "my-shop-0123abcd", Timestamp::UNIX_EPOCH);
        assert_eq!(files.id, "deleted-19700101-000000-my-shop-0123abcd");
        assert_eq!(files.logical_cluster(), "my-shop-0123abcd");
        let volume = files.cluster_directory().join("v.img");
        fs::create_dir_all(files.cluster_directory())?;
        fs::write(&volume, vec![7; 1 << 20])?;
        fs::write(files.cluster_directory().join("w.from-v"), "")?;
        let volumes = files.cluster_volumes()?;
        let record =
            Record { workspace: "root".into(), name: "my-shop".into(), deleted_at: Timestamp::UNIX_EPOCH, volumes };
        assert_eq!(record.volumes, ["v.img"]);

        // The first attempt stops before its commit, and the second one after it.
        for commits in [false, true, true] {
            files.create(&record.volumes)?;
            assert!(files.record()?.is_none() && volume.exists());
            if commits {
                files.commit(&record, &["shop:1".to_owned()])?;
            }
        }
        assert_eq!(fs::metadata(&volume)?.nlink(), 2, "the volume was copied");
        fs::remove_dir_all(files.cluster_directory())?;
        assert!(files.record()?.is_some() && !files.shares_volumes(&record)?);
        assert_eq!((deleted.charged_bytes("root")?, deleted.charged_bytes("other")?), (1 << 20, 0));
        assert_eq!(files.container_images()?, ["shop:1"]);

        files.return_volumes(&record)?;
        assert!(files.shares_volumes(&record)?);
        files.remove()?;
        files.set_age(Duration::from_secs(1))?;
        assert!(deleted.list(None)?.is_empty());
        assert_eq!(fs::read(&volume)?, vec![7; 1 << 20]);
        Ok(())
    }
}
