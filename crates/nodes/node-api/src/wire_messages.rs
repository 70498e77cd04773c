//! Reads the message texts that servers and node agents exchange. The two can be of different releases, and
//! Kubernetes defines no finer reasons for these failures, so the texts must not change.

/// A failure of a pull that no retry can fix.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ImageFailure {
    /// The image's name is invalid.
    InvalidName,
    /// The registry has no such image.
    NotFound,
    /// The registry has refused the credentials, or requires some.
    Denied,
    /// The node lacks the image, and the pull policy is `Never`.
    NotPresent,
    /// The host must not connect to the registry.
    ForbiddenRegistry,
}

/// Returns the failure in the message of a container that waits for its image, unless a retry may fix it.
pub fn image_failure(message: &str) -> Option<ImageFailure> {
    let failures = [
        ("invalid reference format", ImageFailure::InvalidName),
        (": not found", ImageFailure::NotFound),
        ("pull access denied", ImageFailure::Denied),
        ("is not present", ImageFailure::NotPresent),
        ("is not a public address", ImageFailure::ForbiddenRegistry),
    ];
    failures.into_iter().find(|(text, _)| message.contains(*text)).map(|(_, failure)| failure)
}

/// Whether the message of a `CreateContainerConfigError` reports a missing ConfigMap, Secret or key.
pub fn is_missing_reference(message: &str) -> bool {
    message.ends_with("\" not found") || message.starts_with("couldn't find key")
}

/// Whether the message of a `CreateContainerConfigError` reports a value or a user that no retry can fix.
pub fn is_invalid_configuration(message: &str) -> bool {
    let texts = ["contains a NUL byte", "Linux's limit", "has runAsNonRoot", "breaks non-root policy"];
    texts.into_iter().any(|text| message.contains(text))
}

/// Whether an error of the API server comes from an admission webhook, which can choose any status code.
pub fn is_from_webhook(message: &str) -> bool {
    message.contains("webhook")
}

/// Whether an agent's last message quotes the API server's error for a webhook that it cannot call.
pub fn is_failed_webhook_call(message: &str) -> bool {
    message.contains("failed calling webhook")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_messages_of_agents_are_recognised() {
        let never = "Container image \"app:1\" is not present with pull policy of Never";
        assert_eq!(image_failure(never), Some(ImageFailure::NotPresent));
        assert_eq!(image_failure("temporary failure: cannot talk to r.test"), None);
        for (message, is_missing, is_invalid) in [
            ("configmap \"m\" not found", true, false),
            ("couldn't find key k in Secret default/s", true, false),
            ("args[0] contains a NUL byte", false, true),
            ("args[0] exceeds Linux's limit of 128 KiB", false, true),
            ("container has runAsNonRoot and image will run as root", false, true),
            ("container's runAsUser breaks non-root policy", false, true),
            ("the mounts could not be prepared", false, false),
        ] {
            assert_eq!(is_missing_reference(message), is_missing, "{message}");
            assert_eq!(is_invalid_configuration(message), is_invalid, "{message}");
        }
    }

    #[test]
    fn the_webhook_errors_of_servers_are_recognised() {
        let failed = "Internal error occurred: failed calling webhook \"w.test\": failed to call webhook";
        let denied = "admission webhook \"w.test\" denied the request";
        assert!(is_from_webhook(failed) && is_failed_webhook_call(failed));
        assert!(is_from_webhook(denied) && !is_failed_webhook_call(denied));
        assert!(!is_from_webhook("the store is unavailable"));
    }
}
