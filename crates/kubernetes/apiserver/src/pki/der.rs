//! A minimal DER (X.690) encoder for certificates.

use jiff::Timestamp;
use jiff::tz::TimeZone;

pub(super) const BOOLEAN: u8 = 0x01;
pub(super) const INTEGER: u8 = 0x02;
pub(super) const BIT_STRING: u8 = 0x03;
pub(super) const OCTET_STRING: u8 = 0x04;
pub(super) const OBJECT_IDENTIFIER: u8 = 0x06;
pub(super) const UTF8_STRING: u8 = 0x0c;
const UTC_TIME: u8 = 0x17;
const GENERALIZED_TIME: u8 = 0x18;
pub(super) const SEQUENCE: u8 = 0x30;
pub(super) const SET: u8 = 0x31;

/// Encodes a tag, a length and the content.
pub(super) fn encode(tag: u8, content: &[u8]) -> Vec<u8> {
    let mut out = vec![tag];
    match u8::try_from(content.len()) {
        Ok(short) if short < 0x80 => out.push(short),
        _ => {
            let length = content.len().to_be_bytes();
            let digits = &length[length.iter().take_while(|byte| **byte == 0).count()..];
            // A length has at most eight bytes.
            out.push(0x80 | u8::try_from(digits.len()).unwrap_or_default());
            out.extend_from_slice(digits);
        }
    }
    out.extend_from_slice(content);
    out
}

/// Encodes a constructed value, such as a SEQUENCE.
pub(super) fn constructed(tag: u8, parts: &[Vec<u8>]) -> Vec<u8> {
    encode(tag, &parts.concat())
}

/// A context-specific tag.
pub(super) fn context_tag(number: u8, constructed: bool) -> u8 {
    if constructed { 0xa0 | number } else { 0x80 | number }
}

/// Encodes a big-endian unsigned integer.
pub(super) fn integer(bytes: &[u8]) -> Vec<u8> {
    let digits = &bytes[bytes.iter().take_while(|byte| **byte == 0).count().min(bytes.len().saturating_sub(1))..];
    let sign: &[u8] = if digits.first().is_none_or(|byte| *byte >= 0x80) { &[0] } else { &[] };
    encode(INTEGER, &[sign, digits].concat())
}

/// Encodes a BIT STRING whose last `unused` bits are padding.
pub(super) fn bit_string(unused: u8, bytes: &[u8]) -> Vec<u8> {
    encode(BIT_STRING, &[&[unused], bytes].concat())
}

/// Encodes a UTCTime or a GeneralizedTime, depending on the year (RFC 5280, 4.1.2.5).
pub(super) fn time(timestamp: Timestamp) -> Vec<u8> {
    let timestamp = timestamp.to_zoned(TimeZone::UTC);
    let (tag, format) = if (1950..2050).contains(&timestamp.year()) {
        (UTC_TIME, "%y%m%d%H%M%SZ")
    } else {
        (GENERALIZED_TIME, "%Y%m%d%H%M%SZ")
    };
    encode(tag, timestamp.strftime(format).to_string().as_bytes())
}

#[cfg(test)]
mod tests {
    //! Encodings from X.690 and RFC 5280.

    use super::*;

    #[test]
    fn encodes_lengths_integers_and_times() {
        assert_eq!(encode(OCTET_STRING, &[1, 2]), [4, 2, 1, 2]);
        assert_eq!(encode(OCTET_STRING, &[0; 0x80])[..4], [4, 0x81, 0x80, 0]);
        assert_eq!(encode(OCTET_STRING, &[0; 0x1234])[..4], [4, 0x82, 0x12, 0x34]);
        for (bytes, expected) in [(&[0, 0, 5][..], &[2, 1, 5][..]), (&[0x80], &[2, 2, 0, 0x80]), (&[0], &[2, 1, 0])] {
            assert_eq!(integer(bytes), expected);
        }
        let encode_time = |text: &str| String::from_utf8(time(text.parse().unwrap())[2..].to_vec()).unwrap();
        assert_eq!(encode_time("2049-12-31T23:59:59Z"), "491231235959Z");
        assert_eq!(encode_time("2050-01-01T00:00:00Z"), "20500101000000Z");
    }
}
