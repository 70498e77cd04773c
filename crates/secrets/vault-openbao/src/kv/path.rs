//! Converts between vault paths, which may contain any printable character, and paths that OpenBao and proxies leave
//! unchanged. Other bytes than letters, digits, `-`, `_`, `:` and `/` become `~` and two hexadecimal digits.

pub(super) fn encode(path: &str) -> String {
    let mut encoded = String::with_capacity(path.len());
    for byte in path.bytes() {
        if byte.is_ascii_alphanumeric() || b"-_:/".contains(&byte) {
            encoded.push(byte.into());
        } else {
            encoded.push_str(&format!("~{byte:02X}"));
        }
    }
    encoded
}

/// Returns `None` for a path that [`encode`] cannot have produced.
pub(super) fn decode(encoded: &str) -> Option<String> {
    let mut parts = encoded.split('~');
    let mut bytes = parts.next()?.as_bytes().to_vec();
    for part in parts {
        let (digits, rest) = part.split_at_checked(2)?;
        bytes.push(u8::from_str_radix(digits, 16).ok()?);
        bytes.extend_from_slice(rest.as_bytes());
    }
    String::from_utf8(bytes).ok().filter(|path| encode(path) == encoded)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn paths_round_trip() {
        assert_eq!(encode("a/did:web:b.c%3A/ü ~"), "a/did:web:b~2Ec~253A/~C3~BC~20~7E");
        for path in ["a/b", "a..b.", "~41", "?#+*\\", "日本語/"] {
            assert_eq!(decode(&encode(path)).as_deref(), Some(path));
        }
    }

    #[test]
    fn foreign_paths_are_not_decoded() {
        for encoded in ["a.b", "~", "~4", "~41", "~2e", "~FF", "~ü"] {
            assert_eq!(decode(encoded), None, "{encoded}");
        }
    }
}
