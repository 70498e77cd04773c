//! Key files, and what a signature is for.

use super::*;
use std::fs::{self, Permissions};
use std::os::unix::fs::{PermissionsExt, symlink};

#[test]
fn a_signature_holds_for_its_role_its_purpose_and_its_payload() {
    let key = SigningKey::from_seed(Role::Service, &[7; 32]);
    let (public, signature) = (key.public_key(), key.sign("purpose", b"payload"));
    assert!(public.verifies(Role::Service, "purpose", b"payload", &signature));
    assert!(!public.verifies(Role::Activation, "purpose", b"payload", &signature));
    assert!(!public.verifies(Role::Service, "purposep", b"ayload", &signature));
    assert!(!public.verifies(Role::Service, "purpose", b"payload", &signature[1..]));
    assert_ne!(IdentityId::of(Role::Service, &public), IdentityId::of(Role::Odin, &public));
    assert_eq!(key.id().to_string().parse(), Ok(key.id()));
    assert!(!format!("{key:?}").contains("0707"));
}

#[test]
fn a_key_file_opens_again_and_is_never_written_over() {
    let directory = tempfile::tempdir().unwrap();
    let path = directory.path().join("presence.cc");
    let key = SigningKey::create(&path, Role::Service).unwrap();
    assert_eq!(path.metadata().unwrap().mode() & 0o7777, 0o600);
    assert_eq!(SigningKey::open(&path, Role::Service).unwrap().id(), key.id());
    assert!(matches!(SigningKey::open(&path, Role::Idunn), Err(KeyFileError::Malformed { .. })));
    assert!(matches!(SigningKey::create(&path, Role::Service), Err(KeyFileError::Exists(_))));
    assert_eq!(SigningKey::open(&path, Role::Service).unwrap().id(), key.id());
}

#[test]
fn a_key_that_others_could_read_is_refused() {
    let directory = tempfile::tempdir().unwrap();
    let (path, other) = (directory.path().join("key.cc"), directory.path().join("other.cc"));
    SigningKey::create(&path, Role::Service).unwrap();
    let refusal = |path: &Path| SigningKey::open(path, Role::Service).unwrap_err().to_string();

    fs::set_permissions(&path, Permissions::from_mode(0o640)).unwrap();
    assert!(refusal(&path).ends_with("others may open it; make its mode 0600, and a new key if they did"));
    fs::set_permissions(&path, Permissions::from_mode(0o400)).unwrap();
    fs::hard_link(&path, &other).unwrap();
    assert!(refusal(&path).ends_with("it has more than one name; remove the other hard links"));
    fs::remove_file(&other).unwrap();
    symlink(&path, &other).unwrap();
    assert!(refusal(&other).starts_with("cannot read"));
    assert!(SigningKey::open(&path, Role::Service).is_ok());
}
