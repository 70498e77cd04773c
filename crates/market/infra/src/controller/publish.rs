//! Syncs an object with its record.
//!
//! The steps are ordered so that each can be repeated after a crash. The object first stores its record's key. The
//! gateway then claims that key in the index, and only then writes the record and rents VMs.

use super::object::{self, Object};
use super::repository::{Endable, Repository, StoredIndex, UNAVAILABLE, content};
use crate::declaration::Declaration;
use crate::index::{Claim, MAX_LIVE, Times};
use crate::status::{Binding, EndReason, Problem, whole_seconds};
use crate::sync::{self, Decision, RESOLVE_ANNOTATION, Remote, Side};
use crate::{lifecycle, record};
use jiff::Timestamp;
use market_protocol::Record;

/// The result of a sync that could read the record.
#[derive(Default)]
pub(super) struct Synced {
    /// The current record, if this gateway may write its status.
    record: Option<Record>,
    /// The reason that the object and the record still differ.
    pub(super) problem: Option<Problem>,
}

/// Returns the key of the object's record, unless the object has none or has finished with it.
pub(super) fn open_key(object: &Object) -> Option<String> {
    let binding = object.status.record.as_ref().filter(|binding| !binding.closed)?;
    binding.uri.rsplit('/').next().map(String::from)
}

fn binding(object: &mut Object) -> &mut Binding {
    object.status.record.get_or_insert_default()
}

/// Links a new object to the record from which it was created, if it was.
pub(super) fn bind_imported(repository: &Repository<'_>, object: &mut Object) -> Result<(), Problem> {
    if let (None, Some(rkey)) = (&object.status.record, object.imported_from()) {
        let uri = repository.uri(object.kind, rkey)?.to_string();
        // Until its spec is edited, the object equals the record as it was at the import.
        let synced_hash = (object.metadata.generation == Some(1)).then(|| object.declaration.hash());
        object.status.record = Some(Binding { uri, synced_hash, ..Binding::default() });
    }
    Ok(())
}

/// Makes an object that has not ended equal to its record, or reports why that is not possible.
pub(super) async fn sync(repository: &Repository<'_>, object: &mut Object, has_vms: bool) -> Result<Synced, Problem> {
    let kind = object.kind;
    let rkey = match open_key(object) {
        Some(rkey) => rkey,
        None => bind(repository, object).await?,
    };
    let (stored, current) = tokio::try_join!(repository.read_index(), repository.read(kind, &rkey))?;
    let claim = stored.index.claim_of(kind, &rkey, &repository.writer);
    binding(object).claimed = claim == Claim::Own;
    if let Claim::Foreign(writer) = claim {
        if object.imported_from().is_some() && !has_vms {
            abandon(object);
        }
        let message =
            format!("the record's writer is {writer}; delete this object, or remove the writer from the index");
        return Err(Problem::new("OtherWriter", message));
    }

    let parsed = current.as_ref().map(|record| record::parse(kind, &record.value));
    let record_hash = parsed.as_ref().and_then(|parsed| parsed.as_ref().ok()).map(Declaration::hash);
    let remote = match &current {
        None => Remote::Absent,
        Some(record) if has_ended(&stored, object, record) => Remote::Ended,
        Some(_) => record_hash.as_deref().map_or(Remote::Invalid, Remote::Live),
    };
    resolve_pending_write(binding(object), remote);
    let base = binding(object).synced_hash.clone();
    let decision = sync::decide(sync::Input {
        mode: object.mode,
        object: &object.declaration.hash(),
        record: remote,
        base: base.as_deref(),
        winner: object.annotation(RESOLVE_ANNOTATION).and_then(Side::parse),
    });

    let problem = match (decision, &parsed) {
        (Decision::DeleteObject | Decision::ChooseNewKey, _) => {
            repository.end_as_deleted(kind, &rkey).await?;
            if decision == Decision::DeleteObject {
                abandon(object);
                return Ok(Synced::default());
            }
            bind(repository, object).await?;
            return Err(Problem::new(UNAVAILABLE, "the record has ended, so the object is published under a new key"));
        }
        (Decision::Conflict, _) => Some(conflict(object)),
        (Decision::InvalidRecord, Some(Err(message))) => Some(Problem::new("InvalidRecord", message)),
        _ => None,
    };
    // A record that has never matched the object is not the object's to change.
    if problem.is_some() && base.is_none() {
        return Ok(Synced { record: None, problem });
    }

    let created_at = object.created_at();
    let record_created_at = record::created_at(content(current.as_ref())).unwrap_or(created_at);
    let started_at = *object.status.started_at.get_or_insert(whole_seconds(record_created_at.min(created_at)));
    if let (Decision::Pull, Some(Ok(declaration))) = (decision, parsed) {
        object.set_declaration(declaration).await?;
        binding(object).synced_hash = record_hash;
    }
    let expires_at = lifecycle::deadline(&object.declaration, started_at);
    let times = Times { created_at: record_created_at, expires_at, now: Timestamp::now() };
    let mut index = stored.index.clone();
    if !index.claim(kind, &rkey, &repository.writer, times) {
        return Err(Problem::new("IndexFull", format!("the account has its maximum of {MAX_LIVE} live records")));
    }
    repository.write_index(&stored, &index).await?;

    let mut record = current;
    if decision == Decision::Push {
        let value = record::with_declaration(kind, content(record.as_ref()), &object.declaration, started_at);
        // If the write fails, this is stored with the status that reports the failure.
        binding(object).pending_hash = Some(object.declaration.hash());
        record = Some(repository.swap(kind, &rkey, record.as_ref(), value).await?);
        binding(object).pending_hash = None;
    }
    binding(object).claimed = true;
    if problem.is_none() {
        binding(object).synced_hash = Some(object.declaration.hash());
        if object.annotation(RESOLVE_ANNOTATION).is_some() {
            object.remove_annotation(RESOLVE_ANNOTATION).await?;
        }
    }
    Ok(Synced { record, problem })
}

