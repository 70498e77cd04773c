//! The content of a key file: one base64 key per line, with `#` comments. The last key is the primary key, with which
//! the store is encrypted when it is next opened.

use crate::{KEY_BYTES, Key};
use base64::prelude::{BASE64_STANDARD, BASE64_STANDARD_NO_PAD, Engine as _};
use ring::rand::{SecureRandom, SystemRandom};
use zeroize::Zeroizing;

const HEADING: &str = "# Encryption keys of socialweb-computer, oldest first. The store is unreadable without them.";
const MAX_TEXT_BYTES: usize = 64 << 10;

/// At least one key, and the text that the keys were parsed from. Edits preserve comments.
pub(crate) struct Keyring {
    text: Zeroizing<String>,
    keys: Vec<Key>,
    primary: Key,
}

impl Keyring {
    /// Reading this many bytes is enough to detect an oversized file.
    pub(crate) const READ_LIMIT: usize = MAX_TEXT_BYTES + 1;

    /// Parses a key file. The error message never quotes its content.
    pub(crate) fn parse(bytes: &[u8]) -> Result<Self, String> {
        if bytes.len() > MAX_TEXT_BYTES {
            return Err(format!("it is larger than {MAX_TEXT_BYTES} bytes"));
        }
        let text = str::from_utf8(bytes).ok().filter(|text| !text.contains('\0')).ok_or("it is not UTF-8 text")?;
        let text = text.trim_start_matches('\u{feff}');
        let mut keys = Vec::new();
        for (number, line) in (1..).zip(lines(text)) {
            keys.extend(parse_line(line).map_err(|reason| format!("line {number} {reason}"))?);
        }
        let primary = keys.last().ok_or("it contains no key")?.clone();
        Ok(Self { text: text.to_owned().into(), keys, primary })
    }

    /// Returns a keyring with one random key.
    pub(crate) fn generate() -> Result<Self, String> {
        Self::append_random_key(HEADING)
    }

    /// Returns a copy with a new random primary key.
    pub(crate) fn with_new_key(&self) -> Result<Self, String> {
        Self::append_random_key(&self.text)
    }

    /// Returns a copy without the key `id`.
    pub(crate) fn without(&self, id: &str) -> Result<Self, String> {
        Self::from_lines(lines(&self.text).filter(|line| !matches!(parse_line(line), Ok(Some(key)) if key.id() == id)))
    }

    pub(crate) fn text(&self) -> &str {
        &self.text
    }

    pub(crate) fn primary(&self) -> &Key {
        &self.primary
    }

    pub(crate) fn get(&self, id: &str) -> Option<&Key> {
        self.keys.iter().find(|key| key.id() == id)
    }

    pub(crate) fn ids(&self) -> Vec<String> {
        self.keys.iter().map(Key::id).collect()
    }

    fn append_random_key(text: &str) -> Result<Self, String> {
        let mut bytes = Zeroizing::new([0; KEY_BYTES]);
        SystemRandom::new().fill(&mut *bytes).map_err(|_| "the random number generator failed")?;
        let encoded = Zeroizing::new(BASE64_STANDARD.encode(bytes.as_slice()));
        let line = Zeroizing::new([&encoded, " # ID ", &Key::new(&bytes).id()].concat());
        Self::from_lines(lines(text).chain([line.as_str()]))
    }

    fn from_lines<'a>(lines: impl Iterator<Item = &'a str>) -> Result<Self, String> {
        let lines: Vec<&str> = lines.chain([""]).collect();
        Self::parse(Zeroizing::new(lines.join("\n")).as_bytes())
    }
}

/// Splits at LF, CRLF and CR.
fn lines(text: &str) -> impl Iterator<Item = &str> {
    text.lines().flat_map(|line| line.split('\r'))
}

fn parse_line(line: &str) -> Result<Option<Key>, String> {
    let encoded = line.split('#').next().unwrap_or_default().trim();
    if encoded.is_empty() {
        return Ok(None);
    }
    let bytes =
        Zeroizing::new(BASE64_STANDARD_NO_PAD.decode(encoded.trim_end_matches('=')).map_err(|_| "is not base64")?);
    match bytes.as_slice().try_into() {
        Ok(bytes) => Ok(Some(Key::new(bytes))),
        Err(_) => Err(format!("decodes to {} bytes", bytes.len())),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn encoded(byte: u8) -> String {
        BASE64_STANDARD.encode([byte; KEY_BYTES])
    }

    #[test]
    fn line_endings_whitespace_and_comments_are_ignored() {
        let (old, new) = (encoded(1), encoded(2));
        for text in [
            format!("{old}\n{new}"),
            format!("\u{feff}{old}\r\n{new}\r\n\r\n"),
            format!("# keys\r{old} # old\r{new}\r"),
            format!("\n\t{old}\u{a0}\n\n  {}  \n", new.trim_end_matches('=')),
        ] {
            let keyring = Keyring::parse(text.as_bytes()).unwrap();
            assert_eq!(keyring.ids(), [1, 2].map(|byte| Key::new(&[byte; KEY_BYTES]).id()), "{text:?}");
            assert_eq!(keyring.primary().id(), keyring.ids()[1]);
        }
    }

    #[test]
    fn errors_name_the_line_without_quoting_it() {
        for (bytes, expected) in [
            (b"# empty\n".to_vec(), "it contains no key"),
            (format!("{}\r\nmy password\r\n", encoded(1)).into(), "line 2 is not base64"),
            (encoded(1)[..40].into(), "line 1 decodes to 30 bytes"),
            (vec![0xff; KEY_BYTES], "it is not UTF-8 text"),
            (vec![b'#'; Keyring::READ_LIMIT], "it is larger than 65536 bytes"),
        ] {
            assert_eq!(Keyring::parse(&bytes).err().as_deref(), Some(expected));
        }
    }

    #[test]
    fn edits_preserve_comments() {
        let old = Keyring::parse(format!("# production\n{} # no newline", encoded(1)).as_bytes()).unwrap();
        let both = old.with_new_key().unwrap();
        assert_eq!(both.ids(), [old.primary().id(), both.primary().id()]);
        let new = both.without(&old.primary().id()).unwrap();
        assert_eq!(new.ids(), [both.primary().id()]);
        assert!(new.text().starts_with("# production\n"));
    }
}
