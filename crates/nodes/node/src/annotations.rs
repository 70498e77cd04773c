//! Reads the annotations of [`node_api::apps`]. The API server does not validate their values.

use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;

const MAX_NAME_BYTES: usize = 253;
const MAX_LABEL_BYTES: usize = 63;

pub(crate) fn get<'a>(metadata: &'a ObjectMeta, key: &str) -> Option<&'a str> {
    metadata.annotations.as_ref()?.get(key).map(String::as_str)
}

pub(crate) fn is_true(metadata: &ObjectMeta, key: &str) -> bool {
    get(metadata, key) == Some("true")
}

/// Returns the valid host names that an annotation lists. They may have underscores.
pub(crate) fn host_names<'a>(metadata: &'a ObjectMeta, key: &str) -> Vec<&'a str> {
    let names = node_api::apps::names(get(metadata, key).unwrap_or_default());
    names.filter(|name| name.len() <= MAX_NAME_BYTES && name.split('.').all(is_label)).collect()
}

fn is_label(label: &str) -> bool {
    let is_allowed = |byte: u8| byte.is_ascii_alphanumeric() || matches!(byte, b'-' | b'_');
    (1..=MAX_LABEL_BYTES).contains(&label.len()) && label.bytes().all(is_allowed)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn invalid_host_names_are_skipped() {
        let list = format!("db, my_db.internal,,..,a/b,a?b,{},{}a", "a".repeat(64), "a.".repeat(127));
        let metadata = ObjectMeta { annotations: Some([("key".to_owned(), list)].into()), ..ObjectMeta::default() };
        assert_eq!(host_names(&metadata, "key"), ["db", "my_db.internal"]);
    }
}
