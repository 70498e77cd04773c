//! The API objects, and their `Ready` condition.
//!
//! `spec` and `status` stay untyped here, because the informers also receive the objects of tenants' own CRDs, which may
//! have any shape.

use crate::crds::GROUP;
use jiff::Timestamp;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;
use k8s_openapi::{ClusterResourceScope, Metadata, NamespaceResourceScope, Resource};
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

/// The content of an object of any of the three kinds.
#[derive(Clone, Debug, Default, Deserialize, Serialize)]
#[serde(default)]
pub(crate) struct Object {
    pub(crate) metadata: ObjectMeta,
    pub(crate) spec: Value,
    pub(crate) status: Value,
}

macro_rules! resource {
    ($kind:ident, $plural:literal, $scope:ty) => {
        #[derive(Clone, Debug, Deserialize, Serialize)]
        pub(crate) struct $kind(pub(crate) Object);

        impl Resource for $kind {
            const API_VERSION: &'static str = "external-secrets.io/v1";
            const GROUP: &'static str = GROUP;
            const KIND: &'static str = stringify!($kind);
            const VERSION: &'static str = "v1";
            const URL_PATH_SEGMENT: &'static str = $plural;
            type Scope = $scope;
        }

        impl Metadata for $kind {
            type Ty = ObjectMeta;

            fn metadata(&self) -> &ObjectMeta {
                &self.0.metadata
            }

            fn metadata_mut(&mut self) -> &mut ObjectMeta {
                &mut self.0.metadata
            }
        }

        impl AsRef<Object> for $kind {
            fn as_ref(&self) -> &Object {
                &self.0
            }
        }
    };
}

resource!(ExternalSecret, "externalsecrets", NamespaceResourceScope);
resource!(SecretStore, "secretstores", NamespaceResourceScope);
resource!(ClusterSecretStore, "clustersecretstores", ClusterResourceScope);

/// The `Ready` condition, without its time.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Ready {
    pub(crate) is_true: bool,
    pub(crate) reason: &'static str,
    pub(crate) message: String,
}

impl Ready {
    pub(crate) fn success(reason: &'static str, message: impl Into<String>) -> Self {
        Self { is_true: true, reason, message: message.into() }
    }

    pub(crate) fn failure(reason: &'static str, message: impl Into<String>) -> Self {
        Self { is_true: false, reason, message: message.into() }
    }
}

impl Object {
    pub(crate) fn name(&self) -> &str {
        self.metadata.name.as_deref().unwrap_or_default()
    }

    /// Empty for a ClusterSecretStore.
    pub(crate) fn namespace(&self) -> &str {
        self.metadata.namespace.as_deref().unwrap_or_default()
    }

    pub(crate) fn uid(&self) -> &str {
        self.metadata.uid.as_deref().unwrap_or_default()
    }

    /// The name of an ExternalSecret's Secret.
    pub(crate) fn target_name(&self) -> &str {
        self.spec["target"]["name"].as_str().filter(|name| !name.is_empty()).unwrap_or(self.name())
    }

    fn ready_condition(&self) -> &Value {
        conditions::find(conditions::of_status(&self.status), "Ready").unwrap_or(&Value::Null)
    }

    pub(crate) fn is_ready(&self) -> bool {
        self.ready_condition()["status"] == "True"
    }

    /// Whether the status already has this condition.
    pub(crate) fn reports(&self, ready: &Ready) -> bool {
        let current = self.ready_condition();
        self.is_ready() == ready.is_true && current["reason"] == ready.reason && current["message"] == ready.message
    }

    /// The time since which `Ready` has been true, or false, if it is still so at `now`.
    pub(crate) fn transition_time(&self, is_ready: bool, now: Timestamp) -> Timestamp {
        let time = self.ready_condition()["lastTransitionTime"].as_str().and_then(|time| time.parse().ok());
        time.filter(|_| self.is_ready() == is_ready).unwrap_or(now)
    }

    /// The value of `status.conditions` that reports `ready`.
    pub(crate) fn conditions_with(&self, ready: &Ready, now: Timestamp) -> Value {
        json!([{
            "type": "Ready", "status": conditions::status(ready.is_true), "reason": ready.reason,
            "message": ready.message, "lastTransitionTime": rfc3339(self.transition_time(ready.is_true, now)),
        }])
    }
}

/// Formats a time in whole seconds, as Kubernetes does.
pub(crate) fn rfc3339(time: Timestamp) -> String {
    format!("{time:.0}")
}

/// The SHA-256 digest of `bytes`, in hexadecimal.
pub(crate) fn sha256_hex(bytes: &[u8]) -> String {
    data_encoding::HEXLOWER.encode(ring::digest::digest(&ring::digest::SHA256, bytes).as_ref())
}
