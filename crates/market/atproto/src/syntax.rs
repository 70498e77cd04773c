//! Validated identifiers. `FromStr` and serde are strict; `from_input` also accepts the forms that users type.

use serde::{Deserialize, Serialize};
use std::fmt;
use std::str::FromStr;
use std::sync::atomic::{AtomicU64, Ordering};

const TID_ALPHABET: &str = "234567abcdefghijklmnopqrstuvwxyz";
/// The start of the DIDs that a gateway derives for the people of its issuers.
const ISSUER_DID_PREFIX: &str = "did:sso:";
const OPERATOR_DID: &str = "did:local:operator";
const ISSUER_DID_HASH_BYTES: usize = 16;

/// The text is not a valid identifier or datetime.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{text:?} is not {expected}")]
pub struct SyntaxError {
    text: String,
    expected: &'static str,
}

impl SyntaxError {
    pub(crate) fn new(text: &str, expected: &'static str) -> Self {
        Self { text: text.chars().take(100).collect(), expected }
    }
}

/// Implements the conversions for `#[serde(try_from = "String", into = "String")]`.
macro_rules! string_conversions {
    ($name:ident) => {
        impl TryFrom<String> for $name {
            type Error = <Self as FromStr>::Err;

            fn try_from(text: String) -> Result<Self, Self::Error> {
                text.parse()
            }
        }

        impl From<$name> for String {
            fn from(value: $name) -> Self {
                value.to_string()
            }
        }
    };
}
pub(crate) use string_conversions;

