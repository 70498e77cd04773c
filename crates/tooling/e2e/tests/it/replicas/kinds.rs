//! Compares the declaration of each kind of stored file with a second replica's view, a fork and a deletion.

use super::features::start_pair;
use anyhow::{Context, Result, ensure};
use e2e::stores::Etcd;
use e2e::{Mode, WAIT_TIMEOUT, until};
use std::fs;
use std::path::PathBuf;
use stored_files::{Deletion, Failover, Fork, Kind, Owner, image_name};

mod long {
    use super::*;

    #[test]
    fn each_kind_of_file_behaves_as_it_declares() -> Result<()> {
        let etcd = Etcd::start(1)?;
        let fleet = start_pair(Mode::InProcess, &etcd, &[])?;
        let env = &fleet.replicas[0].env;
        let source = fleet.create_cluster("source", &[])?.kubectl.logical_cluster()?;
        let state_dirs: Vec<PathBuf> = fleet.replicas.iter().map(|replica| replica.state_dir()).collect();
        let image_store = fs::read_dir(state_dirs[0].join(Owner::ImageStore.parent()))?.flatten();
        let image_store =
            image_store.into_iter().find(|entry| entry.path().is_dir()).context("no image store")?.file_name();
        // An account's files are in the directory of a logical cluster too.
        let sample = |kind: Kind, replica: usize, cluster: &str| {
            let owner = match kind.declaration().owner {
                Owner::Cluster | Owner::Account => cluster.into(),
                Owner::ImageStore => image_store.to_string_lossy(),
            };
            kind.path(&state_dirs[replica], &owner).join(image_name("sample"))
        };

        for kind in Kind::ALL.iter().copied() {
            let path = sample(kind, 0, &source);
            fs::create_dir_all(path.parent().context("the path has no parent")?)?;
            fs::write(&path, "0")?;
            ensure!(sample(kind, 1, &source).exists(), "the other replica lacks the files of {kind:?}");
            let is_linked = path.parent().is_some_and(|directory| directory.is_symlink());
            assert_eq!(is_linked, kind.declaration().failover == Failover::Linked, "{kind:?}");
        }

        env.run(&["cluster", "fork", "source", "fork"])?;
        let fork = env.kubectl("fork")?.logical_cluster()?;
        for kind in Kind::ALL.iter().copied().filter(|kind| kind.declaration().owner != Owner::ImageStore) {
            assert_eq!(sample(kind, 1, &fork).exists(), kind.declaration().fork == Fork::Copied, "{kind:?}");
        }

        env.run(&["cluster", "delete", "source"])?;
        for kind in Kind::ALL.iter().copied() {
            let remains = kind.declaration().deletion == Deletion::ByOperator;
            until(&format!("the declared deletion of {kind:?}"), WAIT_TIMEOUT, || {
                Ok(sample(kind, 1, &source).exists() == remains)
            })?;
        }
        fleet.teardown()
    }
}
