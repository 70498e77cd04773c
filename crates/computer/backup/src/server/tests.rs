use super::*;
use crate::Error;
use crate::archive::Reader;
use store::{Entry, Memory};

/// Restores an archive of `records`, and returns the store's entries.
async fn restore_records(records: Vec<Record>) -> Result<Vec<Entry>> {
    let (state, store) = (tempfile::tempdir()?, Arc::new(Memory::default()));
    let disk = Disk { state_dir: state.path().join("state"), min_free_bytes: 0, shutdown: runtime::Shutdown::new() };
    std::fs::create_dir(&disk.state_dir)?;
    let mut writer = Writer::new(Vec::new(), Kind::Server, None)?;
    records.iter().try_for_each(|record| writer.write(record))?;
    let (archive, target) = (writer.finish()?, store.clone());
    blocking(move || restore(Reader::open(archive.as_slice())?, &*target, &disk)).await?;
    Ok(store.range(&all_keys(), RangeOptions::default()).await?.entries)
}

fn entry(key: &'static str, created: u64, modified: u64) -> Record {
    Record::Entry(Entry {
        key: key.into(),
        value: "1".into(),
        created: Revision(created),
        modified: Revision(modified),
    })
}

#[tokio::test]
async fn a_restore_drops_nodes_and_keeps_certificates_on_their_side_of_a_suspension() {
    let restored = restore_records(vec![
        entry("r/core/nodes/c/_/node", 1, 1),
        entry("r/socialweb.computer/nodeclaims/root/_/node", 1, 1),
        entry("tenancy/lc/a/denied", 2, 20),
        entry("tenancy/lc/c/certificates/new", 30, 30),
        entry("tenancy/lc/c/certificates/old", 10, 40),
    ]);
    let [denied, new, old] = &restored.await.unwrap()[..] else { panic!("expected only the tenancy entries") };
    assert!(old.created < denied.modified && denied.modified < new.created);
}

#[tokio::test]
async fn a_restore_writes_only_cluster_and_image_files() {
    for path in ["../outside", "clusters/../../outside", "encryption.key", "store/journal"] {
        let result = restore_records(vec![Record::File { path: path.into(), size: 1 }]).await;
        assert!(matches!(result, Err(Error::Damaged("a file is outside the state directory"))), "{path}");
    }
}
