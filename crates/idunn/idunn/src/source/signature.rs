//! Verifies Ed25519 SSH signatures on tags, as created by `git tag --sign`.

use base64::Engine as _;
use base64::prelude::BASE64_STANDARD;
use ring::digest::{SHA256, SHA512, digest};
use ring::signature::{ED25519, UnparsedPublicKey};

const ARMOR_BEGIN: &str = "-----BEGIN SSH SIGNATURE-----\n";
const ARMOR_END: &str = "\n-----END SSH SIGNATURE-----";
const MAGIC: &[u8] = b"SSHSIG";
const KEY_TYPE: &str = "ssh-ed25519";

/// The trusted keys from an SSH allowed-signers file.
pub(super) struct Signers(Vec<Vec<u8>>);

impl Signers {
    pub(super) fn parse(text: &str) -> Result<Self, String> {
        let lines = text.lines().enumerate().filter(|(_, line)| !line.trim().is_empty() && !line.starts_with('#'));
        let keys = lines.map(|(index, line)| {
            let fields: Vec<&str> = line.split_ascii_whitespace().collect();
            // Reject lines with options. They restrict a key, so ignoring them would trust it too much.
            let key = fields.get(2).filter(|_| fields[1] == KEY_TYPE).and_then(|key| BASE64_STANDARD.decode(key).ok());
            key.ok_or_else(|| format!("line {} is not `<name> {KEY_TYPE} <key>`", index + 1))
        });
        Ok(Self(keys.collect::<Result<_, _>>()?))
    }

    /// Whether a trusted key signed this tag object.
    pub(super) fn has_signed(&self, tag: &str) -> bool {
        self.verify(tag).is_some()
    }

    fn verify(&self, tag: &str) -> Option<()> {
        let (message, rest) = tag.rsplit_once(ARMOR_BEGIN)?;
        let (armoured, _) = rest.split_once(ARMOR_END)?;
        let bytes = BASE64_STANDARD.decode(armoured.replace('\n', "")).ok()?;
        // The magic string is followed by the format version, 1.
        let mut fields = Fields(bytes.strip_prefix(MAGIC)?.strip_prefix(&1_u32.to_be_bytes())?);
        let (key, namespace, reserved) = (fields.next()?, fields.next()?, fields.next()?);
        let (hash_name, signature) = (fields.next()?, fields.next()?);
        if namespace != b"git" || !self.0.iter().any(|trusted| trusted == key) {
            return None;
        }
        let algorithm = match hash_name {
            b"sha256" => &SHA256,
            b"sha512" => &SHA512,
            _ => return None,
        };
        let mut signed_data = MAGIC.to_vec();
        for field in [namespace, reserved, hash_name, digest(algorithm, message.as_bytes()).as_ref()] {
            signed_data.extend(u32::try_from(field.len()).ok()?.to_be_bytes());
            signed_data.extend(field);
        }
        UnparsedPublicKey::new(&ED25519, ed25519_payload(key)?).verify(&signed_data, ed25519_payload(signature)?).ok()
    }
}

/// Returns the payload of a key or signature blob, if its type is Ed25519.
fn ed25519_payload(blob: &[u8]) -> Option<&[u8]> {
    let mut fields = Fields(blob);
    fields.next().filter(|name| *name == KEY_TYPE.as_bytes())?;
    fields.next().filter(|_| fields.0.is_empty())
}

/// Iterates over length-prefixed byte strings.
struct Fields<'a>(&'a [u8]);

impl<'a> Iterator for Fields<'a> {
    type Item = &'a [u8];

    fn next(&mut self) -> Option<&'a [u8]> {
        let (length, rest) = self.0.split_first_chunk()?;
        let length = usize::try_from(u32::from_be_bytes(*length)).ok()?;
        let (field, rest) = rest.split_at_checked(length)?;
        self.0 = rest;
        Some(field)
    }
}