/// Completes a failed write that the record shows as applied. It would otherwise count as an edit of the record.
fn resolve_pending_write(binding: &mut Binding, record: Remote<'_>) {
    if let Some(hash) = binding.pending_hash.take()
        && record == Remote::Live(&hash)
    {
        binding.synced_hash = Some(hash);
    }
}

/// Chooses and stores the first key whose record has not ended, and belongs to no other object.
async fn bind(repository: &Repository<'_>, object: &mut Object) -> Result<String, Problem> {
    let objects = object::list(object.client(), object.kind).await?;
    let stored = repository.read_index().await?;
    for rkey in record::candidate_keys(object.name(), object.uid()) {
        if objects.iter().any(|other| other.name() != object.name() && other.record_key() == Some(&rkey)) {
            continue;
        }
        if repository.read(object.kind, &rkey).await?.is_none_or(|record| !has_ended(&stored, object, &record)) {
            let uri = repository.uri(object.kind, &rkey)?.to_string();
            object.status.record = Some(Binding { uri, ..Binding::default() });
            object.save_status().await?;
            return Ok(rkey);
        }
    }
    Err(Problem::new("NoKey", "all record keys for this name have ended; create the object under another name"))
}

fn has_ended(stored: &StoredIndex, object: &Object, Record { uri, value, .. }: &Record) -> bool {
    record::has_ended(value) || stored.index.has_ended(object.kind, uri.rkey.as_str(), record::created_at(value))
}

/// Marks the object for deletion. Its key is free from now on, so the deletion does not end a new record under it.
fn abandon(object: &mut Object) {
    binding(object).closed = true;
    object.status.end_reason = Some(EndReason::Deleted);
}

fn conflict(object: &Object) -> Problem {
    let resource = format!("{}/{}", object.kind.to_string().to_lowercase(), object.name());
    let command = format!("kubectl annotate {resource} {RESOLVE_ANNOTATION}=object");
    let message = format!(
        "the object and the record have different changes; make them equal, or run `{command}` (or `=record`) to keep one"
    );
    Problem::new("Conflict", message)
}

/// Writes the object's status to the record. Returns the time to try again if the write is not due yet.
pub(super) async fn write_status(
    repository: &Repository<'_>,
    object: &mut Object,
    synced: &Synced,
) -> Result<Option<Timestamp>, Problem> {
    let Some(current) = &synced.record else { return Ok(None) };
    let message = synced.problem.as_ref().map(|problem| problem.message.as_str());
    let value = record::with_status(&current.value, &object.status, message);
    if value == current.value {
        return Ok(None);
    }
    let now = Timestamp::now();
    let due_at = record::next_status_write(&current.value, &value, binding(object).written_at);
    if due_at.is_some_and(|due_at| now < due_at) {
        return Ok(due_at);
    }
    repository.swap(object.kind, current.uri.rkey.as_str(), Some(current), value).await?;
    binding(object).written_at = Some(now);
    Ok(None)
}

/// Ends the record of an object that has ended.
pub(super) async fn close(repository: &Repository<'_>, object: &mut Object) -> Result<(), Problem> {
    if let Some(rkey) = open_key(object) {
        let has_matched = binding(object).synced_hash.is_some();
        let endable = if has_matched { Endable::OwnOrUnclaimed } else { Endable::Own };
        repository.end(object.kind, &rkey, &object.status, endable).await?;
    }
    binding(object).closed = true;
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_write_without_a_response_is_not_an_edit_of_the_record() {
        for (case, object, record, expected) in [
            ("applied, and the object was reverted", "base", "sent", Decision::Push),
            ("applied, and the object was edited again", "newer", "sent", Decision::Push),
            ("applied", "sent", "sent", Decision::InSync),
            ("not applied", "sent", "base", Decision::Push),
            ("another client has edited the record", "base", "other", Decision::Pull),
        ] {
            let mut binding =
                Binding { synced_hash: Some("base".into()), pending_hash: Some("sent".into()), ..Binding::default() };
            let record = Remote::Live(record);
            resolve_pending_write(&mut binding, record);
            let base = binding.synced_hash.as_deref();
            let decision = sync::decide(sync::Input { mode: sync::Mode::Both, object, record, base, winner: None });
            assert_eq!(decision, expected, "{case}");
            assert_eq!(binding.pending_hash, None, "{case}");
        }
    }
}
