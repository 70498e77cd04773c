//! The message texts of conditions that the controllers read back. They are stored, so they must not change.

const RESTORE_PREFIX: &str = "Pods to restore: ";

/// Returns the message of the condition of a StatefulSet that must restore `count` members.
pub(crate) fn restore_message(count: i32) -> String {
    format!("{RESTORE_PREFIX}{count}")
}

/// Returns the number in a [`restore_message`].
pub(crate) fn restore_count(message: &str) -> Option<i32> {
    message.strip_prefix(RESTORE_PREFIX)?.parse().ok()
}

/// Whether the message of a Deployment's condition `Progressing` is about the ReplicaSet or Deployment `name`. As in
/// Kubernetes, no other field records which rollout the condition describes.
pub(crate) fn is_progress_of(message: &str, name: &str) -> bool {
    message.contains(&format!("{name:?}"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_stored_number_of_members_keeps_its_format() {
        assert_eq!(restore_message(3), "Pods to restore: 3");
        assert_eq!(restore_count("Pods to restore: 3"), Some(3));
        assert_eq!(restore_count("3"), None);
    }

    #[test]
    fn a_progress_message_names_its_replica_set() {
        for message in [
            r#"Created new replica set "web-1""#,
            r#"ReplicaSet "web-1" is progressing."#,
            r#"ReplicaSet "web-1" has successfully progressed."#,
            r#"ReplicaSet "web-1" has timed out progressing."#,
        ] {
            assert!(is_progress_of(message, "web-1"), "{message}");
            assert!(!is_progress_of(message, "web") && !is_progress_of(message, "web-12"), "{message}");
        }
    }
}
