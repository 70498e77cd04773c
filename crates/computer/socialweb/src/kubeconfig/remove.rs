//! Removes the entries of a deleted cluster from a user's kubeconfig files.

use super::merge::{decode, edit_file, parse};
use anyhow::Result;
use std::path::{Path, PathBuf};
use yaml_serde::Value;

/// Identifies the kubeconfig entries of one cluster.
pub(crate) struct ClusterIdentity<'a> {
    /// The cluster's `status.url`.
    pub(crate) url: &'a str,
    /// The name that `cluster kubeconfig` gives the context.
    pub(crate) context: &'a str,
    pub(crate) logical_cluster: &'a str,
}

impl ClusterIdentity<'_> {
    /// Whether an entry of `clusters` refers to this cluster. A URL without a path is shared by all clusters of a
    /// server, and by other distributions on the same address. The entry must then also have one of the names that a
    /// merge chooses, and one of the `contexts` must give it the user that a merge adds.
    fn matches(&self, entry: &Value, contexts: &[Value]) -> bool {
        let server = entry["cluster"]["server"].as_str().unwrap_or_default().trim_end_matches('/');
        let Some((origin, _)) = self.url.split_once("/clusters/") else { return false };
        let with_host = format!("{}@{}", self.context, origin.trim_start_matches("https://"));
        let has_own_name = [self.context, self.logical_cluster, &with_host].iter().any(|name| entry["name"] == *name);
        let has_own_user = contexts.iter().map(|context| &context["context"]).any(|context| {
            let user = context["user"].as_str().and_then(|user| user.split_once('@'));
            context["cluster"] == entry["name"]
                && matches!(user, Some(("admin" | "owner", cluster)) if entry["name"] == cluster)
        });
        server == self.url || (server == origin && has_own_name && has_own_user)
    }
}

/// The files that kubectl reads: those in `KUBECONFIG`, or else `~/.kube/config`.
pub(crate) fn default_files() -> Vec<PathBuf> {
    match std::env::var_os("KUBECONFIG").filter(|list| !list.is_empty()) {
        Some(list) => std::env::split_paths(&list).collect(),
        None => crate::paths::home().map(|home| home.join(".kube").join("config")).into_iter().collect(),
    }
}

/// Removes the cluster's entries from a file, and returns the names of the removed contexts. A file without such entries
/// is not written.
pub(crate) fn remove_from_file(path: &Path, cluster: &ClusterIdentity<'_>) -> Result<Vec<String>> {
    if !path.is_file() {
        return Ok(Vec::new());
    }
    edit_file(path, |existing| {
        let mut config = parse(&decode(existing)?)?;
        match remove(&mut config, cluster) {
            Some(contexts) => Ok((Some(gateway_protocol::kubeconfig::to_yaml(config)?), contexts)),
            None => Ok((None, Vec::new())),
        }
    })
}

/// Removes the cluster, its contexts, and the users that no other context has. Returns the names of the contexts, or
/// `None` if `config` does not have the cluster.
fn remove(config: &mut Value, cluster: &ClusterIdentity<'_>) -> Option<Vec<String>> {
    let all_contexts = config["contexts"].as_sequence().cloned().unwrap_or_default();
    let clusters = extract(config, "clusters", |entry| cluster.matches(entry, &all_contexts));
    if clusters.is_empty() {
        return None;
    }
    let contexts = extract(config, "contexts", |context| {
        clusters.iter().any(|cluster| cluster["name"] == context["context"]["cluster"])
    });
    let remaining_contexts = config["contexts"].as_sequence().cloned().unwrap_or_default();
    let is_used =
        |user: &Value, contexts: &[Value]| contexts.iter().any(|context| context["context"]["user"] == user["name"]);
    extract(config, "users", |user| is_used(user, &contexts) && !is_used(user, &remaining_contexts));
    // Selecting another context would send the user's next command to an unexpected cluster.
    if contexts.iter().any(|context| context["name"] == config["current-context"]) {
        config["current-context"] = "".into();
    }
    Some(contexts.iter().filter_map(|context| context["name"].as_str()).map(str::to_owned).collect())
}

