//! The message texts in a Cluster's status that programs read. They are stored, so they must not change.

/// Returns the start of a message of the `Scaling` condition that concerns one Pod. A space or a colon must follow.
pub fn pod_subject(namespace: &str, name: &str) -> String {
    format!("Pod {namespace}/{name}")
}

/// Whether a message of the `Scaling` condition starts with the [`pod_subject`] of this Pod.
pub fn is_about_pod(message: &str, namespace: &str, name: &str) -> bool {
    message.strip_prefix(&pod_subject(namespace, name)).is_some_and(|rest| rest.starts_with([' ', ':']))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_stored_scaling_message_names_its_pod() {
        for (message, expected) in [
            ("Pod default/web is pending: it requests cpu 64", true),
            ("Pod default/web: the node is too small", true),
            ("Pod default/web-1 is pending: it requests cpu 64", false),
            ("Pod other/web is pending: it requests cpu 64", false),
            ("no bids", false),
        ] {
            assert_eq!(is_about_pod(message, "default", "web"), expected, "{message}");
        }
    }
}
