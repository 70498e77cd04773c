//! What expressions of admission may read: the write, its Namespace, parameters and permissions.
//!
//! Source: the variables that the Kubernetes documentation of ValidatingAdmissionPolicy names.

use cel::{Environment, Fields, Type};
use std::sync::{Arc, LazyLock};

/// Fields that are always the same.
#[derive(Debug)]
struct Table {
    name: &'static str,
    fields: Vec<(&'static str, Type)>,
}

impl Fields for Table {
    fn name(&self) -> &str {
        self.name
    }

    fn field(&self, name: &str) -> Option<Type> {
        self.fields.iter().find(|(field, _)| *field == name).map(|(_, type_)| type_.clone())
    }
}

fn table<const N: usize>(name: &'static str, fields: [(&'static str, Type); N]) -> Type {
    Type::object(Arc::new(Table { name, fields: fields.into() }))
}

fn texts<const N: usize>(name: &'static str, fields: [&'static str; N]) -> Type {
    table(name, fields.map(|field| (field, Type::STRING)))
}

/// Part of an AdmissionRequest: the objects are variables of their own.
pub(super) static REQUEST: LazyLock<Type> = LazyLock::new(|| {
    let kind = texts("kubernetes.GroupVersionKind", ["group", "version", "kind"]);
    let resource = texts("kubernetes.GroupVersionResource", ["group", "version", "resource"]);
    let user = [
        ("username", Type::STRING),
        ("uid", Type::STRING),
        ("groups", Type::list(Type::STRING)),
        ("extra", Type::map(Type::list(Type::STRING))),
    ];
    let fields = [
        ("kind", kind.clone()),
        ("resource", resource.clone()),
        ("subResource", Type::STRING),
        ("requestKind", kind),
        ("requestResource", resource),
        ("requestSubResource", Type::STRING),
        ("name", Type::STRING),
        ("namespace", Type::STRING),
        ("operation", Type::STRING),
        ("userInfo", table("kubernetes.UserInfo", user)),
        ("dryRun", Type::BOOL),
        ("options", Type::DYN),
    ];
    table("kubernetes.AdmissionRequest", fields)
});

/// A Namespace, without what is no business of policies.
pub(super) static NAMESPACE: LazyLock<Type> = LazyLock::new(|| {
    let metadata = [
        ("name", Type::STRING),
        ("generateName", Type::STRING),
        ("namespace", Type::STRING),
        ("labels", Type::map(Type::STRING)),
        ("annotations", Type::map(Type::STRING)),
        ("creationTimestamp", Type::TIMESTAMP),
        ("deletionGracePeriodSeconds", Type::INT),
        ("deletionTimestamp", Type::TIMESTAMP),
        ("generation", Type::INT),
        ("resourceVersion", Type::STRING),
        ("finalizers", Type::list(Type::STRING)),
    ];
    let condition = [
        ("status", Type::STRING),
        ("type", Type::STRING),
        ("lastTransitionTime", Type::TIMESTAMP),
        ("message", Type::STRING),
        ("reason", Type::STRING),
    ];
    let condition = table("kubernetes.NamespaceCondition", condition);
    let fields = [
        ("metadata", table("kubernetes.NamespaceMetadata", metadata)),
        ("spec", table("kubernetes.NamespaceSpec", [("finalizers", Type::list(Type::STRING))])),
        (
            "status",
            table("kubernetes.NamespaceStatus", [("conditions", Type::list(condition)), ("phase", Type::STRING)]),
        ),
    ];
    table("kubernetes.Namespace", fields)
});

/// What `variables` is besides the variables.
pub(super) static NO_VARIABLES: LazyLock<Type> = LazyLock::new(|| table("kubernetes.variables", []));

/// A step of a JSON patch.
static PATCH: LazyLock<Type> = LazyLock::new(|| {
    let fields = [("op", Type::STRING), ("path", Type::STRING), ("from", Type::STRING), ("value", Type::DYN)];
    table("JSONPatch", fields)
});

/// Which variables and types there are besides those that are always there.
#[derive(Clone, Debug)]
pub(crate) struct Scope {
    /// The type of `object` and `oldObject`.
    pub(crate) object: Type,
    /// The type of `params`, if there are any.
    pub(crate) params: Option<Type>,
    /// Whether the cluster's authorization can be asked.
    pub(crate) authorizer: bool,
}

impl Default for Scope {
    fn default() -> Self {
        Self { object: Type::DYN, params: None, authorizer: true }
    }
}

impl Scope {
    /// Where expressions of admission are compiled.
    pub(super) fn environment(&self) -> Environment {
        let mut environment = Environment::new()
            .variable("object", self.object.clone())
            .variable("oldObject", self.object.clone())
            .variable("request", REQUEST.clone())
            .variable("namespaceObject", NAMESPACE.clone());
        if let Some(params) = &self.params {
            environment = environment.variable("params", params.clone());
        }
        if self.authorizer {
            environment = environment
                .variable("authorizer", Type::AUTHORIZER)
                .variable("authorizer.requestResource", Type::RESOURCE_CHECK);
        }
        environment
    }
}

/// What an expression of an apply configuration gives.
pub(crate) static CONFIGURATION: LazyLock<Type> = LazyLock::new(|| Type::open_object("Object"));

/// What an expression of a JSON patch gives.
pub(crate) static PATCHES: LazyLock<Type> = LazyLock::new(|| Type::list(PATCH.clone()));

/// The types that patches are made of.
pub(super) fn with_patches(environment: Environment) -> Environment {
    environment.object("Object", CONFIGURATION.clone()).object("JSONPatch", PATCH.clone())
}