/// Defines a validated string type.
macro_rules! identifier {
    ($(#[$doc:meta])* $name:ident, $is_valid:path, $normalize:path, $expected:literal) => {
        $(#[$doc])*
        #[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
        #[serde(try_from = "String", into = "String")]
        pub struct $name(String);

        impl $name {
            /// Returns the identifier as a string.
            pub fn as_str(&self) -> &str {
                &self.0
            }
        }

        impl FromStr for $name {
            type Err = SyntaxError;

            fn from_str(text: &str) -> Result<Self, SyntaxError> {
                if $is_valid(text) { Ok(Self($normalize(text))) } else { Err(SyntaxError::new(text, $expected)) }
            }
        }

        impl fmt::Display for $name {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                self.0.fmt(f)
            }
        }

        string_conversions!($name);
    };
}

identifier! {
    /// A decentralized identifier: the permanent name of an account.
    Did, is_did, str::to_owned, "a DID such as did:web:example.com"
}
identifier! {
    /// The domain name of an account, in lower case.
    Handle, is_handle, str::to_ascii_lowercase, "a handle such as name.example.com"
}
identifier! {
    /// A namespaced identifier: the reverse-DNS name of a collection or an API method.
    Nsid, is_nsid, str::to_owned, "an NSID such as com.example.getThing"
}
identifier! {
    /// The name of a record within its collection.
    RecordKey, is_record_key, str::to_owned, "a record key (1 to 512 letters, digits or characters of ._:~-)"
}
identifier! {
    /// A timestamp identifier. TIDs sort in time order.
    Tid, is_tid, str::to_owned, "a TID such as 3kaaaaaaaaa2a"
}
identifier! {
    /// A content identifier (CID): a hash in text form. The syntax is checked, but the hash is not decoded.
    CidString, is_cid, str::to_owned, "a version 1 CID"
}

fn is_alphanumeric_or(text: &str, punctuation: &str) -> bool {
    !text.is_empty() && text.chars().all(|c| c.is_ascii_alphanumeric() || punctuation.contains(c))
}

fn starts_with_letter(text: &str) -> bool {
    text.starts_with(|c: char| c.is_ascii_alphabetic())
}

fn is_dns_label(label: &str) -> bool {
    label.len() <= 63 && is_alphanumeric_or(label, "-") && !label.starts_with('-') && !label.ends_with('-')
}

fn is_cid(text: &str) -> bool {
    let is_version_0 = text.starts_with("Qm");
    (8..=256).contains(&text.len()) && is_alphanumeric_or(text, "+=") && !is_version_0
}

fn is_did(text: &str) -> bool {
    let Some((method, id)) = text.strip_prefix("did:").and_then(|rest| rest.split_once(':')) else { return false };
    text.len() <= 2048
        && !method.is_empty()
        && method.bytes().all(|byte| byte.is_ascii_lowercase())
        && is_alphanumeric_or(id, "._:%-")
        && !id.ends_with([':', '%'])
}

fn is_handle(text: &str) -> bool {
    text.len() <= 253
        && text.split('.').all(is_dns_label)
        && text.rsplit_once('.').is_some_and(|(_, tld)| starts_with_letter(tld))
}

fn is_nsid(text: &str) -> bool {
    let Some((authority, name)) = text.rsplit_once('.') else { return false };
    text.len() <= 317
        && text.split('.').all(is_dns_label)
        && authority.contains('.')
        && starts_with_letter(authority)
        && starts_with_letter(name)
        && !name.contains('-')
}

fn is_record_key(text: &str) -> bool {
    text.len() <= 512 && is_alphanumeric_or(text, "._:~-") && !matches!(text, "." | "..")
}

fn is_tid(text: &str) -> bool {
    // 13 base32 digits hold 65 bits. The value fits in 64 if the first digit is below `k` (16).
    text.len() == 13 && text.chars().all(|c| TID_ALPHABET.contains(c)) && text < "k"
}

/// Removes surrounding spaces, a leading `@` or `at://`, and the invisible direction marks of text copied from apps.
fn trim_input(text: &str) -> &str {
    let text = text.trim_matches(|c: char| {
        c.is_whitespace() || matches!(c, '\u{200b}'..='\u{200f}' | '\u{202a}'..='\u{202e}' | '\u{2066}'..='\u{2069}')
    });
    text.strip_prefix('@').or_else(|| text.strip_prefix("at://")).unwrap_or(text)
}

impl Did {
    /// Returns the DID of a person who signs in through an OpenID Connect issuer or GitHub. It has no document and no
    /// repository. Accounts are stored under it, so the derivation must never change.
    pub fn from_issuer(issuer: &str, subject: &str) -> Self {
        let hash = crate::sha256(format!("{}:{issuer}{subject}", issuer.len()));
        Self(format!("{ISSUER_DID_PREFIX}{}", data_encoding::HEXLOWER.encode(&hash[..ISSUER_DID_HASH_BYTES])))
    }

    /// Whether the DID is one of [`Self::from_issuer`], and so not that of an AT Protocol account.
    pub fn is_from_issuer(&self) -> bool {
        self.0.starts_with(ISSUER_DID_PREFIX)
    }

    /// Returns the DID of a server's operator account, whose clusters are those in `root`. It cannot be resolved, so no
    /// AT Protocol server can sign for it. Sessions, members and tokens are stored under it, so it must never change.
    pub fn operator() -> Self {
        Self(OPERATOR_DID.to_owned())
    }

    /// Whether the DID is [`Self::operator`].
    pub fn is_operator(&self) -> bool {
        self.0 == OPERATOR_DID
    }

    /// Whether the DID can have a document and a repository.
    pub fn is_atproto_account(&self) -> bool {
        !self.is_from_issuer() && !self.is_operator()
    }
}

impl Handle {
    /// Parses user input such as ` @Name.Example `.
    pub fn from_input(text: &str) -> Result<Self, SyntaxError> {
        trim_input(text).parse()
    }
}

impl Tid {
    /// Returns a TID for the current time, greater than all that this function returned before.
    pub fn now() -> Self {
        static NEXT: AtomicU64 = AtomicU64::new(0);
        // The low 10 bits distinguish TIDs of the same microsecond.
        NEXT.fetch_max(jiff::Timestamp::now().as_microsecond().unsigned_abs() << 10, Ordering::Relaxed);
        Self::from_bits(NEXT.fetch_add(1, Ordering::Relaxed))
    }

    /// Returns a TID for the current time that is greater than `self` even if the clock was set back.
    pub fn successor(&self) -> Self {
        let bits =
            self.0.chars().filter_map(|c| TID_ALPHABET.find(c)).fold(0, |bits, digit| (bits << 5) | digit as u64);
        Self::now().max(Self::from_bits(bits.saturating_add(1)))
    }

    fn from_bits(bits: u64) -> Self {
        Self(
            (0..13)
                .rev()
                .map(|digit| char::from(TID_ALPHABET.as_bytes()[(bits >> (5 * digit)) as usize & 31]))
                .collect(),
        )
    }
}

impl From<Tid> for RecordKey {
    fn from(tid: Tid) -> Self {
        Self(tid.0)
    }
}

/// A DID or a handle.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
pub enum AtIdentifier {
    /// A DID.
    Did(Did),
    /// A handle.
    Handle(Handle),
}
string_conversions!(AtIdentifier);

impl AtIdentifier {
    /// Parses user input such as ` @Name.Example ` or a DID.
    pub fn from_input(text: &str) -> Result<Self, SyntaxError> {
        trim_input(text).parse()
    }
}

impl From<Did> for AtIdentifier {
    fn from(did: Did) -> Self {
        Self::Did(did)
    }
}

impl From<Handle> for AtIdentifier {
    fn from(handle: Handle) -> Self {
        Self::Handle(handle)
    }
}

impl FromStr for AtIdentifier {
    type Err = SyntaxError;

    fn from_str(text: &str) -> Result<Self, SyntaxError> {
        if text.starts_with("did:") { text.parse().map(Self::Did) } else { text.parse().map(Self::Handle) }
    }
}

impl fmt::Display for AtIdentifier {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Did(did) => did.fmt(f),
            Self::Handle(handle) => handle.fmt(f),
        }
    }
}

