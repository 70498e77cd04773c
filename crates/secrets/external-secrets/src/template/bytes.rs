//! Passes binary values through the template library, whose strings must be UTF-8.
//!
//! Each byte that is not part of valid UTF-8 becomes one of the last 256 code points, which are not assigned to
//! characters. Text that already contains those code points is escaped in the same way, so the mapping is lossless.

const FIRST_ESCAPE: u32 = 0x10_ff00;

fn escape(byte: u8) -> char {
    char::from_u32(FIRST_ESCAPE + u32::from(byte)).expect("the last 256 code points are valid")
}

fn unescape(character: char) -> Option<u8> {
    u32::from(character).checked_sub(FIRST_ESCAPE)?.try_into().ok()
}

pub(super) fn to_text(bytes: &[u8]) -> String {
    let mut text = String::with_capacity(bytes.len());
    for chunk in bytes.utf8_chunks() {
        for character in chunk.valid().chars() {
            match unescape(character) {
                Some(_) => text.extend(character.encode_utf8(&mut [0; 4]).bytes().map(escape)),
                None => text.push(character),
            }
        }
        text.extend(chunk.invalid().iter().copied().map(escape));
    }
    text
}

pub(super) fn from_text(text: &str) -> Vec<u8> {
    let mut bytes = Vec::with_capacity(text.len());
    for character in text.chars() {
        match unescape(character) {
            Some(byte) => bytes.push(byte),
            None => bytes.extend_from_slice(character.encode_utf8(&mut [0; 4]).as_bytes()),
        }
    }
    bytes
}
