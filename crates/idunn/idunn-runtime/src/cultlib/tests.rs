//! Tests of CultLib's key files and trust anchors.

use super::*;
use crate::{Name, TrustAnchor};

#[test]
fn key_file_is_bound_to_its_host_and_role() {
    let file = encode_key(Role::Service, &[7; 32], "host-a").unwrap();
    let key = decode_key(&file, Role::Service, "host-a").unwrap();
    assert_eq!(key.id(), SigningKey::from_seed(Role::Service, &[7; 32]).id());
    assert!(decode_key(&file, Role::Service, "host-b").unwrap_err().to_string().contains("another /etc/machine-id"));
    assert!(decode_key(&file, Role::Odin, "host-a").unwrap_err().to_string().contains("another role"));
    assert!(decode_key(&file[..file.len() - 1], Role::Service, "host-a").is_err());
}

#[test]
fn anchors_round_trip_in_both_encodings() {
    let directory = tempfile::tempdir().unwrap();
    let path = directory.path().join("key.cc");
    let key = SigningKey::create(&path, Role::Service).unwrap();
    let key_file = fs::read(path).unwrap();
    assert!(!is_key_file(&key_file));
    let file = cultcache::Snapshot::parse(&anchor_file(&key_file, Role::Service).unwrap()).unwrap();
    let target: Name = "lantern".parse().unwrap();
    let anchor = parse_service_anchor(&file, target.clone(), target).unwrap();
    assert_eq!(anchor.signer, key.id());

    let published = cultcache::encode(&PublishedAnchor::from(anchor.clone())).unwrap();
    assert_ne!(published, anchor.bytes());
    assert_eq!(cultcache::decode::<TrustAnchor>(&published).unwrap(), anchor);
    cultcache::decode::<PublishedAnchor>(&anchor.bytes()).unwrap();
}
