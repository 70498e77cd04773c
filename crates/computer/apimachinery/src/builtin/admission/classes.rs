//! Assigns default StorageClasses and IngressClasses, and checks volume expansion. Source: upstream's plugins
//! `DefaultStorageClass`, `DefaultIngressClass` and `PersistentVolumeClaimResize`.

use crate::builtin::base::{DEFAULT_STORAGE_CLASS, DISK_PROVISIONER};
use crate::builtin::common::quantities::amount;
use crate::builtin::common::value::{existing, flag, is_set, set, text};
use crate::definition::GroupResource;
use serde_json::Value;
use std::cmp::Reverse;

/// Legacy annotation for `spec.storageClassName`.
pub(crate) const CLASS_ANNOTATION: &str = "volume.beta.kubernetes.io/storage-class";
/// Legacy annotation for `spec.ingressClassName`.
pub(crate) const INGRESS_ANNOTATION: &str = "kubernetes.io/ingress.class";

/// A kind that can be assigned a default class.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Classified {
    /// PersistentVolumeClaims.
    Claims,
    /// Ingresses.
    Ingresses,
}

impl Classified {
    /// Returns the variant for `kind`, if it has classes.
    #[must_use]
    pub fn of(kind: &GroupResource) -> Option<Self> {
        match (kind.group.as_str(), kind.resource.as_str()) {
            ("", "persistentvolumeclaims") => Some(Self::Claims),
            ("networking.k8s.io", "ingresses") => Some(Self::Ingresses),
            _ => None,
        }
    }

    /// Returns the resource that holds the classes.
    #[must_use]
    pub fn classes(self) -> GroupResource {
        let (group, resource) = match self {
            Self::Claims => ("storage.k8s.io", "storageclasses"),
            Self::Ingresses => ("networking.k8s.io", "ingressclasses"),
        };
        GroupResource { group: group.into(), resource: resource.into() }
    }

    fn field(self) -> &'static str {
        if self == Self::Claims { "storageClassName" } else { "ingressClassName" }
    }

    /// Whether the object specifies no class, by field or by annotation.
    #[must_use]
    pub fn needs_default(self, object: &Value) -> bool {
        let annotation = if self == Self::Claims { CLASS_ANNOTATION } else { INGRESS_ANNOTATION };
        !is_set(&object["spec"], self.field()) && !is_set(&object["metadata"]["annotations"], annotation)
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
            |class: &&Value| annotations.iter().any(|key| text(&class["metadata"]["annotations"], key) == "true");
        let rank = |class: &&Value| {
            let metadata = &class["metadata"];
            let name = text(metadata, "name");
            let built_in = name == DEFAULT_STORAGE_CLASS && text(class, "provisioner") == DISK_PROVISIONER;
            (built_in, Reverse(text(metadata, "creationTimestamp").to_owned()), name.to_owned())
        };
        if let Some(class) = classes.iter().filter(is_default).min_by_key(rank)
            && let Some(spec) = existing(object, "spec")
        {
            set(spec, self.field(), text(&class["metadata"], "name"));
        }
    }
}

/// Returns the name of a claim's StorageClass.
#[must_use]
pub fn claim_class(claim: &Value) -> Option<&str> {
    let annotation = claim["metadata"]["annotations"].get(CLASS_ANNOTATION).and_then(Value::as_str);
    annotation.or_else(|| claim["spec"].get("storageClassName").and_then(Value::as_str))
}

/// Whether an update increases a claim's storage request.
#[must_use]
pub fn grows(new: &Value, old: &Value) -> bool {
    let size = |claim: &Value| amount(&claim["spec"]["resources"], "requests", "storage");
    size(new) > size(old)
}

/// Checks that a claim with the StorageClass `class` can be expanded.
///
/// # Errors
/// Fails if the claim is unbound or its class does not allow expansion.
pub fn check_growth(old: &Value, class: Option<&Value>) -> Result<(), String> {
    if text(&old["status"], "phase") != "Bound" {
        return Err("Only bound persistent volume claims can be expanded".into());
    }
    if class.is_some_and(|class| flag(class, "allowVolumeExpansion")) {
        return Ok(());
    }
    Err("only dynamically provisioned pvc can be resized and the storageclass that provisions the pvc must support \
         resize"
        .into())
}

#[doc(hidden)]
#[deprecated(note = "renamed to `claim_class`")]
pub fn of_claim(claim: &Value) -> Option<&str> {
    claim_class(claim)
}

impl Classified {
    #[doc(hidden)]
    #[deprecated(note = "renamed to `needs_default`")]
    pub fn is_open(self, object: &Value) -> bool {
        self.needs_default(object)
    }

    #[doc(hidden)]
    #[deprecated(note = "renamed to `apply_default`")]
    pub fn complete(self, object: &mut Value, classes: &[Value]) {
        self.apply_default(object, classes)
    }
}
