//! Kinds that are defined by Rust types.

use controller_runtime::ScopeOf;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::{ObjectMeta, OwnerReference};
use k8s_openapi::{Metadata, Resource, ResourceScope};
use schemars::JsonSchema;
use serde::de::DeserializeOwned;
use serde::ser::SerializeStruct as _;
use serde::{Deserialize, Serialize, Serializer};

/// Defines a kind whose `spec` is this type. Register it with [`Builder::kind`](crate::Builder::kind).
///
/// The API server validates objects against the type's JSON schema, and `kubectl explain` shows its doc comments.
/// Recursive types and internally tagged enums have no Kubernetes schema, and are rejected at startup.
pub trait Spec: Serialize + DeserializeOwned + JsonSchema + Clone + Send + Sync + 'static {
    /// The group and version, such as `example.com/v1`. The group must contain a dot.
    const API_VERSION: &'static str;
    /// The kind, such as `Greeting`.
    const KIND: &'static str;
    /// The lowercase plural, such as `greetings`.
    const PLURAL: &'static str;
    /// Additional names that kubectl accepts.
    const SHORT_NAMES: &'static [&'static str] = &[];
    /// The columns of `kubectl get` between Name and Age, each as a heading and a path such as `.status.phase`.
    const COLUMNS: &'static [(&'static str, &'static str)] = &[];
    /// [`Namespaced`](crate::Namespaced) or [`ClusterScoped`](crate::ClusterScoped).
    type Scope: ResourceScope + ScopeOf;
    /// The type of `status`, which is written through the status subresource. Use `()` for a kind without a status.
    type Status: Serialize + DeserializeOwned + JsonSchema + Clone + Send + Sync + 'static;
}

/// An object of the kind that `S` defines. It works with the typed methods of [`Client`](crate::Client).
#[derive(Clone, Debug, PartialEq, Deserialize)]
#[serde(bound = "")]
pub struct Object<S: Spec> {
    /// The standard metadata.
    pub metadata: ObjectMeta,
    /// The desired state.
    pub spec: S,
    /// The observed state, or `None` if it has not been written.
    pub status: Option<S::Status>,
}

impl<S: Spec> Object<S> {
    /// Returns an object that is not stored yet. Pass an empty `namespace` for a cluster-scoped kind.
    pub fn new(namespace: &str, name: &str, spec: S) -> Self {
        let namespace = (!namespace.is_empty()).then(|| namespace.to_owned());
        let metadata = ObjectMeta { namespace, name: Some(name.to_owned()), ..ObjectMeta::default() };
        Self { metadata, spec, status: None }
    }

    /// Returns a controller reference to this object, for the `ownerReferences` of the objects that it owns. The garbage
    /// collector deletes those with their owner. This object must have been read from the server, which assigns its UID.
    pub fn owner_reference(&self) -> OwnerReference {
        OwnerReference {
            api_version: S::API_VERSION.to_owned(),
            kind: S::KIND.to_owned(),
            name: self.metadata.name.clone().unwrap_or_default(),
            uid: self.metadata.uid.clone().unwrap_or_default(),
            controller: Some(true),
            block_owner_deletion: Some(true),
        }
    }
}

impl<S: Spec> Serialize for Object<S> {
    fn serialize<T: Serializer>(&self, serializer: T) -> Result<T::Ok, T::Error> {
        let mut fields = serializer.serialize_struct(S::KIND, 4 + usize::from(self.status.is_some()))?;
        fields.serialize_field("apiVersion", S::API_VERSION)?;
        fields.serialize_field("kind", S::KIND)?;
        fields.serialize_field("metadata", &self.metadata)?;
        fields.serialize_field("spec", &self.spec)?;
        if let Some(status) = &self.status {
            fields.serialize_field("status", status)?;
        }
        fields.end()
    }
}

impl<S: Spec> Resource for Object<S> {
    const API_VERSION: &'static str = S::API_VERSION;
    const GROUP: &'static str = split_api_version(S::API_VERSION).0;
    const KIND: &'static str = S::KIND;
    const VERSION: &'static str = split_api_version(S::API_VERSION).1;
    const URL_PATH_SEGMENT: &'static str = S::PLURAL;
    type Scope = S::Scope;
}

impl<S: Spec> Metadata for Object<S> {
    type Ty = ObjectMeta;

    fn metadata(&self) -> &ObjectMeta {
        &self.metadata
    }

    fn metadata_mut(&mut self) -> &mut ObjectMeta {
        &mut self.metadata
    }
}

/// Returns the group and the version. Without a slash, the group is empty.
pub(crate) const fn split_api_version(api_version: &str) -> (&str, &str) {
    let mut index = 0;
    while index < api_version.len() {
        if api_version.as_bytes()[index] == b'/' {
            return (api_version.split_at(index).0, api_version.split_at(index + 1).1);
        }
        index += 1;
    }
    ("", api_version)
}
