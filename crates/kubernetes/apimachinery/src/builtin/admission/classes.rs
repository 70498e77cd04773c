//! Assigns default StorageClasses and IngressClasses, and checks volume expansion. Source: upstream's plugins
//! `DefaultStorageClass`, `DefaultIngressClass` and `PersistentVolumeClaimResize`.

use crate::builtin::base::{DEFAULT_STORAGE_CLASS, DISK_PROVISIONER};
use crate::builtin::common::quantities::resource_quantity;
use crate::builtin::common::value::{bool_field, is_set, object_field_mut, set_field, str_field};
use crate::definition::GroupResource;
use serde_json::Value;
use std::cmp::Reverse;

/// Legacy annotation for `spec.storageClassName`.
pub(crate) const STORAGE_CLASS_ANNOTATION: &str = "volume.beta.kubernetes.io/storage-class";
/// Legacy annotation for `spec.ingressClassName`.
pub(crate) const INGRESS_CLASS_ANNOTATION: &str = "kubernetes.io/ingress.class";

/// A kind that can be assigned a default class.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum KindWithClass {
    /// PersistentVolumeClaims.
    Claims,
    /// Ingresses.
    Ingresses,
}

impl KindWithClass {
    /// Returns the variant for `kind`, if it has classes.
    pub fn of(kind: &GroupResource) -> Option<Self> {
        match (kind.group.as_str(), kind.resource.as_str()) {
            ("", "persistentvolumeclaims") => Some(Self::Claims),
            ("networking.k8s.io", "ingresses") => Some(Self::Ingresses),
            _ => None,
        }
    }

    /// Returns the resource that holds the classes.
    pub fn classes(self) -> GroupResource {
        let (group, resource) = match self {
            Self::Claims => ("storage.k8s.io", "storageclasses"),
            Self::Ingresses => ("networking.k8s.io", "ingressclasses"),
        };
        GroupResource { group: group.into(), resource: resource.into() }
    }

    fn class_field(self) -> &'static str {
        if self == Self::Claims { "storageClassName" } else { "ingressClassName" }
    }

    /// Whether the object specifies no class, by field or by annotation.
    pub fn needs_default(self, object: &Value) -> bool {
        let annotation = if self == Self::Claims { STORAGE_CLASS_ANNOTATION } else { INGRESS_CLASS_ANNOTATION };
        !is_set(&object["spec"], self.class_field()) && !is_set(&object["metadata"]["annotations"], annotation)
    }

    /// Assigns the newest default class to a new object that has none. The built-in StorageClass ranks last regardless
    /// of its timestamp.
    pub fn apply_default(self, object: &mut Value, classes: &[Value]) {
        let annotations: &[&str] = match self {
            Self::Claims => {
                &["storageclass.kubernetes.io/is-default-class", "storageclass.beta.kubernetes.io/is-default-class"]
            }
            Self::Ingresses => &["ingressclass.kubernetes.io/is-default-class"],
        };
        let is_default =
            |class: &&Value| annotations.iter().any(|key| str_field(&class["metadata"]["annotations"], key) == "true");
        let rank = |class: &&Value| {
            let metadata = &class["metadata"];
            let name = str_field(metadata, "name");
            let is_built_in = name == DEFAULT_STORAGE_CLASS && str_field(class, "provisioner") == DISK_PROVISIONER;
            (is_built_in, Reverse(str_field(metadata, "creationTimestamp").to_owned()), name.to_owned())
        };
        if let Some(class) = classes.iter().filter(is_default).min_by_key(rank)
            && let Some(spec) = object_field_mut(object, "spec")
        {
            set_field(spec, self.class_field(), str_field(&class["metadata"], "name"));
        }
    }
}

/// Returns the name of a claim's StorageClass.
pub fn claim_class(claim: &Value) -> Option<&str> {
    let annotation = claim["metadata"]["annotations"].get(STORAGE_CLASS_ANNOTATION).and_then(Value::as_str);
    annotation.or_else(|| claim["spec"].get("storageClassName").and_then(Value::as_str))
}

/// Whether an update increases a claim's storage request.
pub fn is_expansion(new: &Value, old: &Value) -> bool {
    let requested_storage = |claim: &Value| resource_quantity(&claim["spec"]["resources"], "requests", "storage");
    requested_storage(new) > requested_storage(old)
}

/// Checks that a claim with the StorageClass `class` can be expanded.
///
/// # Errors
/// Fails if the claim is unbound or its class does not allow expansion.
pub fn check_expansion(old: &Value, class: Option<&Value>) -> Result<(), String> {
    if str_field(&old["status"], "phase") != "Bound" {
        return Err("Only bound persistent volume claims can be expanded".into());
    }
    if class.is_some_and(|class| bool_field(class, "allowVolumeExpansion")) {
        return Ok(());
    }
    Err("only dynamically provisioned pvc can be resized and the storageclass that provisions the pvc must support \
         resize"
        .into())
}