/// Takes the matching entries out of a list.
fn extract(config: &mut Value, list: &str, matches: impl Fn(&Value) -> bool) -> Vec<Value> {
    let entries = config[list].as_sequence_mut().expect("`parse` makes every list a sequence");
    entries.extract_if(.., |entry| matches(entry)).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    const DEV: ClusterIdentity<'_> = ClusterIdentity {
        url: "https://a.example:6443/clusters/dev-0123abcd",
        context: "dev",
        logical_cluster: "dev-0123abcd",
    };

    #[test]
    fn only_entries_of_the_deleted_cluster_match() {
        for (name, server, expected) in [
            ("renamed", DEV.url, true),
            ("dev", "https://a.example:6443", true),
            ("dev-0123abcd", "https://a.example:6443/", true),
            ("dev@a.example:6443", "https://a.example:6443", true),
            ("prod", "https://a.example:6443", false),
            ("dev", "https://b.example:6443", false),
            ("dev", "https://a.example:6443/clusters/dev-ffffffff", false),
            ("dev", "https://a.example:6443/clusters/root", false),
        ] {
            let entry = yaml_serde::from_str(&format!("{{name: '{name}', cluster: {{server: '{server}'}}}}"));
            let context = yaml_serde::from_str(&format!("context: {{cluster: '{name}', user: 'admin@{name}'}}"));
            assert_eq!(DEV.matches(&entry.unwrap(), &[context.unwrap()]), expected, "{name} {server}");
        }
    }

    #[test]
    fn another_distribution_with_the_same_name_and_address_stays() {
        let directory = tempfile::tempdir().unwrap();
        let file = directory.path().join("config");
        let other = "clusters: [{name: dev, cluster: {server: 'https://a.example:6443'}}]
users: [{name: dev, user: {token: only-copy}}]
contexts: [{name: dev, context: {cluster: dev, user: dev}}]
current-context: ''";
        for user in ["admin", "owner"] {
            std::fs::write(&file, other).unwrap();
            let settings = serde_json::json!({});
            let generated = crate::kubeconfig::render_with_user("dev", "https://a.example:6443", "CA", user, settings);
            crate::kubeconfig::merge_into_file(&file, &generated).unwrap();
            assert_eq!(remove_from_file(&file, &DEV).unwrap(), ["dev@a.example:6443"]);
            assert_eq!(parse(&std::fs::read_to_string(&file).unwrap()).unwrap(), parse(other).unwrap());
        }
    }

    #[test]
    fn shared_users_stay_and_an_unrelated_file_is_not_rewritten() {
        let directory = tempfile::tempdir().unwrap();
        let file = directory.path().join("config");
        assert!(remove_from_file(&file, &DEV).unwrap().is_empty() && !file.exists());
        let unrelated = "# A comment.
clusters: [{name: work, cluster: {server: 'https://work.invalid'}}]
users: [{name: me, user: {}}, {name: unused, user: {}}]
contexts: [{name: work, context: {cluster: work, user: me}}]
current-context: ''";
        std::fs::write(&file, unrelated).unwrap();
        assert!(remove_from_file(&file, &DEV).unwrap().is_empty());
        assert_eq!(std::fs::read_to_string(&file).unwrap(), unrelated);

        let with_shared_user =
            unrelated.replace("contexts: [", "contexts: [{name: mine, context: {cluster: dev, user: me}}, ");
        std::fs::write(&file, with_shared_user).unwrap();
        let generated = crate::kubeconfig::render_with_user("dev", DEV.url, "CA", "admin", serde_json::json!({}));
        crate::kubeconfig::merge_into_file(&file, &generated).unwrap();
        assert_eq!(remove_from_file(&file, &DEV).unwrap(), ["mine", "dev"]);
        assert_eq!(parse(&std::fs::read_to_string(&file).unwrap()).unwrap(), parse(unrelated).unwrap());
    }
}
