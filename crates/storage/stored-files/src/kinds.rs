//! Declares the kinds of stored files.
//!
//! Backups, `doctor` and the accounts' storage limits iterate over [`Kind::ALL`], and act on each [`Declaration`]. The
//! end-to-end test `replicas::kinds` compares a deletion, a fork and a second replica's view with it.

use crate::ClustersDirectory;
use std::path::{Path, PathBuf};

/// The file that lists the other files of a kind with [`Proof::Index`].
pub const INDEX_FILE: &str = "index.json";
pub(crate) const IMAGE_SUFFIX: &str = ".img";
const MAX_HANDLE_LENGTH: usize = 63;

/// The properties of a kind.
#[derive(Clone, Copy, Debug)]
pub struct Declaration {
    /// The name of its file or directory in the directory of its owner.
    pub name: &'static str,
    /// The owner.
    pub owner: Owner,
    /// The amount that counts toward the account's storage limit.
    pub charge: Charge,
    /// The evidence that a file must exist.
    pub proof: Proof,
    /// The way in which a backup copies it.
    pub backup: Backup,
    /// Its behaviour when its owner is deleted.
    pub deletion: Deletion,
    /// Its behaviour when its cluster is forked or exported.
    pub fork: Fork,
    /// Its behaviour when another replica takes over its owner.
    pub failover: Failover,
}

/// The owner of a file.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Owner {
    /// A cluster, whose directory is `clusters/<logical cluster>`.
    Cluster,
    /// An account, whose directory is `clusters/<account ID>`. The operator account's ID is `root`.
    Account,
    /// The server's image store, whose directory is `images/<format version>`.
    ImageStore,
}

/// The amount that a kind counts toward the storage limit of an account.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Charge {
    /// Nothing. The kind has a limit of its own, or only the operator adds to it.
    None,
    /// The capacity of each disk image.
    Capacity,
    /// The length of each file.
    FileLengths,
    /// The sizes that its files state. The data itself is on the host of a VM.
    StatedSizes,
    /// The blobs and unfinished uploads of a registry.
    Blobs,
}

/// The evidence that a file must exist. Tenants can write any API object, so none of those is evidence.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Proof {
    /// There is none, because the server deletes these files on its own, or can create them again.
    None,
    /// The [`Inventory`](crate::Inventory) has a record of each disk image.
    Records,
    /// The inventory has a record of [`INDEX_FILE`], which lists the other files.
    Index,
}

/// The way in which a backup copies a kind.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Backup {
    /// It leaves the kind out.
    None,
    /// It makes crash-consistent copies of the disk images.
    DiskImages,
    /// It copies the files as they are.
    Files,
    /// It copies the index and then the blobs, while it postpones their deletion.
    Registry,
    /// It copies the files while it has locked their directory.
    LockedFiles,
}

/// The behaviour of a kind when its owner is deleted.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Deletion {
    /// It is deleted with the owner's directory, before the owner loses its finalizer.
    WithOwner,
    /// It outlives every cluster and account. Only the operator removes it.
    ByOperator,
}

/// The behaviour of a kind when a cluster is forked or exported.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Fork {
    /// The new cluster has its own copy.
    Copied,
    /// The new cluster gets no copy.
    Omitted,
}

/// The behaviour of a kind when another replica takes over its owner.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Failover {
    /// The new owner uses the same files, because they are in `clusters`.
    Shared,
    /// The new owner uses the same files, because each replica links its own directory to one in `clusters`.
    Linked,
    /// The new owner reads the same records, but the data that they describe stays on the former host.
    RecordsOnly,
}

