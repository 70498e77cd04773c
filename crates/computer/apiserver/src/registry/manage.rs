//! Who manages which fields: the name a client writes under, and what its writes do to
//! `metadata.managedFields`.

use super::definitions::Kind;
use super::update::Part;
use super::{Call, meta, query};
use apimachinery::managed::{ManagedFields, Manager, Operation, Write};
use apimachinery::status::{ApiError, FieldError, FieldErrorKind};
use http::header::USER_AGENT;
use serde_json::{Value, json};

/// Longest name of a manager, bytes; source: `metav1.CreateOptions`.
const MAX_NAME: usize = 128;

/// How a write counts for who manages what.
#[derive(Clone)]
pub(super) enum Tracking<'a> {
    /// As an update by this manager.
    By(&'a Manager),
    /// As server-side apply has decided.
    As(ManagedFields),
    /// Not at all: it is the registry's own.
    Own,
}

impl Call<'_> {
    /// Under whose name the request writes other than by server-side apply: the `fieldManager` it
    /// gives, or the program that sends it.
    ///
    /// # Errors
    /// When the name it gives is none.
    pub(super) fn updater(&self) -> Result<Manager, ApiError> {
        if query::given(self.info, "force").is_some() && self.info.verb == "patch" {
            return Err(self.wrong_option(
                "force",
                FieldErrorKind::Forbidden,
                "may not be specified for non-apply patch",
            ));
        }
        let name = match self.given_manager()? {
            Some(name) => name.to_owned(),
            None => {
                let agent = self.headers.get(USER_AGENT).and_then(|agent| agent.to_str().ok()).unwrap_or_default();
                let program = agent.split('/').next().unwrap_or_default();
                program.chars().take(MAX_NAME).collect()
            }
        };
        Ok(self.manager(name, Operation::Update))
    }

    /// Under whose name the request applies a configuration.
    ///
    /// # Errors
    /// When it gives no name.
    pub(super) fn applier(&self) -> Result<Manager, ApiError> {
        match self.given_manager()? {
            Some(name) => Ok(self.manager(name.to_owned(), Operation::Apply)),
            None => Err(self.wrong_option("fieldManager", FieldErrorKind::Required, "is required for apply patch")),
        }
    }

    fn manager(&self, name: String, operation: Operation) -> Manager {
        let subresource = self.info.resource.as_ref().and_then(|request| request.subresource.clone());
        let api_version = self.kind.gvk.api_version();
        Manager { name, operation, api_version, subresource: subresource.unwrap_or_default() }
    }

    fn given_manager(&self) -> Result<Option<&str>, ApiError> {
        let Some(name) = query::given(self.info, "fieldManager") else { return Ok(None) };
        if name.len() > MAX_NAME {
            let detail = format!("may not be more than {MAX_NAME} bytes");
            return Err(self.wrong_option("fieldManager", FieldErrorKind::TooLong, &detail));
        }
        if name.chars().any(char::is_control) {
            let error = FieldError {
                kind: FieldErrorKind::Invalid,
                field: "fieldManager".into(),
                value: Some(name.into()),
                detail: "should only contain printable characters".into(),
            };
            return Err(ApiError::invalid("meta.k8s.io", self.options_kind(), "", &[error]));
        }
        Ok(Some(name))
    }

    fn wrong_option(&self, field: &str, kind: FieldErrorKind, detail: &str) -> ApiError {
        let error = FieldError { kind, field: field.into(), value: None, detail: detail.into() };
        ApiError::invalid("meta.k8s.io", self.options_kind(), "", &[error])
    }

    fn options_kind(&self) -> &'static str {
        match self.info.verb.as_str() {
            "create" => "CreateOptions",
            "update" => "UpdateOptions",
            _ => "PatchOptions",
        }
    }
}

/// Writes into `new` who manages what of it, now that `tracking` has made it of `old`; `given` is what
/// the client says about it itself.
pub(super) fn track(
    kind: &Kind,
    tracking: &Tracking<'_>,
    part: Part,
    old: Option<&Value>,
    new: &mut Value,
    given: Option<&Value>,
) {
    let live = old.and_then(|old| old["metadata"].get("managedFields"));
    let managed = match tracking {
        Tracking::Own => return meta::set(meta::of(new), "managedFields", live.cloned()),
        Tracking::As(managed) => managed.encode(),
        Tracking::By(manager) => {
            let now = meta::rfc3339(meta::now());
            let write = Write { schema: kind.managed_schema(), manager, ignored: kind.ignored(part), now: &now };
            let nothing = json!({});
            let managed = starting_from(manager, live, given);
            if old.is_some() && managed.entries().is_empty() {
                // Nobody looks after it, or no more, until someone applies it.
                return meta::set(meta::of(new), "managedFields", None);
            }
            write.update(old.unwrap_or(&nothing), new, managed).encode()
        }
    };
    meta::set(meta::of(new), "managedFields", managed);
}

/// Who managed what before the write. A client may say it itself, but not through a subresource.
fn starting_from(manager: &Manager, live: Option<&Value>, given: Option<&Value>) -> ManagedFields {
    let live = || ManagedFields::decode(live).unwrap_or_default();
    match given.filter(|_| manager.subresource.is_empty()) {
        Some(given) if ManagedFields::asks_for_reset(given) => ManagedFields::default(),
        given => match ManagedFields::decode(given) {
            Some(managed) if !managed.entries().is_empty() => managed,
            _ => live(),
        },
    }
}

/// Whether nothing changed but when its managers last wrote, which is no change. A configuration that
/// leaves out what is the default differs from the object until that is completed.
pub(super) fn is_rewritten(new: &Value, old: &Value) -> bool {
    let entries = |object: &Value| object["metadata"]["managedFields"].as_array().cloned().unwrap_or_default();
    let (now, before) = (entries(new), entries(old));
    equal_but(new, old, "metadata")
        && equal_but(&new["metadata"], &old["metadata"], "managedFields")
        && now.len() == before.len()
        && now.iter().zip(&before).all(|(now, before)| equal_but(now, before, "time"))
}

/// Whether two objects differ at most in the value of one field.
fn equal_but(a: &Value, b: &Value, field: &str) -> bool {
    let (Some(a), Some(b)) = (a.as_object(), b.as_object()) else { return false };
    a.len() == b.len()
        && a.contains_key(field) == b.contains_key(field)
        && a.iter().all(|(key, value)| key == field || b.get(key) == Some(value))
}
