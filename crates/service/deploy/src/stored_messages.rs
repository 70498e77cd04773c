//! Reads the message texts of Events that earlier versions have stored.

/// Returns the host name of a certificate's Event. Up to version 0.1.4, only the message has it.
pub(crate) fn certificate_host(message: &str) -> Option<&str> {
    if let Some(rest) = message.strip_prefix("cannot obtain a certificate for ") {
        return rest.split_once(": ").map(|(host, _)| host);
    }
    message.strip_prefix("waiting for a certificate for ").or_else(|| message.strip_suffix(" has a certificate"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_stored_certificate_message_names_its_host() {
        for (message, expected) in [
            ("waiting for a certificate for a.test", Some("a.test")),
            ("cannot obtain a certificate for a.test: b.test has a certificate", Some("a.test")),
            ("a.test has a certificate", Some("a.test")),
            ("the order has failed", None),
        ] {
            assert_eq!(certificate_host(message), expected, "{message}");
        }
    }
}
