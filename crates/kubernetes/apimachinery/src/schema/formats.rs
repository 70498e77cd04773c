//! Validates the `format` of strings and numbers. Unknown formats are ignored.
//!
//! Source: the formats that Kubernetes supports in CustomResourceDefinitions, and RFC 3339, 3986, 4122, 5322.

use super::Pattern;
use serde_json::Value;
use std::net::IpAddr;
use std::sync::LazyLock;

/// The supported string formats.
const KNOWN_FORMATS: [&str; 27] = [
    "bsonobjectid",
    "byte",
    "cidr",
    "creditcard",
    "date",
    "date-time",
    "datetime",
    "duration",
    "email",
    "hexcolor",
    "hostname",
    "ipv4",
    "ipv6",
    "isbn",
    "isbn10",
    "isbn13",
    "k8s-long-name",
    "k8s-short-name",
    "mac",
    "password",
    "rgbcolor",
    "ssn",
    "uri",
    "uuid",
    "uuid3",
    "uuid4",
    "uuid5",
];

/// Valid issuer prefixes and lengths of credit card numbers.
static CREDIT_CARD_PATTERN: LazyLock<Pattern> = LazyLock::new(|| {
    let pattern = "^(?:4[0-9]{12}(?:[0-9]{3})?|5[1-5][0-9]{14}|6(?:011|5[0-9][0-9])[0-9]{12}|3[47][0-9]{13}\
                   |3(?:0[0-5]|[68][0-9])[0-9]{11}|(?:2131|1800|35[0-9]{3})[0-9]{11})$";
    Pattern::new(pattern)
});

/// Whether `format` is a supported string format.
pub(crate) fn is_known(format: &str) -> bool {
    KNOWN_FORMATS.contains(&format)
}

/// Whether `value` matches `format`. An unknown format accepts every value.
pub(super) fn matches_format(format: &str, value: &Value) -> bool {
    match (format, value) {
        ("int32", Value::Number(number)) => {
            number.as_i64().is_some_and(|number| i32::try_from(number).is_ok()) || number.is_f64()
        }
        ("int64", Value::Number(number)) => !number.is_u64() || number.is_i64(),
        (_, Value::String(text)) => string_matches_format(format, text),
        _ => true,
    }
}

fn string_matches_format(format: &str, text: &str) -> bool {
    match format {
        "date-time" | "datetime" => crate::time::utc(text).is_some(),
        "date" => text.len() == 10 && text.parse::<jiff::civil::Date>().is_ok(),
        "duration" => is_duration(text),
        "byte" => super::decode::base64_error(text).is_none(),
        "ipv4" => text.contains('.') && parse_ip(text).is_some(),
        "ipv6" => text.contains(':') && parse_ip(text).is_some(),
        "cidr" => text.split_once('/').is_some_and(|(ip, prefix_length)| {
            let Some(address) = parse_ip(ip) else { return false };
            let max = if address.is_ipv4() { 32 } else { 128 };
            prefix_length.bytes().all(|byte| byte.is_ascii_digit())
                && prefix_length.parse::<u8>().is_ok_and(|prefix_length| prefix_length <= max)
        }),
        "mac" => is_mac(text),
        "uuid" => is_uuid(text, None),
        "uuid3" => is_uuid(text, Some('3')),
        "uuid4" => is_uuid(text, Some('4')),
        "uuid5" => is_uuid(text, Some('5')),
        "uri" => is_uri(text),
        "hostname" => is_hostname(text),
        "email" => is_email(text),
        "hexcolor" => {
            let digits = text.strip_prefix('#').unwrap_or(text);
            matches!(digits.len(), 3 | 6) && is_hex(digits)
        }
        "rgbcolor" => text.strip_prefix("rgb(").and_then(|text| text.strip_suffix(')')).is_some_and(|parts| {
            let is_part = |part: &str| part.parse::<u8>().is_ok_and(|number| number.to_string() == part);
            parts.split(',').count() == 3 && parts.split(',').all(|part| is_part(part.trim()))
        }),
        "bsonobjectid" => text.len() == 24 && is_hex(text),
        "ssn" => {
            text.len() == 11
                && text.bytes().enumerate().all(|(index, byte)| match index {
                    3 | 6 => matches!(byte, b'-' | b' '),
                    _ => byte.is_ascii_digit(),
                })
        }
        "creditcard" => {
            let digits: String = text.chars().filter(char::is_ascii_digit).collect();
            CREDIT_CARD_PATTERN.is_match(&digits) && luhn_checksum(&digits).is_multiple_of(10)
        }
        "isbn" => is_isbn(text, 10) || is_isbn(text, 13),
        "isbn10" => is_isbn(text, 10),
        "isbn13" => is_isbn(text, 13),
        "k8s-short-name" => crate::validation::dns1123_label(text).is_empty(),
        "k8s-long-name" => crate::validation::dns1123_subdomain(text).is_empty(),
        _ => true,
    }
}

fn is_hex(text: &str) -> bool {
    text.bytes().all(|byte| byte.is_ascii_hexdigit())
}