/// Defines [`Kind`] together with its list and its declarations, so that neither can lack a variant.
macro_rules! kinds {
    ($($(#[$doc:meta])* $kind:ident => $declaration:expr;)*) => {
        /// A kind of stored file.
        #[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
        pub enum Kind {
            $($(#[$doc])* $kind,)*
        }

        impl Kind {
            /// All kinds.
            pub const ALL: &[Self] = &[$(Self::$kind,)*];

            /// Returns the properties of this kind.
            pub const fn declaration(self) -> Declaration {
                match self {
                    $(Self::$kind => $declaration,)*
                }
            }
        }
    };
}

kinds! {
    /// The disk images of volumes and snapshots.
    Volumes => Declaration {
        name: "volumes", owner: Owner::Cluster, charge: Charge::Capacity, proof: Proof::Records,
        backup: Backup::DiskImages, deletion: Deletion::WithOwner, fork: Fork::Copied, failover: Failover::Shared,
    };
    /// The logs of finished Pods.
    PodLogs => Declaration {
        name: "logs", owner: Owner::Cluster, charge: Charge::None, proof: Proof::None,
        backup: Backup::Files, deletion: Deletion::WithOwner, fork: Fork::Omitted, failover: Failover::Shared,
    };
    /// The access log of the cluster's sites.
    AccessLog => Declaration {
        name: "requests.json", owner: Owner::Cluster, charge: Charge::None, proof: Proof::None,
        backup: Backup::None, deletion: Deletion::WithOwner, fork: Fork::Omitted, failover: Failover::Shared,
    };
    /// The sizes of the saved memory and disks of suspended nodes.
    SavedMemory => Declaration {
        name: "suspended", owner: Owner::Cluster, charge: Charge::StatedSizes, proof: Proof::None,
        backup: Backup::None, deletion: Deletion::WithOwner, fork: Fork::Omitted, failover: Failover::RecordsOnly,
    };
    /// The copies of the container images that rented nodes use.
    RentedImages => Declaration {
        name: "rented-images", owner: Owner::Cluster, charge: Charge::FileLengths, proof: Proof::None,
        backup: Backup::None, deletion: Deletion::WithOwner, fork: Fork::Omitted, failover: Failover::Shared,
    };
    /// The records of the cached container images that the cluster may use.
    ImageGrants => Declaration {
        name: "images", owner: Owner::Cluster, charge: Charge::None, proof: Proof::None,
        backup: Backup::None, deletion: Deletion::WithOwner, fork: Fork::Omitted, failover: Failover::RecordsOnly,
    };
    /// The container images that an account has pushed.
    Registry => Declaration {
        name: "registry", owner: Owner::Account, charge: Charge::Blobs, proof: Proof::Index,
        backup: Backup::Registry, deletion: Deletion::WithOwner, fork: Fork::Omitted, failover: Failover::Shared,
    };
    /// The container images that the operator has imported.
    ImportedImages => Declaration {
        name: "imported", owner: Owner::ImageStore, charge: Charge::None, proof: Proof::Index,
        backup: Backup::LockedFiles, deletion: Deletion::ByOperator, fork: Fork::Omitted, failover: Failover::Linked,
    };
}

/// The directory of a cluster with the container images that ran when it fell asleep. It has the properties of
/// [`Kind::RentedImages`], and is no variant because programs match [`Kind`] exhaustively.
pub const KEPT_IMAGES_DIRECTORY: &str = "kept-images";

impl Owner {
    /// The directory in the state directory that has a subdirectory for each owner of this type.
    pub const fn parent(self) -> &'static str {
        match self {
            Self::Cluster | Self::Account => ClustersDirectory::NAME,
            Self::ImageStore => "images",
        }
    }
}

impl Kind {
    /// Iterates over the kinds whose owners are in this directory of the state directory.
    pub fn below(parent: &str) -> impl Iterator<Item = Self> {
        Self::ALL.iter().copied().filter(move |kind| kind.declaration().owner.parent() == parent)
    }

    /// Returns the path of an owner's files, relative to the state directory. A backup uses the same path.
    pub fn relative_path(self, owner: &str) -> String {
        let declaration = self.declaration();
        format!("{}/{owner}/{}", declaration.owner.parent(), declaration.name)
    }

    /// Returns the path of an owner's files.
    pub fn path(self, state_dir: &Path, owner: &str) -> PathBuf {
        state_dir.join(self.relative_path(owner))
    }

    /// Splits a path that is relative to the state directory into its kind, its owner and the rest, which can be empty.
    pub fn parse(path: &str) -> Option<(Self, &str, &str)> {
        let mut segments = path.splitn(4, '/');
        let parent = segments.next()?;
        let owner = segments.next()?;
        let name = segments.next()?;
        let kind = Self::below(parent).find(|kind| kind.declaration().name == name)?;
        Some((kind, owner, segments.next().unwrap_or_default()))
    }
}

/// Whether the handle of a volume can be a file name. Tenants can write any text into a PersistentVolume.
pub fn is_valid_handle(handle: &str) -> bool {
    (1..=MAX_HANDLE_LENGTH).contains(&handle.len()) && handle.bytes().all(|c| c.is_ascii_alphanumeric() || c == b'-')
}

/// Returns the file name of the committed disk image with this handle.
pub fn image_name(handle: &str) -> String {
    format!("{handle}{IMAGE_SUFFIX}")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_path_leads_back_to_its_kind() {
        for kind in Kind::ALL.iter().copied() {
            let path = kind.relative_path("a");
            assert_eq!(Kind::parse(&path), Some((kind, "a", "")));
            assert_eq!(Kind::parse(&format!("{path}/b/c")), Some((kind, "a", "b/c")));
        }
        for path in ["clusters", "clusters/a", "clusters/a/imported", "images/v1/cache/b", "store/a/volumes"] {
            assert_eq!(Kind::parse(path), None, "{path}");
        }
    }

    #[test]
    fn each_declared_behaviour_is_one_that_the_location_allows() {
        for declaration in Kind::ALL.iter().map(|kind| kind.declaration()) {
            let is_in_clusters = declaration.owner.parent() == ClustersDirectory::NAME;
            assert_eq!(declaration.deletion == Deletion::WithOwner, is_in_clusters, "{declaration:?}");
            assert_eq!(declaration.failover != Failover::Linked, is_in_clusters, "{declaration:?}");
            // A fork uses the backup's copies of disk images.
            assert_eq!(declaration.fork == Fork::Copied, declaration.backup == Backup::DiskImages, "{declaration:?}");
            // A file that must exist cannot depend on one host.
            assert!(
                declaration.proof == Proof::None || declaration.failover != Failover::RecordsOnly,
                "{declaration:?}"
            );
        }
    }

    #[test]
    fn a_backup_includes_every_kind_that_must_exist() {
        for declaration in Kind::ALL.iter().map(|kind| kind.declaration()) {
            assert!(declaration.proof == Proof::None || declaration.backup != Backup::None, "{declaration:?}");
        }
    }
}
