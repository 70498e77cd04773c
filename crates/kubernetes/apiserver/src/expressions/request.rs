//! The CEL type declarations for admission expressions.
//!
//! The variables are those in the Kubernetes documentation of ValidatingAdmissionPolicy.

use cel::{Environment, Fields, Type};
use std::sync::{Arc, LazyLock};

/// An object type with a fixed set of fields.
#[derive(Debug)]
struct StructType {
    name: &'static str,
    fields: Vec<(&'static str, Type)>,
}

impl Fields for StructType {
    fn name(&self) -> &str {
        self.name
    }

    fn field(&self, name: &str) -> Option<Type> {
        self.fields.iter().find(|(field, _)| *field == name).map(|(_, type_)| type_.clone())
    }
}

fn struct_type<const N: usize>(name: &'static str, fields: [(&'static str, Type); N]) -> Type {
    Type::object(Arc::new(StructType { name, fields: fields.into() }))
}

fn string_struct<const N: usize>(name: &'static str, fields: [&'static str; N]) -> Type {
    struct_type(name, fields.map(|field| (field, Type::STRING)))
}

/// The type of `request`: an AdmissionRequest without the objects, which are separate variables.
pub(super) static REQUEST_TYPE: LazyLock<Type> = LazyLock::new(|| {
    let kind = string_struct("kubernetes.GroupVersionKind", ["group", "version", "kind"]);
    let resource = string_struct("kubernetes.GroupVersionResource", ["group", "version", "resource"]);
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
        ("userInfo", struct_type("kubernetes.UserInfo", user)),
        ("dryRun", Type::BOOL),
        ("options", Type::DYN),
    ];
    struct_type("kubernetes.AdmissionRequest", fields)
});

/// The type of `namespaceObject`: the subset of a Namespace that policies can read.
pub(super) static NAMESPACE_TYPE: LazyLock<Type> = LazyLock::new(|| {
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
    let condition = struct_type("kubernetes.NamespaceCondition", condition);
    let fields = [
        ("metadata", struct_type("kubernetes.NamespaceMetadata", metadata)),
        ("spec", struct_type("kubernetes.NamespaceSpec", [("finalizers", Type::list(Type::STRING))])),
        (
            "status",
            struct_type("kubernetes.NamespaceStatus", [("conditions", Type::list(condition)), ("phase", Type::STRING)]),
        ),
    ];
    struct_type("kubernetes.Namespace", fields)
});

/// The type of `variables` itself. Each variable is declared separately under its qualified name.
pub(super) static NO_VARIABLES: LazyLock<Type> = LazyLock::new(|| struct_type("kubernetes.variables", []));

/// A JSON Patch operation.
static JSON_PATCH_TYPE: LazyLock<Type> = LazyLock::new(|| {
    let fields = [("op", Type::STRING), ("path", Type::STRING), ("from", Type::STRING), ("value", Type::DYN)];
    struct_type("JSONPatch", fields)
});

/// The declarations that differ between admission environments.
#[derive(Clone, Debug)]
pub(crate) struct Declarations {
    /// The type of `object` and `oldObject`.
    pub(crate) object: Type,
    /// The type of `params`, if there are any.
    pub(crate) params: Option<Type>,
    /// Whether `authorizer` is available.
    pub(crate) authorizer: bool,
}

impl Default for Declarations {
    fn default() -> Self {
        Self { object: Type::DYN, params: None, authorizer: true }
    }
}

impl Declarations {
    /// Builds the CEL environment.
    pub(super) fn environment(&self) -> Environment {
        let mut environment = Environment::new()
            .variable("object", self.object.clone())
            .variable("oldObject", self.object.clone())
            .variable("request", REQUEST_TYPE.clone())
            .variable("namespaceObject", NAMESPACE_TYPE.clone());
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

/// The result type of an `applyConfiguration` expression.
pub(crate) static APPLY_CONFIGURATION_TYPE: LazyLock<Type> = LazyLock::new(|| Type::open_object("Object"));

/// The result type of a `jsonPatch` expression.
pub(crate) static JSON_PATCH_LIST_TYPE: LazyLock<Type> = LazyLock::new(|| Type::list(JSON_PATCH_TYPE.clone()));

/// Adds the types that mutations construct.
pub(super) fn with_patches(environment: Environment) -> Environment {
    environment.object("Object", APPLY_CONFIGURATION_TYPE.clone()).object("JSONPatch", JSON_PATCH_TYPE.clone())
}
