//! Questions to the cluster's authorization: `authorizer.group('').resource('pods').check('get').allowed()`.

use super::Function;
use super::cost::Cost;
use crate::error::Error;
use crate::types;
use crate::value::{Opaque, OpaqueKind, Value};
use std::fmt;
use std::sync::Arc;

/// Answers whether somebody may do something.
pub trait Authorizer: fmt::Debug + Send + Sync {
    /// Decides about `check`. Called while an expression runs, so it must not wait.
    fn authorize(&self, check: &Check) -> Decision;
}

/// What somebody wants to do.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Check {
    /// Namespace and name of the ServiceAccount that is asked about; the user of the request if absent.
    pub service_account: Option<(String, String)>,
    /// The path, when the question is not about a resource.
    pub path: Option<String>,
    /// API group.
    pub group: String,
    /// Resource.
    pub resource: String,
    /// Subresource.
    pub subresource: String,
    /// Namespace.
    pub namespace: String,
    /// Name of the object.
    pub name: String,
    /// Which objects, by their fields.
    pub field_selector: String,
    /// Which objects, by their labels.
    pub label_selector: String,
    /// `get`, `create` and so on.
    pub verb: String,
}

/// The answer to a [`Check`].
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Decision {
    /// Whether it is allowed.
    pub allowed: bool,
    /// Why.
    pub reason: String,
    /// Why the question could not be answered.
    pub error: Option<String>,
}

/// An authorizer and the question so far.
#[derive(Clone, Debug)]
pub(crate) struct Access<'a> {
    authorizer: &'a dyn Authorizer,
    kind: types::Opaque,
    check: Check,
}

impl Access<'_> {
    pub(crate) fn type_(&self) -> types::Opaque {
        self.kind
    }
}

impl PartialEq for Access<'_> {
    fn eq(&self, other: &Self) -> bool {
        std::ptr::addr_eq(self.authorizer, other.authorizer) && self.kind == other.kind && self.check == other.check
    }
}

impl<'a> Value<'a> {
    /// The variable `authorizer`.
    pub fn authorizer(authorizer: &'a dyn Authorizer) -> Self {
        access(Access { authorizer, kind: types::Opaque::Authorizer, check: Check::default() })
    }

    /// The variable `authorizer.requestResource`: `check` lacks the verb.
    pub fn resource_check(authorizer: &'a dyn Authorizer, check: Check) -> Self {
        access(Access { authorizer, kind: types::Opaque::ResourceCheck, check })
    }
}

fn access(access: Access<'_>) -> Value<'_> {
    Value::Opaque(Opaque(OpaqueKind::Access(Arc::new(access))))
}

/// A function that adds a detail to the question.
macro_rules! detail {
    ($signature:literal, $from:ident, $to:ident, $set:expr) => {
        Function::new(&[$signature], Cost::Units(1), |arguments, _| {
            refine(arguments, types::Opaque::$from, types::Opaque::$to, $set)
        })
    };
}

macro_rules! answer {
    ($signature:literal, $get:expr) => {
        Function::new(&[$signature], Cost::Units(1), |arguments, _| match arguments {
            [Value::Opaque(Opaque(OpaqueKind::Decision(decision)))] => {
                let get: fn(&Decision) -> Value<'static> = $get;
                Ok(get(decision))
            }
            _ => Err(Error::NoSuchOverload),
        })
    };
}

pub(super) const FUNCTIONS: &[Function] = &[
    detail!("(Authorizer).path(string) -> PathCheck", Authorizer, PathCheck, |check, text| check.path = Some(text)),
    detail!("(Authorizer).group(string) -> GroupCheck", Authorizer, GroupCheck, |check, text| check.group = text),
    detail!("(GroupCheck).resource(string) -> ResourceCheck", GroupCheck, ResourceCheck, |check, text| {
        check.resource = text;
    }),
    detail!("(ResourceCheck).subresource(string) -> ResourceCheck", ResourceCheck, ResourceCheck, |check, text| {
        check.subresource = text;
    }),
    detail!("(ResourceCheck).namespace(string) -> ResourceCheck", ResourceCheck, ResourceCheck, |check, text| {
        check.namespace = text;
    }),
    detail!("(ResourceCheck).name(string) -> ResourceCheck", ResourceCheck, ResourceCheck, |check, text| {
        check.name = text;
    }),
    detail!("(ResourceCheck).fieldSelector(string) -> ResourceCheck", ResourceCheck, ResourceCheck, |check, text| {
        check.field_selector = text;
    }),
    detail!("(ResourceCheck).labelSelector(string) -> ResourceCheck", ResourceCheck, ResourceCheck, |check, text| {
        check.label_selector = text;
    }),
    Function::new(&["(Authorizer).serviceAccount(string, string) -> Authorizer"], Cost::Units(1), |arguments, _| {
        let [who, Value::String(namespace), Value::String(name)] = arguments else { return Err(Error::NoSuchOverload) };
        let mut next = known(who)?.clone();
        next.check.service_account = Some((namespace.to_string(), name.to_string()));
        Ok(access(next))
    }),
    // Dear enough that an expression cannot ask more than twice.
    Function::new(
        &["(PathCheck).check(string) -> Decision", "(ResourceCheck).check(string) -> Decision"],
        Cost::Units(350_000),
        |arguments, _| {
            let [question, Value::String(verb)] = arguments else { return Err(Error::NoSuchOverload) };
            let question = known(question)?;
            let check = Check { verb: verb.to_string(), ..question.check.clone() };
            let decision = question.authorizer.authorize(&check);
            Ok(Value::Opaque(Opaque(OpaqueKind::Decision(Arc::new(decision)))))
        },
    ),
    answer!("(Decision).allowed() -> bool", |decision| decision.allowed.into()),
    answer!("(Decision).reason() -> string", |decision| decision.reason.clone().into()),
    answer!("(Decision).errored() -> bool", |decision| decision.error.is_some().into()),
    answer!("(Decision).error() -> string", |decision| decision.error.clone().unwrap_or_default().into()),
];

fn known<'a, 'v>(value: &'a Value<'v>) -> Result<&'a Access<'v>, Error> {
    match value {
        Value::Opaque(Opaque(OpaqueKind::Access(access))) => Ok(access),
        _ => Err(Error::NoSuchOverload),
    }
}

fn refine<'v>(
    arguments: &[Value<'v>],
    from: types::Opaque,
    to: types::Opaque,
    set: fn(&mut Check, String),
) -> Result<Value<'v>, Error> {
    let [question, Value::String(text)] = arguments else { return Err(Error::NoSuchOverload) };
    let mut next = known(question)?.clone();
    if next.kind != from {
        return Err(Error::NoSuchOverload);
    }
    next.kind = to;
    set(&mut next.check, text.to_string());
    Ok(access(next))
}
