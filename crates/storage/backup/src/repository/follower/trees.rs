//! Follows the files that are replaced as a whole: logs, registries and imported images. All functions block.

use super::directory::{Context, Directory};
use super::file::Basis;
use crate::Result;
use crate::archive::{Record, RecordSink};
use crate::server::{FileWriter, Omission, omission};
use compute_api::changes::stamp;
use durable_files::ignore_not_found;
use jiff::Timestamp;
use std::collections::BTreeSet;
use std::fs::File;
use std::time::Duration;
use stored_files::{INDEX_FILE, Proof};

/// A second change within this time may leave the same modification time.
const TIME_RESOLUTION: Duration = Duration::from_secs(1);
const ABSENT: &str = "absent";

pub(super) fn is_unchanged(directory: &Directory, context: &Context) -> Result<bool> {
    let stamp = read_stamp(directory, context)?;
    let has_nothing = directory.files.is_empty() && stamp.as_deref() == Some(ABSENT);
    Ok(has_nothing || (stamp.is_some() && stamp == directory.stamp))
}

/// Returns the stamp of the file that every addition changes, or `None` if that has changed just now.
fn read_stamp(directory: &Directory, context: &Context) -> Result<Option<String>> {
    let mut path = directory.path(context);
    if directory.kind.declaration().proof == Proof::Index {
        path.push(INDEX_FILE);
    }
    let Some(file) = ignore_not_found(File::open(path))? else { return Ok(Some(ABSENT.to_owned())) };
    let metadata = file.metadata()?;
    let is_recent = metadata.modified()?.elapsed().is_ok_and(|age| age < TIME_RESOLUTION);
    Ok((!is_recent).then(|| stamp(&metadata)))
}

pub(super) fn follow(directory: &mut Directory, context: &Context) -> Result<()> {
    let started_at = Timestamp::now();
    let stamp = read_stamp(directory, context)?;
    let kind = directory.kind;
    let owner = directory.owner.clone();
    let mut sink = Sink { directory, context, seen: BTreeSet::new() };
    FileWriter::new(&mut sink, &context.volumes, Some(Box::new(drop)), &context.objects.runtime)
        .write_kind(kind, &owner)?;
    let seen = sink.seen;
    // Without its index, the files that must exist are unknown.
    if directory.failures.is_empty() {
        directory.remove_files(|path| !seen.contains(path));
    }
    directory.stamp = stamp;
    directory.read_at = started_at;
    Ok(())
}

struct Sink<'a> {
    directory: &'a mut Directory,
    context: &'a Context,
    seen: BTreeSet<String>,
}

impl RecordSink for Sink<'_> {
    fn write(&mut self, record: &Record) -> Result<()> {
        if let Record::Manifest(json) = record {
            let Omission { path, reason, .. } = omission::parse(json)?;
            self.directory.failures.insert(path, reason);
        }
        Ok(())
    }

    fn write_file(&mut self, path: String, source: &File) -> Result<()> {
        let metadata = source.metadata()?;
        let stamp = stamp(&metadata);
        let file = self.directory.file(self.context, &path)?;
        if !file.basis.is_stamp(&stamp) {
            file.compare(self.context, source, metadata.len(), Basis::Stamp(stamp))?;
            file.is_consistent = true;
        }
        self.seen.insert(path);
        Ok(())
    }
}