fn is_uuid(text: &str, version: Option<char>) -> bool {
    let stripped: String = text.chars().filter(|c| *c != '-').collect();
    stripped.len() == 32 && is_hex(&stripped) && version.is_none_or(|version| stripped.chars().nth(12) == Some(version))
}

/// Parses an IP address, allowing leading zeros as upstream does for backward compatibility.
fn parse_ip(text: &str) -> Option<IpAddr> {
    let strip_leading_zeros = |part: &str| match part.trim_start_matches('0') {
        "" if !part.is_empty() => "0".to_owned(),
        rest => rest.to_owned(),
    };
    let lenient = || text.split('.').map(strip_leading_zeros).collect::<Vec<_>>().join(".").parse().ok();
    text.parse().ok().or_else(lenient)
}

/// `00:11:22:33:44:55`, the same with dashes, or `0011.2233.4455`; 6, 8 or 20 bytes.
fn is_mac(text: &str) -> bool {
    [(':', 2), ('-', 2), ('.', 4)].into_iter().any(|(separator, digits)| {
        let parts: Vec<&str> = text.split(separator).collect();
        matches!(parts.len() * digits, 12 | 16 | 40) && parts.iter().all(|part| part.len() == digits && is_hex(part))
    })
}

/// An absolute URI, or a path from the root.
fn is_uri(text: &str) -> bool {
    let is_scheme = |scheme: &str| {
        scheme.starts_with(|first: char| first.is_ascii_alphabetic())
            && scheme.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"+-.".contains(&byte))
    };
    let has_valid_escapes = |text: &str| {
        let mut parts = text.split('%').skip(1);
        parts.all(|part| part.get(..2).is_some_and(is_hex))
    };
    if text.contains(|c: char| c.is_ascii_control()) {
        return false;
    }
    let Some((_, rest)) = text.split_once(':').filter(|(scheme, _)| is_scheme(scheme)) else {
        return text == "*" || text.starts_with('/') && has_valid_escapes(text);
    };
    let Some(rest) = rest.strip_prefix("//") else { return true };
    let host = rest.split(['/', '?', '#']).next().and_then(|host| host.rsplit('@').next()).unwrap_or_default();
    let port = host.rsplit_once(':').map_or("", |(_, port)| port);
    let is_port = port.ends_with(']') || port.bytes().all(|byte| byte.is_ascii_digit());
    is_port && !host.contains([' ', '\\', '^', '`', '{', '|', '}']) && has_valid_escapes(rest)
}

/// Dot-separated labels. The top-level domain must not be numeric, which excludes IP addresses.
fn is_hostname(text: &str) -> bool {
    let is_label = |label: &str| {
        let is_allowed_char = |c: char| c == '-' || c.is_alphanumeric();
        (1..=63).contains(&label.len())
            && !label.starts_with('-')
            && !label.ends_with('-')
            && label.chars().all(is_allowed_char)
    };
    let is_top_level_domain = |last: &str| last.len() > 1 && !last.bytes().all(|byte| byte.is_ascii_digit());
    text.len() <= 255
        && text.split('.').all(is_label)
        && text.rsplit_once('.').is_none_or(|(_, last)| is_top_level_domain(last))
}

/// `a@b.c` or `Name <a@b.c>`.
fn is_email(text: &str) -> bool {
    let address = match text.trim_end().strip_suffix('>') {
        Some(named) => named.rsplit_once('<').map_or("", |(_, address)| address),
        None => text,
    };
    let is_allowed_char = |c: char| !c.is_ascii() || c.is_ascii_alphanumeric() || "!#$%&'*+-/=?^_`{|}~".contains(c);
    let is_dotted = |text: &str| text.split('.').all(|atom| !atom.is_empty() && atom.chars().all(is_allowed_char));
    let is_quoted = |text: &str| text.len() > 1 && text.starts_with('"') && text.ends_with('"');
    address.rsplit_once('@').is_some_and(|(name, host)| (is_dotted(name) || is_quoted(name)) && is_dotted(host))
}

/// Computes the Luhn checksum.
fn luhn_checksum(digits: &str) -> u32 {
    let digits = digits.chars().rev().filter_map(|digit| digit.to_digit(10)).enumerate();
    digits.map(|(index, digit)| if index.is_multiple_of(2) { digit } else { digit * 2 % 10 + digit / 5 }).sum()
}

/// Verifies the length and check digit of an ISBN.
fn is_isbn(text: &str, length: usize) -> bool {
    let stripped: Vec<char> = text.chars().filter(|c| *c != '-' && !c.is_whitespace()).collect();
    let value = |(index, c): (usize, &char)| match c {
        'X' if length == 10 && index == 9 => Some(10),
        digit => digit.to_digit(10),
    };
    let digits: Vec<u32> = stripped.iter().enumerate().filter_map(value).collect();
    if stripped.len() != length || digits.len() != length {
        return false;
    }
    if length == 10 {
        (1..).zip(&digits).map(|(factor, digit): (u32, _)| factor * digit).sum::<u32>().is_multiple_of(11)
    } else {
        [1, 3].iter().cycle().zip(&digits).map(|(factor, digit)| factor * digit).sum::<u32>().is_multiple_of(10)
    }
}

