//! The error that becomes a `Ready=False` condition.

use controller_runtime::ClientError;

/// Maximum length of a message, in characters.
const MAX_MESSAGE_CHARS: usize = 1024;

/// A failed refresh or store check. The message is shown in status and Events, so it never contains a secret value.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Failure {
    pub(crate) kind: FailureKind,
    pub(crate) message: String,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum FailureKind {
    /// Only a change to the ExternalSecret, its store or its namespace can fix it, so it is not retried.
    Invalid,
    /// The cause is in the secret's data or in another object, and may pass.
    Transient,
    /// The vault is unreachable or sealed, or rejects the request.
    Provider,
    /// A ClusterSecretStore takes credentials from the namespace of each ExternalSecret, so it cannot be checked alone.
    NeedsNamespace,
}

impl Failure {
    pub(crate) fn new(kind: FailureKind, message: impl AsRef<str>) -> Self {
        Self { kind, message: message.as_ref().chars().take(MAX_MESSAGE_CHARS).collect() }
    }

    pub(crate) fn invalid(message: impl AsRef<str>) -> Self {
        Self::new(FailureKind::Invalid, message)
    }

    pub(crate) fn transient(message: impl AsRef<str>) -> Self {
        Self::new(FailureKind::Transient, message)
    }

    pub(crate) fn provider(message: impl AsRef<str>) -> Self {
        Self::new(FailureKind::Provider, message)
    }

    pub(crate) fn unsupported(fields: &[String]) -> Self {
        Self::invalid(format!(
            "unsupported: {}; change the spec, or install the External Secrets Operator in this cluster",
            fields.join(", ")
        ))
    }

    /// Prefixes the message with the field or object that it is about.
    pub(crate) fn context(self, subject: impl std::fmt::Display) -> Self {
        Self::new(self.kind, format!("{subject}: {}", self.message))
    }
}

impl From<ClientError> for Failure {
    fn from(error: ClientError) -> Self {
        match error.api() {
            // A validation message quotes the invalid value, which a template may have built from a secret.
            Some(api_error) if error.is_invalid() => {
                let causes = api_error.details.iter().filter_map(|details| details["causes"].as_array()).flatten();
                let fields: Vec<&str> = causes.filter_map(|cause| cause["field"].as_str()).collect();
                Self::transient(format!("the API server rejected these fields as invalid: {}", fields.join(", ")))
            }
            Some(api_error) => Self::transient(&api_error.message),
            None => Self::transient(runtime::error_chain(&error)),
        }
    }
}
