//! Verifies the signatures of a Debian mirror's `InRelease` file with gpgv.

use super::KernelMirror;
use crate::{Error, files, program};
use std::fs;
use std::io::ErrorKind;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

/// The public keys of the security archives of Debian 12 and 13, from the package `debian-archive-keyring`.
const BUILT_IN_KEYS: &[u8] = include_bytes!("debian-security.gpg");

/// The status codes with which gpgv reports an altered or malformed message.
const REJECTING_CODES: [&str; 5] = ["BADSIG", "BADARMOR", "ERROR", "NODATA", "UNEXPECTED"];

/// The keys that may sign a mirror.
pub(super) enum Keyring {
    /// The path is absolute, because gpgv would look for a relative one in its home directory.
    File(PathBuf),
    /// The built-in keys, and the host's copy of Debian's keyring if it has one. Either can be the newer one.
    Debian(Option<PathBuf>),
}

impl Keyring {
    pub(super) fn find(mirror: &KernelMirror) -> Result<Self, Error> {
        let is_default = mirror.keyring == KernelMirror::default().keyring;
        match fs::canonicalize(&mirror.keyring) {
            Ok(path) if is_default => Ok(Self::Debian(Some(path))),
            Ok(path) => Ok(Self::File(path)),
            Err(error) if is_default && error.kind() == ErrorKind::NotFound => Ok(Self::Debian(None)),
            Err(error) => {
                Err(Error::Kernel(format!("cannot read {}: {error}; check --kernel-keyring", mirror.keyring.display())))
            }
        }
    }

    /// Returns the signed text of the file `signed`.
    pub(super) fn verify(&self, signed: &Path, work_dir: &Path, timeout: Duration) -> Result<String, Error> {
        let (keyrings, name) = match self {
            Self::File(path) => (vec![path.clone()], path.display().to_string()),
            Self::Debian(installed) => {
                let path = work_dir.join("keyring.gpg");
                files::write_atomically(&path, &[BUILT_IN_KEYS])?;
                let path = std::path::absolute(&path).map_err(Error::file("resolve", &path))?;
                let name = "the built-in keys of Debian's security archive";
                match installed {
                    Some(installed) => (vec![installed.clone(), path], format!("{} or {name}", installed.display())),
                    None => (vec![path], name.to_owned()),
                }
            }
        };
        let text_file = files::temp_path(work_dir);
        let mut gpgv = Command::new("gpgv");
        for keyring in keyrings {
            gpgv.arg("--keyring").arg(keyring);
        }
        gpgv.args(["--status-fd", "1", "--output"]).arg(&text_file).arg(signed);
        let output = program::run_to_end(&mut gpgv, work_dir, timeout)?;
        match output.failure {
            Some(detail) if !lacks_only_further_keys(&output.stdout) => Err(Error::Kernel(format!(
                "the mirror's signature does not verify with {name}; update debian-archive-keyring, set \
                 --kernel-keyring or use another mirror: {detail}"
            ))),
            _ => fs::read_to_string(&text_file).map_err(Error::file("read", &text_file)),
        }
    }
}

/// Whether gpgv's status output shows one message with a good signature, and a further signature by an unknown key.
/// gpgv fails in that case, but Debian also signs a suite with the key of the next release, which older keyrings lack.
fn lacks_only_further_keys(status: &str) -> bool {
    let codes: Vec<_> = status.lines().filter_map(|line| line.strip_prefix("[GNUPG:] ")?.split(' ').next()).collect();
    let message_count = codes.iter().filter(|code| **code == "PLAINTEXT").count();
    message_count == 1
        && ["GOODSIG", "VALIDSIG", "NO_PUBKEY"].iter().all(|code| codes.contains(code))
        && !REJECTING_CODES.iter().any(|code| codes.contains(code))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn one_good_signature_of_the_only_message_is_enough() {
        for (codes, expected) in [
            ("PLAINTEXT NEWSIG GOODSIG VALIDSIG NEWSIG ERRSIG NO_PUBKEY", true),
            ("PLAINTEXT NEWSIG ERRSIG NO_PUBKEY NEWSIG ERRSIG NO_PUBKEY", false),
            ("PLAINTEXT NEWSIG ERRSIG NO_PUBKEY NEWSIG GOODSIG VALIDSIG NEWSIG BADSIG", false),
            ("PLAINTEXT NEWSIG REVKEYSIG VALIDSIG NEWSIG ERRSIG NO_PUBKEY", false),
            ("PLAINTEXT NEWSIG GOODSIG VALIDSIG PLAINTEXT NEWSIG ERRSIG NO_PUBKEY", false),
            ("PLAINTEXT NEWSIG GOODSIG VALIDSIG NEWSIG ERRSIG NO_PUBKEY ERROR", false),
            ("PLAINTEXT NEWSIG GOODSIG VALIDSIG", false),
        ] {
            let status: String = codes.split(' ').map(|code| format!("[GNUPG:] {code} 1\n")).collect();
            assert_eq!(lacks_only_further_keys(&status), expected, "{codes}");
        }
    }
}