/// Whether the text contains a number with a time unit, as in `1h30m`, `2 days` or `PT1H`.
fn is_duration(text: &str) -> bool {
    const UNIT_PREFIXES: [&str; 8] = ["nano", "micro", "milli", "sec", "min", "hour", "day", "week"];
    const UNIT_ABBREVIATIONS: [&str; 12] = ["ns", "us", "µs", "μs", "ms", "s", "m", "h", "hr", "d", "w", "wk"];
    if text.strip_prefix(['-', '+']).unwrap_or(text) == "0" {
        return true;
    }
    let is_digit = |c: char| c.is_ascii_digit();
    let mut rest = text;
    while let Some(index) = rest.find(is_digit) {
        let after = rest[index..].trim_start_matches(is_digit).trim_start();
        let end = after.find(|c: char| !c.is_alphabetic()).unwrap_or(after.len());
        let (unit, tail) = after.split_at(end);
        let unit = unit.to_lowercase();
        if UNIT_ABBREVIATIONS.contains(&unit.as_str()) || UNIT_PREFIXES.iter().any(|prefix| unit.starts_with(prefix)) {
            return true;
        }
        rest = tail;
    }
    false
}

#[cfg(test)]
mod tests {
    use super::string_matches_format;

    /// Expected results match upstream, except for hostnames that upstream rejects because of a dash.
    #[test]
    fn formats_match_upstream() {
        let cases: [(&str, &[&str], &[&str]); 16] = [
            (
                "hostname",
                &["my-host", "localhost", "web-0.example.com", "é.de", "x"],
                &["a_b.com", "1.2.3.4", "10.0.0.10", "a..b", "-a", "A.com.", "a.b", ""],
            ),
            (
                "duration",
                &["PT1H", "1h", "0", "-5s", "1 day", "2 sec ago", "P1D", "1.5h", "5µs", "1h30m"],
                &["5", "x", "1 fortnight", "", "3 months", "1hx"],
            ),
            (
                "email",
                &["a@b", "\"x\" <a@b.c>", "x y <a@b.c>", "<a@b.c>", "\"a b\"@c", "é@b.c"],
                &["a", "a b@c", "a@b@c", "a@", "a.@b", "x <a@b", "a,b@c", "a>"],
            ),
            (
                "uri",
                &["mailto:x@y", "http://", "/a", "*", "a:", "http://[::1]:80/", "//a", "http://a/b c", "http://a:b@c"],
                &["a", "http://a b", "http://a/%zz", "http://a:x", "1:2", "", "?a", "/%é", "a:\n"],
            ),
            (
                "mac",
                &["0011.2233.4455", "00:11:22:33:44:55", "00-11-22-33-44-55", "0011.2233.4455.6677"],
                &["00:11-22:33:44:55", "001122334455", "0:1:2:3:4:5", ""],
            ),
            (
                "ipv4",
                &["01.2.3.4", "0.0.0.0", "::ffff:1.2.3.4", "0001.2.3.4"],
                &["1.2.3", "256.1.1.1", "1.2.3.4 ", "1..2.3"],
            ),
            ("ipv6", &["::1", "::ffff:1.2.3.4"], &["1.2.3.4", "fe80::1%eth0"]),
            ("cidr", &["1.2.3.4/8", "01.2.3.4/8", "::/0"], &["1.2.3.4/33", "1.2.3.4/+8", "1.2.3.4/", "1.2.3.4"]),
            (
                "creditcard",
                &["4012888888881881", "4012 8888-8888 1881", "378282246310005"],
                &["4012888888881882", "6759649826438453", ""],
            ),
            ("isbn", &["0321751043", "032175104-3", "978 3161484100", "080442957X"], &["0321751044", "X", ""]),
            ("isbn13", &["9783161484100"], &["9783161484101", "0321751043"]),
            ("ssn", &["111-11-1111", "111 11 1111"], &["111111111", "111-11-111", "x"]),
            (
                "rgbcolor",
                &["rgb(1,2,3)", "rgb( 1 , 2 ,3 )"],
                &["rgb(01,2,3)", "rgb(256,1,1)", "rgba(1,2,3,1)", "rgb(1,2)"],
            ),
            ("bsonobjectid", &["60a7903427a1e6666d2b998c"], &["x", ""]),
            ("hexcolor", &["#fff", "fff"], &["#ffff"]),
            ("uuid4", &["025b0d74-00a2-4048-bf57-227c5111bb34"], &["025b0d74-00a2-5048-bf57-227c5111bb34"]),
        ];
        for (format, valid, invalid) in cases {
            assert!(super::is_known(format));
            let accepted = |text: &&str| string_matches_format(format, text);
            assert_eq!(valid.iter().copied().filter(|text| !accepted(text)).collect::<Vec<_>>(), [""; 0], "{format}");
            assert_eq!(invalid.iter().copied().filter(accepted).collect::<Vec<_>>(), [""; 0], "{format}");
        }
    }
}
