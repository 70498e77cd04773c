use super::*;

#[test]
fn object_meta_sets_name_and_namespace() {
    let metadata = object_meta("team", DEFAULT_ACCOUNT);
    assert_eq!((metadata.namespace.as_deref(), metadata.name.as_deref()), (Some("team"), Some("default")));
}
