//! Validates Kubernetes name formats. Each function returns upstream's error messages, or an empty list for a valid
//! name.

const LABEL_PATTERN: &str = "[a-z0-9]([-a-z0-9]*[a-z0-9])?";
const SUBDOMAIN_PATTERN: &str = r"[a-z0-9]([-a-z0-9]*[a-z0-9])?(\.[a-z0-9]([-a-z0-9]*[a-z0-9])?)*";
const QUALIFIED_NAME_PATTERN: &str = "([A-Za-z0-9][-A-Za-z0-9_.]*)?[A-Za-z0-9]";

/// Maximum length of a DNS label, a label value and the name part of a label key.
const MAX_LABEL_BYTES: usize = 63;
/// Maximum length of a DNS subdomain.
const MAX_SUBDOMAIN_BYTES: usize = 253;

/// Validates an RFC 1123 subdomain, the name format of most kinds.
pub fn dns1123_subdomain(name: &str) -> Vec<String> {
    let mut errors = length_errors(name, MAX_SUBDOMAIN_BYTES);
    if !name.split('.').all(is_dns1123_label) {
        errors.push(format!(
            "a lowercase RFC 1123 subdomain must consist of lower case alphanumeric characters, '-' or '.', \
             and must start and end with an alphanumeric character (e.g. 'example.com', \
             regex used for validation is '{SUBDOMAIN_PATTERN}')"
        ));
    }
    errors
}

/// Validates an RFC 1123 label, used for Namespace and Service names.
pub fn dns1123_label(name: &str) -> Vec<String> {
    let mut errors = length_errors(name, MAX_LABEL_BYTES);
    if !is_dns1123_label(name) {
        errors.push(format!(
            "a lowercase RFC 1123 label must consist of lower case alphanumeric characters or '-', \
             and must start and end with an alphanumeric character (e.g. 'my-name',  or '123-abc', \
             regex used for validation is '{LABEL_PATTERN}')"
        ));
    }
    errors
}

/// Validates an RFC 1035 label, used for versions and kind names.
pub fn dns1035_label(name: &str) -> Vec<String> {
    let mut errors = length_errors(name, MAX_LABEL_BYTES);
    if !(is_dns1123_label(name) && name.starts_with(|c: char| c.is_ascii_lowercase())) {
        errors.push(
            "a DNS-1035 label must consist of lower case alphanumeric characters or '-', start with an alphabetic \
             character, and end with an alphanumeric character (e.g. 'my-name',  or 'abc-123', \
             regex used for validation is '[a-z]([-a-z0-9]*[a-z0-9])?')"
                .into(),
        );
    }
    errors
}

/// Validates a URL path segment, used for the names of RBAC objects.
pub fn path_segment(name: &str) -> Vec<String> {
    if name == "." || name == ".." {
        return vec![format!("may not be '{name}'")];
    }
    ["/", "%"]
        .iter()
        .filter(|illegal| name.contains(**illegal))
        .map(|illegal| format!("may not contain '{illegal}'"))
        .collect()
}

/// Validates a qualified name such as `example.com/name`, used for label keys, annotation keys and resource names.
pub fn qualified_name(name: &str) -> Vec<String> {
    let mut errors = Vec::new();
    let name_part = match name.split_once('/') {
        None => name,
        Some((_, name_part)) if name_part.contains('/') => {
            return vec![format!(
                "a qualified name {} with an optional DNS subdomain prefix and '/' (e.g. 'example.com/MyName')",
                qualified_name_hint()
            )];
        }
        Some((prefix, name_part)) => {
            if prefix.is_empty() {
                errors.push("prefix part must be non-empty".to_owned());
            } else {
                errors.extend(dns1123_subdomain(prefix).into_iter().map(|message| format!("prefix part {message}")));
            }
            name_part
        }
    };
    if name_part.is_empty() {
        errors.push("name part must be non-empty".into());
    }
    errors.extend(length_errors(name_part, MAX_LABEL_BYTES).into_iter().map(|message| format!("name part {message}")));
    if !is_qualified(name_part) {
        errors.push(format!("name part {}", qualified_name_hint()));
    }
    errors
}

/// Validates a label value.
pub fn label_value(value: &str) -> Vec<String> {
    let mut errors = length_errors(value, MAX_LABEL_BYTES);
    if !value.is_empty() && !is_qualified(value) {
        errors.push(format!(
            "a valid label must be an empty string or consist of alphanumeric characters, '-', '_' or '.', \
             and must start and end with an alphanumeric character (e.g. 'MyValue',  or 'my_value',  or '12345', \
             regex used for validation is '({QUALIFIED_NAME_PATTERN})?')"
        ));
    }
    errors
}

fn qualified_name_hint() -> String {
    format!(
        "must consist of alphanumeric characters, '-', '_' or '.', and must start and end with an alphanumeric \
         character (e.g. 'MyName',  or 'my.name',  or '123-abc', regex used for validation is '{QUALIFIED_NAME_PATTERN}')"
    )
}

fn length_errors(name: &str, max_bytes: usize) -> Vec<String> {
    if name.len() > max_bytes { vec![format!("must be no more than {max_bytes} bytes")] } else { Vec::new() }
}

fn is_dns1123_label(name: &str) -> bool {
    has_valid_bytes(name, |b| b.is_ascii_lowercase() || b.is_ascii_digit(), |b| b == b'-')
}

fn is_qualified(name: &str) -> bool {
    has_valid_bytes(name, |b| b.is_ascii_alphanumeric(), |b| matches!(b, b'-' | b'_' | b'.'))
}

/// Whether `name` is non-empty and has only allowed bytes. Its first and last bytes must be `allowed_anywhere`.
fn has_valid_bytes(name: &str, allowed_anywhere: fn(u8) -> bool, allowed_inside: fn(u8) -> bool) -> bool {
    let bytes = name.as_bytes();
    bytes.first().is_some_and(|b| allowed_anywhere(*b))
        && bytes.last().is_some_and(|b| allowed_anywhere(*b))
        && bytes.iter().all(|b| allowed_anywhere(*b) || allowed_inside(*b))
}
