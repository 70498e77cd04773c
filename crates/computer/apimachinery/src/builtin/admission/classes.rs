//! The classes that claims and Ingresses get which name none, and whether a class lets claims grow. Source:
//! upstream's plugins `DefaultStorageClass`, `DefaultIngressClass` and `PersistentVolumeClaimResize`.

use crate::builtin::base::{DEFAULT_STORAGE_CLASS, DISK_PROVISIONER};
use crate::builtin::quantities::amount;
use crate::builtin::value::{existing, flag, is_set, set, text};
use crate::definition::GroupResource;
use serde_json::Value;
use std::cmp::Reverse;

/// Names the class of a claim; older than the field for it.
pub(in crate::builtin) const CLASS_ANNOTATION: &str = "volume.beta.kubernetes.io/storage-class";
/// Names the class of an Ingress; older than the field for it.
pub(in crate::builtin) const INGRESS_ANNOTATION: &str = "kubernetes.io/ingress.class";

/// A kind whose objects have a class, which one of the cluster's can be by default.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Classified {
    /// PersistentVolumeClaims.
    Claims,
    /// Ingresses.
    Ingresses,
}

impl Classified {
    /// The one that a kind is.
    #[must_use]
    pub fn of(kind: &GroupResource) -> Option<Self> {
        match (kind.group.as_str(), kind.resource.as_str()) {
            ("", "persistentvolumeclaims") => Some(Self::Claims),
            ("networking.k8s.io", "ingresses") => Some(Self::Ingresses),
            _ => None,
        }
    }

    /// Group and plural of the classes.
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

    /// Whether an object says nothing of its class.
    #[must_use]
    pub fn is_open(self, object: &Value) -> bool {
        let annotation = if self == Self::Claims { CLASS_ANNOTATION } else { INGRESS_ANNOTATION };
        !is_set(&object["spec"], self.field()) && !is_set(&object["metadata"]["annotations"], annotation)
    }

    /// Gives a new object that [`is_open`](Self::is_open) the class that is the default: of several, the newest.
    /// The built-in StorageClass ranks last, whatever its timestamp.
    pub fn complete(self, object: &mut Value, classes: &[Value]) {
        let marks: &[&str] = match self {
            Self::Claims => {
                &["storageclass.kubernetes.io/is-default-class", "storageclass.beta.kubernetes.io/is-default-class"]
            }
            Self::Ingresses => &["ingressclass.kubernetes.io/is-default-class"],
        };
        let is_default =
            |class: &&Value| marks.iter().any(|mark| text(&class["metadata"]["annotations"], mark) == "true");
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

/// The class that a claim names.
#[must_use]
pub fn of_claim(claim: &Value) -> Option<&str> {
    let annotation = claim["metadata"]["annotations"].get(CLASS_ANNOTATION).and_then(Value::as_str);
    annotation.or_else(|| claim["spec"].get("storageClassName").and_then(Value::as_str))
}

/// Whether a claim asks for more than it did.
#[must_use]
pub fn grows(new: &Value, old: &Value) -> bool {
    let size = |claim: &Value| amount(&claim["spec"]["resources"], "requests", "storage");
    size(new) > size(old)
}

/// Checks whether a claim may ask for more than it did; `class` is its StorageClass.
///
/// # Errors
/// Why the change is forbidden.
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
