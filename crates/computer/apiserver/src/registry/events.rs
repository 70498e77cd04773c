//! Watch events as clients read them, written once for all watches that show them alike.

use super::accept::{Encoding, Shape};
use super::definitions::Kind;
use super::read::Item;
use super::respond;
use apimachinery::protobuf;
use apimachinery::status::ApiError;
use apimachinery::table::IncludeObject;
use bytes::Bytes;
use serde_json::{Value, json};
use std::collections::HashMap;
use std::io::Write as _;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use store::Revision;

/// How a watch shows objects.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(super) struct Form {
    pub(super) shape: Shape,
    pub(super) encoding: Encoding,
    pub(super) include: IncludeObject,
    /// Whether a Table tells its columns.
    pub(super) columns: bool,
    /// Whether objects name their cluster.
    pub(super) every: bool,
}

/// The events that were written last: everyone who watches an object is told of a change at about
/// the same time.
#[derive(Debug)]
pub(super) struct Recent {
    max_bytes: usize,
    written: Mutex<Written>,
}

#[derive(Debug, Default)]
struct Written {
    lines: HashMap<Event, Line>,
    bytes: usize,
}

#[derive(Debug, PartialEq, Eq, Hash)]
struct Event {
    revision: Revision,
    key: Bytes,
    what: &'static str,
    /// Address of the [`Kind`], which tells versions of one kind apart.
    kind: usize,
    form: Form,
}

#[derive(Debug)]
struct Line {
    text: Bytes,
    /// Keeps its address from being another's.
    _kind: Arc<Kind>,
}

impl Recent {
    /// Remembers about so many bytes of events.
    pub(super) fn new(max_bytes: usize) -> Self {
        Self { max_bytes, written: Mutex::default() }
    }

    /// The line of an event (`ADDED` and the like) of the object under `key`.
    pub(super) fn line(
        &self,
        what: &'static str,
        key: &Bytes,
        kind: &Arc<Kind>,
        item: &Item,
        form: Form,
    ) -> Result<Bytes, ApiError> {
        let address = Arc::as_ptr(kind).addr();
        let event = Event { revision: item.revision, key: key.clone(), what, kind: address, form };
        if let Some(line) = self.written().lines.get(&event) {
            return Ok(line.text.clone());
        }
        // Not under the lock: a large object takes a while.
        let text = Bytes::from(write(what, kind, item, form)?);
        let mut written = self.written();
        if written.bytes + text.len() > self.max_bytes {
            *written = Written::default();
        }
        written.bytes += text.len();
        written.lines.insert(event, Line { text: text.clone(), _kind: kind.clone() });
        Ok(text)
    }

    /// Forgets everything.
    pub(super) fn clear(&self) {
        *self.written() = Written::default();
    }

    fn written(&self) -> MutexGuard<'_, Written> {
        self.written.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// Writes an event of what the server says itself. That always can be written.
pub(super) fn tell(what: &str, object: &Value, encoding: Encoding) -> Vec<u8> {
    match encoding {
        Encoding::Protobuf => protobuf::encode_event(what, object).unwrap_or_else(|error| {
            tracing::error!(%error, what, "an event could not be written");
            Vec::new()
        }),
        _ => format!("{}\n", json!({"type": what, "object": object})).into_bytes(),
    }
}

/// Writes an event's line, or what is one in protobuf.
pub(super) fn write(what: &str, kind: &Kind, item: &Item, form: Form) -> Result<Vec<u8>, ApiError> {
    if form.encoding == Encoding::Protobuf {
        let object = item.value(form.every)?;
        let partial = (form.shape == Shape::Partial).then(|| respond::partial(&object));
        return protobuf::encode_event(what, partial.as_ref().unwrap_or(&object)).map_err(ApiError::internal);
    }
    let mut out = Vec::with_capacity(item.object.len() + 256);
    // Writing to a Vec cannot fail.
    let _ = write!(out, "{{\"type\":\"{what}\",\"object\":");
    match form.shape {
        Shape::Object => item.write(&mut out, form.every),
        Shape::Partial => {
            let _ = write!(out, "{}", respond::partial(&item.value(form.every)?));
        }
        Shape::Table => {
            let object = item.value(form.every)?;
            let mut table = apimachinery::table::render(kind, [&object], jiff::Timestamp::now(), form.include);
            table["metadata"]["resourceVersion"] = item.revision.to_string().into();
            if !form.columns {
                table["columnDefinitions"] = Value::Null;
            }
            let _ = write!(out, "{table}");
        }
    }
    out.extend_from_slice(b"}\n");
    Ok(out)
}

#[cfg(test)]
mod tests {
    //! Who shares a line, and for how long.
    #![allow(clippy::unwrap_used)]

    use super::*;
    use crate::registry::definitions::Keeping;

    #[test]
    fn an_event_is_written_once_for_everyone_who_sees_it_alike() {
        let definition = apimachinery::builtin::all().iter().find(|d| d.names.plural == "configmaps").unwrap();
        let kind = Arc::new(Kind::new(definition.clone(), Keeping::Itself));
        let object = json!({"apiVersion": "v1", "kind": "ConfigMap", "metadata": {"name": "x", "namespace": "n"}});
        let item = |revision| Item { object: kind.encode(&object), revision: Revision(revision), key: "c/n/x".into() };
        let form = Form {
            shape: Shape::Object,
            encoding: Encoding::Json,
            include: IncludeObject::default(),
            columns: false,
            every: false,
        };
        let recent = Recent::new(400);
        let line = |revision, form| {
            recent.line("ADDED", &Bytes::from("r/core/configmaps/c/n/x"), &kind, &item(revision), form).unwrap()
        };
        let first = line(1, form);
        assert_eq!(serde_json::from_slice::<Value>(&first).unwrap()["object"]["metadata"]["resourceVersion"], "1");
        assert_eq!(line(1, form).as_ptr(), first.as_ptr());
        let partial = line(1, Form { shape: Shape::Partial, ..form });
        assert_ne!(partial, first);
        // What is beyond the bound goes, and everything when the server is idle.
        (2..10).for_each(|revision| drop(line(revision, form)));
        assert!(recent.written().bytes <= 400);
        assert_ne!(line(1, form).as_ptr(), first.as_ptr());
        recent.clear();
        assert!(recent.written().lines.is_empty());
    }
}
