//! Shortens the storage client's error messages, and adds the fix for common mistakes.

/// The text that identifies a mistake in a message, and its fix. The first match applies.
const FIXES: [(&[&str], &str); 14] = [
    (&["NoSuchBucket"], "create the bucket, or correct its name"),
    // Garage uses the code `AccessDenied` for a wrong key, and R2 the status 401.
    (
        &["InvalidAccessKeyId", "Forbidden: No such key", "401 Unauthorized", "access key has length"],
        "check aws_access_key_id and --backup-s3-endpoint",
    ),
    (&["SignatureDoesNotMatch", "Forbidden: Invalid signature"], "check aws_secret_access_key"),
    (&["AuthorizationHeaderMalformed", "redirect"], "pass the bucket's region with --backup-s3-region"),
    (&["RequestTimeTooSkewed"], "correct this host's clock"),
    (
        &["ObjectLocked", "retention", "Retention"],
        "the bucket's retention lock protects the object until its period ends",
    ),
    (
        &[
            "No space left",
            "quota exceeded",
            "Quota exceeded",
            "QuotaExceeded",
            "507 Insufficient Storage",
            "storage cap exceeded",
        ],
        "enlarge the storage, or free space with `admin backup delete` and `admin backup prune`",
    ),
    (&["cap exceeded"], "raise the provider's daily cap, or wait until it resets"),
    (&["403 Forbidden"], "allow these credentials to list, read, write and delete below the prefix"),
    (&["404 Not Found"], "check that --backup-s3-endpoint is the URL of the S3 API, without the bucket"),
    (&["InvalidContentType"], "if the service has no TLS, start --backup-s3-endpoint with http://"),
    (&["UnknownIssuer"], "add the service's CA to this host's trusted certificates"),
    (&["error sending request"], "check --backup-s3-endpoint, and that this host can reach it"),
    (&["Permission denied"], "give the account of this process access to the directory"),
];

/// Returns the cause in `message`, followed by its fix if one is known.
pub(super) fn explain(message: &str) -> String {
    let cause = cause(message);
    match FIXES.iter().find(|(signs, _)| signs.iter().any(|sign| cause.contains(sign))) {
        Some((_, fix)) => format!("{cause}; {fix}"),
        None => cause,
    }
}

/// Removes the description of the request, and the XML of an S3 error response.
fn cause(message: &str) -> String {
    let prefixes = ["non-2xx status code: ", "HTTP error: ", "LocalFileSystem error: "];
    let cause = prefixes.iter().find_map(|prefix| message.split_once(prefix)).map_or(message, |(_, rest)| rest);
    let element = |name: &str| Some(cause.split_once(&format!("<{name}>"))?.1.split_once('<')?.0);
    match (cause.split_once(':'), element("Code"), element("Message")) {
        (Some((status, _)), Some(code), Some(text)) => format!("{status}: {} ({code})", text.trim_end_matches('.')),
        _ => cause.trim_end_matches([':', ' ']).to_owned(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_message_has_the_cause_and_the_fix() {
        let request = "Generic S3 error: Error performing GET https://s3.test/b?list-type=2 in 8ms - ";
        for (failure, expected) in [
            (
                "Server returned non-2xx status code: 404 Not Found: <?xml version=\"1.0\"?> \
                 <Error><Code>NoSuchBucket</Code><Message>No bucket.</Message></Error>",
                "404 Not Found: No bucket (NoSuchBucket); create the bucket, or correct its name",
            ),
            (
                "HTTP error: error sending request: corrupt message of type InvalidContentType",
                "error sending request: corrupt message of type InvalidContentType; if the service has no TLS, start \
                 --backup-s3-endpoint with http://",
            ),
            ("Server returned non-2xx status code: 500 Internal Server Error: ", "500 Internal Server Error"),
        ] {
            assert_eq!(explain(&format!("{request}{failure}")), expected);
        }
        assert_eq!(explain("another failure"), "another failure");
    }

    #[test]
    fn a_wrong_key_or_a_limit_is_not_blamed_on_permissions() {
        for (status, code, text, expected) in [
            ("403 Forbidden", "AccessDenied", "Forbidden: No such key: [redacted]", "check aws_access_key_id"),
            ("403 Forbidden", "AccessDenied", "Forbidden: Invalid signature", "check aws_secret_access_key"),
            ("401 Unauthorized", "Unauthorized", "Unauthorized", "check aws_access_key_id"),
            ("403 Forbidden", "AccessDenied", "download cap exceeded", "daily cap"),
            ("403 Forbidden", "QuotaExceeded", "", "admin backup prune"),
            ("403 Forbidden", "AccessDenied", "Forbidden: Operation is not allowed for this key.", "allow these"),
        ] {
            let body = format!("<Error><Code>{code}</Code><Message>{text}</Message></Error>");
            let message = explain(&format!("Server returned non-2xx status code: {status}: {body}"));
            assert!(message.contains(expected), "{message}");
        }
    }
}
