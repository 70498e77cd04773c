//! Record types and helpers shared by the tests. `Lamp` has two schema versions.

use cultcache::{DecodeError, File, Options, Record, Snapshot, Stored};
use serde::{Deserialize, Serialize};

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub(crate) struct LampV1 {
    pub(crate) lit: bool,
}

impl Record for LampV1 {
    const TYPE: &'static str = "test.lamp";
    const SCHEMA: &'static str = "test.lamp.v1";
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub(crate) struct Lamp {
    pub(crate) watts: u32,
    pub(crate) room: Option<String>,
}

impl Record for Lamp {
    const TYPE: &'static str = "test.lamp";
    const SCHEMA: &'static str = "test.lamp.v2";

    fn upgrade(older: Stored<'_>) -> Result<Self, DecodeError> {
        older.read::<LampV1>().map(Self::from)
    }
}

impl From<LampV1> for Lamp {
    fn from(old: LampV1) -> Self {
        Self { watts: if old.lit { 40 } else { 0 }, room: None }
    }
}

impl From<Lamp> for LampV1 {
    fn from(new: Lamp) -> Self {
        Self { lit: new.watts > 0 }
    }
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub(crate) struct Counter {
    pub(crate) number: u64,
    pub(crate) padding: String,
}

impl Record for Counter {
    const TYPE: &'static str = "test.count";
    const SCHEMA: &'static str = "test.count.v1";
}

pub(crate) fn lamp(watts: u32) -> Lamp {
    Lamp { watts, room: Some("hall".to_owned()) }
}

pub(crate) fn state_file(directory: &tempfile::TempDir) -> File {
    File::new(directory.path().join("state.cc"), Options::default())
}

/// Commits one record on top of a fresh snapshot.
pub(crate) fn put<R: Record>(file: &File, key: &str, record: &R) -> Snapshot {
    let snapshot = file.read().unwrap();
    let mut change = snapshot.change();
    change.put(key, record).unwrap();
    file.commit(change).unwrap()
}

/// The names in the directory, sorted.
pub(crate) fn file_names(directory: &tempfile::TempDir) -> Vec<String> {
    let entries = std::fs::read_dir(directory.path()).unwrap();
    let mut names: Vec<_> = entries.map(|entry| entry.unwrap().file_name().into_string().unwrap()).collect();
    names.sort();
    names
}
