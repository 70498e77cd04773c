//! The data that the model writes to its cluster, and how it is read from a state directory.
//!
//! Each write has a number that no other write of the sequence has. It replaces an annotation of the PersistentVolume,
//! and can add a row to the volume's file.

use anyhow::{Context, Result, ensure};
use apiserver::registry::decode_stored;
use e2e::gateway::{block_on, string};
use serde_json::Value;
use std::collections::BTreeSet;
use std::fs::File;
use std::os::unix::fs::FileExt;
use std::path::Path;
use store::{KeyRange, RangeOptions, Store};

pub(super) const CLUSTER: &str = "shop";
pub(super) const ANNOTATION: &str = "row";
pub(super) const VOLUME_BYTES: u64 = 16 << 20;
/// Nothing mounts the volume, so the rows may replace blocks of its file system.
pub(super) const FIRST_ROW_OFFSET: u64 = 8 << 20;
/// Each row has a chunk of its own, so a restore needs the objects of all earlier writes.
const ROW_SPACING: u64 = 64 << 10;
const MAX_ROWS: u64 = (VOLUME_BYTES - FIRST_ROW_OFFSET) / ROW_SPACING;

/// The state of a server. It is `None` unless the cluster and its PersistentVolume exist.
pub(super) type State = Option<Data>;

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Data {
    /// The number of the last write, or 0.
    pub(super) object: u64,
    /// The numbers of the rows.
    pub(super) volume: BTreeSet<u64>,
}

impl Data {
    pub(super) fn read(persistent_volume: &Value, volume_file: &Path) -> Result<Self> {
        let object = persistent_volume["metadata"]["annotations"][ANNOTATION].as_str().unwrap_or("0").parse()?;
        let file = File::open(volume_file).context("cannot open the volume's file")?;
        let length = file.metadata()?.len();
        ensure!(length == VOLUME_BYTES, "the volume's file has {length} bytes");
        let mut volume = BTreeSet::new();
        for number in 1..MAX_ROWS {
            let expected = row(number);
            let mut content = vec![0; expected.len()];
            file.read_exact_at(&mut content, offset_of(number))?;
            if content == expected {
                volume.insert(number);
            }
        }
        Ok(Self { object, volume })
    }
}

fn row(number: u64) -> Vec<u8> {
    format!("row {number}\n").into_bytes()
}

fn offset_of(number: u64) -> u64 {
    FIRST_ROW_OFFSET + number * ROW_SPACING
}

pub(super) fn write_row(volume_file: &Path, number: u64) -> Result<()> {
    ensure!(number < MAX_ROWS, "the volume has no space for row {number}");
    Ok(File::options().write(true).open(volume_file)?.write_all_at(&row(number), offset_of(number))?)
}

/// Reads the state of a server that is not running. A start would cost much more CPU time.
pub(super) fn read_stored(state_dir: &Path) -> Result<State> {
    block_on(async {
        let store = server_base::encryption::open_store(state_dir, None, store::embedded::Options::default()).await?;
        let cluster = first_object(&*store, format!("r/{}/clusters/root/_/{CLUSTER}", api::GROUP)).await?;
        let Some(cluster) = cluster.filter(|cluster| cluster["metadata"]["deletionTimestamp"].is_null()) else {
            return Ok(None);
        };
        let Some(logical_cluster) = cluster["status"]["logicalCluster"].as_str() else { return Ok(None) };
        let volume = first_object(&*store, format!("r/core/persistentvolumes/{logical_cluster}/")).await?;
        let Some(volume) = volume else { return Ok(None) };
        let file = format!("clusters/{logical_cluster}/volumes/{}.img", string(&volume["metadata"]["name"])?);
        Data::read(&volume, &state_dir.join(file)).map(Some)
    })
}

async fn first_object(store: &dyn Store, prefix: String) -> Result<Option<Value>> {
    let entries = store.range(&KeyRange::prefix(prefix), RangeOptions::default()).await?.entries;
    let Some(entry) = entries.first() else { return Ok(None) };
    Ok(decode_stored(&entry.value)?)
}
