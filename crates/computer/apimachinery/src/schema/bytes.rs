//! Fields of format `byte`, which are base64 in JSON, as Go reads them.

use base64::Engine as _;
use base64::alphabet;
use base64::engine::general_purpose::{GeneralPurpose, GeneralPurposeConfig, STANDARD};

/// What the last digit says beyond the last byte counts for nothing.
const LENIENT: GeneralPurpose =
    GeneralPurpose::new(&alphabet::STANDARD, GeneralPurposeConfig::new().with_decode_allow_trailing_bits(true));

/// The bytes that a text stands for; `None` when it is no base64. Line breaks are skipped: a block of YAML ends
/// with one.
#[must_use]
pub fn decode_bytes(text: &str) -> Option<Vec<u8>> {
    let digits: Vec<u8> = text.bytes().filter(|byte| !matches!(byte, b'\r' | b'\n')).collect();
    LENIENT.decode(digits).ok()
}

/// The text that stands for the same bytes and has neither line breaks nor anything else that means nothing.
pub(super) fn canonical(text: &str) -> Option<String> {
    decode_bytes(text).map(|bytes| STANDARD.encode(bytes))
}
