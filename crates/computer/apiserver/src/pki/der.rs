//! A minimal DER (X.690) encoder for certificates.

use jiff::Timestamp;
use jiff::tz::TimeZone;

pub(super) const BOOLEAN: u8 = 0x01;
pub(super) const INTEGER: u8 = 0x02;
pub(super) const BITS: u8 = 0x03;
pub(super) const OCTETS: u8 = 0x04;
pub(super) const OBJECT: u8 = 0x06;
pub(super) const UTF8: u8 = 0x0c;
pub(super) const SEQUENCE: u8 = 0x30;
pub(super) const SET: u8 = 0x31;

/// Encodes a tag, a length and the content.
pub(super) fn value(tag: u8, content: &[u8]) -> Vec<u8> {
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
    value(tag, &parts.concat())
}

/// A context-specific tag.
pub(super) fn context_tag(number: u8, constructed: bool) -> u8 {
    if constructed { 0xa0 | number } else { 0x80 | number }
}

/// Encodes a big-endian unsigned integer.
pub(super) fn number(bytes: &[u8]) -> Vec<u8> {
    let digits = &bytes[bytes.iter().take_while(|byte| **byte == 0).count().min(bytes.len().saturating_sub(1))..];
    let sign: &[u8] = if digits.first().is_none_or(|byte| *byte >= 0x80) { &[0] } else { &[] };
    value(INTEGER, &[sign, digits].concat())
}

/// Encodes a BIT STRING whose last `unused` bits are padding.
pub(super) fn bits(unused: u8, bytes: &[u8]) -> Vec<u8> {
    value(BITS, &[&[unused], bytes].concat())
}

/// Encodes a UTCTime or a GeneralizedTime, depending on the year (RFC 5280, 4.1.2.5).
pub(super) fn time(at: Timestamp) -> Vec<u8> {
    let at = at.to_zoned(TimeZone::UTC);
    let (tag, format) =
        if (1950..2050).contains(&at.year()) { (0x17, "%y%m%d%H%M%SZ") } else { (0x18, "%Y%m%d%H%M%SZ") };
    value(tag, at.strftime(format).to_string().as_bytes())
}

#[cfg(test)]
mod tests {
    //! Encodings from X.690 and RFC 5280.

    use super::*;

    #[test]
    fn lengths_numbers_and_times() {
        assert_eq!(value(OCTETS, &[1, 2]), [4, 2, 1, 2]);
        assert_eq!(value(OCTETS, &[0; 0x80])[..4], [4, 0x81, 0x80, 0]);
        assert_eq!(value(OCTETS, &[0; 0x1234])[..4], [4, 0x82, 0x12, 0x34]);
        for (bytes, expected) in [(&[0, 0, 5][..], &[2, 1, 5][..]), (&[0x80], &[2, 2, 0, 0x80]), (&[0], &[2, 1, 0])] {
            assert_eq!(number(bytes), expected);
        }
        let at = |text: &str| String::from_utf8(time(text.parse().unwrap())[2..].to_vec()).unwrap();
        assert_eq!(at("2049-12-31T23:59:59Z"), "491231235959Z");
        assert_eq!(at("2050-01-01T00:00:00Z"), "20500101000000Z");
    }
}