/// The address of a repository, collection or record: `at://AUTHORITY[/COLLECTION[/RKEY]]`.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
pub struct AtUri {
    /// The account that owns the repository.
    pub authority: AtIdentifier,
    /// The collection.
    pub collection: Option<Nsid>,
    /// The record key. Ignored without a collection.
    pub rkey: Option<RecordKey>,
}
string_conversions!(AtUri);

impl FromStr for AtUri {
    type Err = SyntaxError;

    fn from_str(text: &str) -> Result<Self, SyntaxError> {
        let mut parts =
            text.strip_prefix("at://").ok_or_else(|| SyntaxError::new(text, "an at:// URI"))?.splitn(3, '/');
        Ok(Self {
            authority: parts.next().unwrap_or_default().parse()?,
            collection: parts.next().map(str::parse).transpose()?,
            rkey: parts.next().map(str::parse).transpose()?,
        })
    }
}

impl fmt::Display for AtUri {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "at://{}", self.authority)?;
        match (&self.collection, &self.rkey) {
            (Some(collection), Some(rkey)) => write!(f, "/{collection}/{rkey}"),
            (Some(collection), None) => write!(f, "/{collection}"),
            (None, _) => Ok(()),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn user_input_is_normalized() {
        for input in [" @Name.Example ", "at://name.example\n", "\u{202a}@name.example\u{202c}"] {
            assert_eq!(AtIdentifier::from_input(input).unwrap().to_string(), "name.example");
        }
        assert_eq!(
            Handle::from_input("@name").unwrap_err().to_string(),
            "\"name\" is not a handle such as name.example.com"
        );
    }

    #[test]
    fn the_did_of_an_issuers_person_is_stable_and_unambiguous() {
        let did = Did::from_issuer("https://id.test", "1");
        assert_eq!(did, "did:sso:bc638431abe2659f77b787e0a3a55660".parse::<Did>().unwrap());
        assert!(did.is_from_issuer());
        assert_ne!(Did::from_issuer("https://id.test/a", "b"), Did::from_issuer("https://id.test/", "ab"));
    }

    #[test]
    fn tids_increase_even_if_the_clock_is_behind() {
        let (first, second) = (Tid::now(), Tid::now());
        assert!(first < second);
        assert_eq!("7aaaaaaaaaaaz".parse::<Tid>().unwrap().successor().as_str(), "7aaaaaaaaaab2");
    }
}
