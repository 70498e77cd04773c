//! Go-compatible base64 decoding for fields with `format: byte`.

use base64::Engine as _;
use base64::alphabet;
use base64::engine::general_purpose::{GeneralPurpose, GeneralPurposeConfig, STANDARD};

/// Ignores non-zero trailing bits, as Go does.
const LENIENT: GeneralPurpose =
    GeneralPurpose::new(&alphabet::STANDARD, GeneralPurposeConfig::new().with_decode_allow_trailing_bits(true));

/// Decodes base64, or returns `None` if it is invalid. Line breaks are skipped because YAML block scalars end with one.
pub fn decode_bytes(text: &str) -> Option<Vec<u8>> {
    let encoded: Vec<u8> = text.bytes().filter(|byte| !matches!(byte, b'\r' | b'\n')).collect();
    LENIENT.decode(encoded).ok()
}

/// Re-encodes base64 without line breaks or trailing bits.
pub(super) fn canonical_base64(text: &str) -> Option<String> {
    decode_bytes(text).map(|bytes| STANDARD.encode(bytes))
}
