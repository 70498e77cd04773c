//! Authorization checks, such as `authorizer.group('').resource('pods').check('get').allowed()`.

use super::Function;
use super::cost::Cost;
use crate::error::Error;
use crate::types;
use crate::value::{Opaque, OpaqueKind, Value};
use std::fmt;
use std::sync::Arc;

/// Makes authorization decisions for expressions.
pub trait Authorizer: fmt::Debug + Send + Sync {
    /// Authorizes `check`. Called during evaluation, so it must not block.
    fn authorize(&self, check: &Check) -> Decision;
}

/// The attributes of an authorization check.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Check {
    /// Namespace and name of the ServiceAccount to check. Defaults to the requesting user.
    pub service_account: Option<(String, String)>,
    /// The URL path, for a non-resource check.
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
    /// Field selector.
    pub field_selector: String,
    /// Label selector.
    pub label_selector: String,
    /// `get`, `create` and so on.
    pub verb: String,
}

/// The result of a [`Check`].
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Decision {
    /// Whether it is allowed.
    pub allowed: bool,
    /// Human-readable reason for the decision.
    pub reason: String,
    /// Set if the authorizer failed.
    pub error: Option<String>,
}

/// A partially built check and its authorizer.
#[derive(Clone, Debug)]
pub(crate) struct CheckBuilder<'a> {
    authorizer: &'a dyn Authorizer,
    kind: types::Opaque,
    check: Check,
}

impl CheckBuilder<'_> {
    pub(crate) fn type_(&self) -> types::Opaque {
        self.kind
    }
}

impl PartialEq for CheckBuilder<'_> {
    fn eq(&self, other: &Self) -> bool {
        std::ptr::addr_eq(self.authorizer, other.authorizer) && self.kind == other.kind && self.check == other.check
    }
}

impl<'a> Value<'a> {
    /// Creates the value of the `authorizer` variable.
    pub fn authorizer(authorizer: &'a dyn Authorizer) -> Self {
        builder_value(CheckBuilder { authorizer, kind: types::Opaque::Authorizer, check: Check::default() })
    }

    /// Creates the value of `authorizer.requestResource`. The expression supplies the verb.
    pub fn resource_check(authorizer: &'a dyn Authorizer, check: Check) -> Self {
        builder_value(CheckBuilder { authorizer, kind: types::Opaque::ResourceCheck, check })
    }
}

fn builder_value(builder: CheckBuilder<'_>) -> Value<'_> {
    Value::Opaque(Opaque(OpaqueKind::CheckBuilder(Arc::new(builder))))
}

/// Defines a builder method that sets one attribute of the check.
macro_rules! setter {
    ($signature:literal, $from:ident, $to:ident, $set:expr) => {
        Function::new(&[$signature], Cost::Fixed(1), |arguments, _| {
            set_attribute(arguments, types::Opaque::$from, types::Opaque::$to, $set)
        })
    };
}

macro_rules! decision_getter {
    ($signature:literal, $get:expr) => {
        Function::new(&[$signature], Cost::Fixed(1), |arguments, _| match arguments {
            [Value::Opaque(Opaque(OpaqueKind::Decision(decision)))] => {
                let get: fn(&Decision) -> Value<'static> = $get;
                Ok(get(decision))
            }
            _ => Err(Error::NoSuchOverload),
        })
    };
}

pub(super) const FUNCTIONS: &[Function] = &[
    setter!("(Authorizer).path(string) -> PathCheck", Authorizer, PathCheck, |check, text| check.path = Some(text)),
    setter!("(Authorizer).group(string) -> GroupCheck", Authorizer, GroupCheck, |check, text| check.group = text),
    setter!("(GroupCheck).resource(string) -> ResourceCheck", GroupCheck, ResourceCheck, |check, text| {
        check.resource = text;
    }),
    setter!("(ResourceCheck).subresource(string) -> ResourceCheck", ResourceCheck, ResourceCheck, |check, text| {
        check.subresource = text;
    }),
    setter!("(ResourceCheck).namespace(string) -> ResourceCheck", ResourceCheck, ResourceCheck, |check, text| {
        check.namespace = text;
    }),
    setter!("(ResourceCheck).name(string) -> ResourceCheck", ResourceCheck, ResourceCheck, |check, text| {
        check.name = text;
    }),
    setter!("(ResourceCheck).fieldSelector(string) -> ResourceCheck", ResourceCheck, ResourceCheck, |check, text| {
        check.field_selector = text;
    }),
    setter!("(ResourceCheck).labelSelector(string) -> ResourceCheck", ResourceCheck, ResourceCheck, |check, text| {
        check.label_selector = text;
    }),
    Function::new(&["(Authorizer).serviceAccount(string, string) -> Authorizer"], Cost::Fixed(1), |arguments, _| {
        let [receiver, Value::String(namespace), Value::String(name)] = arguments else {
            return Err(Error::NoSuchOverload);
        };
        let mut updated = as_builder(receiver)?.clone();
        updated.check.service_account = Some((namespace.to_string(), name.to_string()));
        Ok(builder_value(updated))
    }),
    // This cost allows at most two checks per evaluation.
    Function::new(
        &["(PathCheck).check(string) -> Decision", "(ResourceCheck).check(string) -> Decision"],
        Cost::Fixed(350_000),
        |arguments, _| {
            let [builder, Value::String(verb)] = arguments else { return Err(Error::NoSuchOverload) };
            let builder = as_builder(builder)?;
            let check = Check { verb: verb.to_string(), ..builder.check.clone() };
            let decision = builder.authorizer.authorize(&check);
            Ok(Value::Opaque(Opaque(OpaqueKind::Decision(Arc::new(decision)))))
        },
    ),
    decision_getter!("(Decision).allowed() -> bool", |decision| decision.allowed.into()),
    decision_getter!("(Decision).reason() -> string", |decision| decision.reason.clone().into()),
    decision_getter!("(Decision).errored() -> bool", |decision| decision.error.is_some().into()),
    decision_getter!("(Decision).error() -> string", |decision| decision.error.clone().unwrap_or_default().into()),
];

fn as_builder<'a, 'v>(value: &'a Value<'v>) -> Result<&'a CheckBuilder<'v>, Error> {
    match value {
        Value::Opaque(Opaque(OpaqueKind::CheckBuilder(builder))) => Ok(builder),
        _ => Err(Error::NoSuchOverload),
    }
}

fn set_attribute<'v>(
    arguments: &[Value<'v>],
    receiver_type: types::Opaque,
    result_type: types::Opaque,
    set: fn(&mut Check, String),
) -> Result<Value<'v>, Error> {
    let [builder, Value::String(text)] = arguments else { return Err(Error::NoSuchOverload) };
    let mut updated = as_builder(builder)?.clone();
    if updated.kind != receiver_type {
        return Err(Error::NoSuchOverload);
    }
    updated.kind = result_type;
    set(&mut updated.check, text.to_string());
    Ok(builder_value(updated))
}
