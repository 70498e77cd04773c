//! Tests of key file checks and of domain separation: a key's signatures and fingerprint are valid for only one `Role`,
//! such as a service, one of its processes (`Instance`), the deployment daemon (`Idunn`) or the discovery service
//! (`Odin`).

use super::*;
use std::fs::{self, Permissions};
use std::os::unix::fs::{PermissionsExt, symlink};

#[test]
fn signature_is_bound_to_role_purpose_and_payload() {
    let key = SigningKey::from_seed(Role::Service, &[7; 32]);
    let (public_key, signature) = (key.public_key(), key.sign("purpose", b"payload"));
    assert!(public_key.verifies(Role::Service, "purpose", b"payload", &signature));
    assert!(!public_key.verifies(Role::Instance, "purpose", b"payload", &signature));
    assert!(!public_key.verifies(Role::Service, "purposep", b"ayload", &signature));
    assert!(!public_key.verifies(Role::Service, "purpose", b"payload", &signature[1..]));
    assert_ne!(IdentityId::of(Role::Service, &public_key), IdentityId::of(Role::Odin, &public_key));
    assert_eq!(key.id().to_string().parse(), Ok(key.id()));
    // The debug output must not reveal the seed.
    assert!(!format!("{key:?}").contains("0707"));
}

#[test]
fn key_file_round_trips_and_is_never_overwritten() {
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
    let (path, link) = (directory.path().join("key.cc"), directory.path().join("other.cc"));
    SigningKey::create(&path, Role::Service).unwrap();
    let open_error = |path: &Path| SigningKey::open(path, Role::Service).unwrap_err().to_string();

    fs::set_permissions(&path, Permissions::from_mode(0o640)).unwrap();
    assert!(
        open_error(&path).ends_with("others may open it; set its mode to 0600, and replace the key if it was exposed")
    );
    fs::set_permissions(&path, Permissions::from_mode(0o400)).unwrap();
    fs::hard_link(&path, &link).unwrap();
    assert!(open_error(&path).ends_with("it has more than one name; remove the other hard links"));
    fs::remove_file(&link).unwrap();
    symlink(&path, &link).unwrap();
    assert!(open_error(&link).starts_with("cannot read"));
    assert!(SigningKey::open(&path, Role::Service).is_ok());
}
