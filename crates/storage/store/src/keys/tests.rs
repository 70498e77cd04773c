use super::*;

#[test]
fn a_key_leads_back_to_its_kind_and_its_cluster() {
    for kind in KeyKind::ALL.iter().copied() {
        let key = kind.example("a");
        assert_eq!(KeyKind::of(key.as_bytes()), Some(kind));
        assert_eq!(kind.cluster_of(key.as_bytes()), kind.has_cluster().then_some("a"), "{kind:?}");
    }
    for key in ["r/core/secrets/a/b/c", "lc/a/b", "ip/a", "tenancy/lc/a/nodes/b", "cloud/ledger-2", "\0encryption"] {
        assert_eq!(KeyKind::of(key.as_bytes()), None, "{key}");
    }
    assert_eq!(KeyKind::of(b"tenancy/lc/a/clusters/nodes"), Some(KeyKind::AccountCluster));
    assert_eq!(KeyKind::ClusterSecret.vault_path(), "clusters/");
}

#[test]
fn each_declared_behaviour_is_one_that_the_pattern_allows() {
    for kind in KeyKind::ALL.iter().copied() {
        let Declaration { suffix, encryption, fork, in_place, deletion, .. } = kind.declaration();
        if !kind.has_cluster() {
            assert_eq!((fork, in_place, deletion), (Fork::Omitted, InPlace::Kept, Deletion::Kept), "{kind:?}");
        }
        if deletion == Deletion::Purged {
            assert!(suffix.is_some_and(|suffix| suffix.starts_with('/')), "{kind:?}");
        }
        // A restore in place stages the derived values under keys that are not encrypted.
        if in_place == InPlace::Derived {
            assert_eq!(encryption, Encryption::Plain, "{kind:?}");
        }
    }
}

/// Encryption, a drill and a purge select keys by their prefix.
#[test]
fn a_behaviour_that_applies_to_a_prefix_is_declared_for_all_kinds_below_it() {
    for outer in KeyKind::ALL.iter().map(|kind| kind.declaration()) {
        for inner in KeyKind::ALL.iter().map(|kind| kind.declaration()) {
            if !inner.prefix.starts_with(outer.prefix) {
                continue;
            }
            if outer.encryption == Encryption::Encrypted {
                assert_eq!(inner.encryption, Encryption::Encrypted, "{inner:?}");
            }
            if outer.backup == Backup::NotInDrill {
                assert_eq!(inner.backup, Backup::NotInDrill, "{inner:?}");
            }
            if outer.deletion == Deletion::Purged {
                assert_eq!(inner.deletion, Deletion::Purged, "{inner:?}");
            }
        }
    }
}
