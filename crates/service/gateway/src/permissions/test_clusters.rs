//! Confines the action `test` to *test clusters*: the temporary clusters that the token has created.
//!
//! The tokens from one rule share their test clusters, so that a later job of a pipeline can use or delete one.

use super::{Action, Permissions, is_upload, matches_any, pushed_name};
use crate::auth::Caller;
use crate::cluster::name_of;
use crate::registry::tokens::public_id;
use crate::sessions::Session;
use crate::{ErrorKind, Result};
use api::Cluster;
use gateway_protocol::tokens::{LOADED_IMAGE_PREFIX, cluster_of_loaded_image};
use http::Method;

const MAX_NAME_BYTES: usize = 63;
/// The start of a generated name, unless a pattern has another.
pub(crate) const DEFAULT_NAME_PREFIX: &str = "test-";
/// The start of `issued_by` in the certificates of all tokens.
pub(crate) const TOKEN_ISSUER_PREFIX: &str = "token ";

impl Permissions {
    /// Returns the rights that an exchanged token keeps after its hour.
    pub(crate) fn for_cleanup(&self) -> Self {
        Self { actions: [Action::Test].into(), clusters: self.clusters.clone(), ..Self::default() }
    }

    /// Returns one name for each cluster pattern. Those from prefixes come first, and end in `suffix`.
    pub(crate) fn candidate_names(&self, suffix: &str) -> Vec<String> {
        let mut names = Vec::new();
        for prefix in self.clusters.iter().filter_map(|pattern| pattern.strip_suffix('*')) {
            let prefix = if prefix.is_empty() { DEFAULT_NAME_PREFIX } else { prefix };
            let mut name = format!("{prefix}{suffix}");
            name.truncate(MAX_NAME_BYTES);
            names.push(name);
        }
        names.extend(self.clusters.iter().filter(|pattern| !pattern.ends_with('*')).cloned());
        names
    }

    /// Whether the action `test` allows a request of the OCI distribution API.
    pub(super) fn may_load_image(&self, method: &Method, path: &str) -> bool {
        let is_loaded_image = path.strip_prefix("/v2/").is_some_and(|name| name.starts_with(LOADED_IMAGE_PREFIX));
        if !self.allows(Action::Test) || !is_loaded_image {
            return false;
        }
        match pushed_name(method, path) {
            Some((repository, tag)) => {
                repository.starts_with(LOADED_IMAGE_PREFIX)
                    && cluster_of_loaded_image(tag).is_some_and(|cluster| self.covers(cluster))
            }
            None => method != Method::DELETE || is_upload(path),
        }
    }

    /// Returns the cluster of the tag that an allowed request writes, if only the action `test` allows it.
    pub(crate) fn loading_cluster<'a>(&self, method: &Method, path: &'a str) -> Option<&'a str> {
        let (repository, tag) = pushed_name(method, path)?;
        if self.allows(Action::Push) && self.may_push(repository, tag) {
            return None;
        }
        cluster_of_loaded_image(tag)
    }

    fn reads_only_test_clusters(&self) -> bool {
        self.allows(Action::Test) && !self.allows(Action::Deploy) && !self.allows(Action::Delete)
    }
}

impl Session {
    /// The value of [`api::expiry::TEST_TOKEN_ANNOTATION`] on the clusters that this token creates.
    pub(crate) fn test_cluster_annotation(&self) -> String {
        format!("{}/{}", self.listed_id(), public_id(self))
    }

    /// The prefix of `issued_by` in the records of this token's certificates. The tokens from a rule have that of the rule.
    pub(crate) fn issuer_prefix(&self) -> String {
        format!("{TOKEN_ISSUER_PREFIX}{} ", self.listed_id())
    }

    /// Returns the ID in the `issued_by` of a certificate, if a token has requested it.
    pub(crate) fn listed_id_in(issued_by: &str) -> Option<&str> {
        issued_by.strip_prefix(TOKEN_ISSUER_PREFIX)?.split(' ').next()
    }

    /// Fails unless this pipeline token may visit a private cluster of its account: one to which it may deploy, or one
    /// of its test clusters.
    pub(crate) fn check_visit(&self, permissions: &Permissions, cluster: &Cluster) -> Result<()> {
        permissions.check_cluster(name_of(cluster))?;
        // The stored permissions of an exchanged token are those of its first hour.
        let may_deploy = permissions.allows(Action::Deploy) && !self.is_only_for_cleanup();
        if may_deploy || (permissions.allows(Action::Test) && self.has_test_cluster(cluster)) {
            return Ok(());
        }
        Err(ErrorKind::Forbidden.with(format!(
            "this token may not deploy to {:?}, and has not created it as a test cluster; use one with --allow deploy",
            name_of(cluster)
        )))
    }

    fn has_test_cluster(&self, cluster: &Cluster) -> bool {
        let Some((listed_id, token_id)) = cluster.test_token().and_then(|ids| ids.split_once('/')) else {
            return false;
        };
        let is_creator = token_id == public_id(self);
        let is_shared = listed_id == self.listed_id() && !self.is_only_for_cleanup();
        (is_creator || is_shared) && cluster.expires_at().is_some()
    }
}

impl Caller {
    /// The caller's credential, if it is a pipeline's token.
    pub(crate) fn token(&self) -> Option<&Session> {
        self.session.as_ref().filter(|session| session.api.is_some())
    }

    /// Fails if the caller is a token, and `cluster` is not one of its test clusters.
    pub(crate) fn check_test_cluster(&self, cluster: &Cluster) -> Result<()> {
        if self.token().is_none_or(|token| token.has_test_cluster(cluster)) {
            return Ok(());
        }
        Err(ErrorKind::Forbidden.with(format!(
            "this token has not created {:?} as a test cluster; create one with `cluster run`, or log in",
            name_of(cluster)
        )))
    }

    /// Fails unless `name` is a test cluster of the caller. A fork may still use the image of a deleted cluster.
    pub(crate) async fn check_image_load(&self, name: &str) -> Result<()> {
        match self.find_cluster(name).await? {
            Some(cluster) => self.check_test_cluster(&cluster),
            None => Err(ErrorKind::Forbidden
                .with(format!("there is no test cluster {name:?}; create it before you load an image"))),
        }
    }

    /// Fails if the caller is a token that may not read `cluster`, although it covers the name.
    pub(crate) fn check_readable(&self, cluster: &Cluster) -> Result<()> {
        if self.permissions().is_some_and(Permissions::reads_only_test_clusters) {
            return self.check_test_cluster(cluster);
        }
        Ok(())
    }

    /// Returns a cluster that the caller may copy to a temporary one. A token's cluster patterns are not enough, because
    /// the kubeconfig of the copy reads all of its secrets.
    pub(crate) async fn temporary_fork_source(&self, name: &str) -> Result<Cluster> {
        let source = self.fork_source(name).await?;
        let is_listed = self.permissions().is_none_or(|permissions| matches_any(&permissions.fork_sources, name));
        if is_listed || self.check_test_cluster(&source).is_ok() {
            return Ok(source);
        }
        Err(super::fork_refusal(name))
    }

    /// Fails if the caller is a token, and `cluster` is a test cluster.
    pub(crate) fn check_expiry_change(&self, cluster: &Cluster) -> Result<()> {
        if self.token().is_some() && cluster.test_token().is_some() {
            return Err(ErrorKind::Forbidden.with("no token may change the expiry of a test cluster; omit the expiry"));
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use api::expiry::{EXPIRES_AT_ANNOTATION, TEST_TOKEN_ANNOTATION};
    use serde_json::{Value, json};

    fn permissions(fields: Value) -> Permissions {
        serde_json::from_value(fields).unwrap()
    }

    /// Returns a token from the rule `rule`. Each ID repeats its character.
    fn token(rule: &str, id: &str, cleanup_only_from: Option<&str>) -> Session {
        let scope = json!({"name": "ci", "permissions": {}, "rule_id": rule.repeat(64), "cleanup_only_from": cleanup_only_from});
        let time = "2026-01-01T00:00:00Z";
        let mut token: Session = serde_json::from_value(json!({
            "did": "did:web:a.test", "session_epoch": "", "kind": "Token", "created_at": time, "expires_at": time,
            "api": scope,
        }))
        .unwrap();
        token.path = id.repeat(64);
        token
    }

    #[test]
    fn a_test_cluster_expires_and_belongs_to_its_rule() {
        let past = Some("2026-01-01T00:00:00Z");
        let mut cluster = Cluster::default();
        let creator = token("a", "1", None);
        let mut annotate = |key: &str, value: String| {
            assert!(!creator.has_test_cluster(&cluster), "without {key}");
            cluster.metadata.annotations.get_or_insert_default().insert(key.to_owned(), value);
        };
        annotate(TEST_TOKEN_ANNOTATION, creator.test_cluster_annotation());
        annotate(EXPIRES_AT_ANNOTATION, "2026-01-02T00:00:00Z".to_owned());
        for (rule, id, cleanup_only_from, expected) in [
            ("a", "1", None, true),
            ("a", "2", None, true),
            ("b", "2", None, false),
            ("a", "1", past, true),
            ("a", "2", past, false),
        ] {
            assert_eq!(token(rule, id, cleanup_only_from).has_test_cluster(&cluster), expected, "{rule} {id}");
        }
    }

    #[test]
    fn a_token_visits_the_clusters_of_its_deployments_and_of_its_own_tests() {
        let mut cluster = Cluster::default();
        cluster.metadata.name = Some("ci-1".to_owned());
        let annotations = [
            (TEST_TOKEN_ANNOTATION.to_owned(), token("a", "1", None).test_cluster_annotation()),
            (EXPIRES_AT_ANNOTATION.to_owned(), "2026-01-02T00:00:00Z".to_owned()),
        ];
        cluster.metadata.annotations = Some(annotations.into());
        let past = Some("2026-01-01T00:00:00Z");
        for (visitor, action, pattern, expected) in [
            (token("a", "1", None), "test", "ci-*", true),
            (token("a", "1", past), "test", "ci-*", true),
            (token("b", "2", None), "test", "ci-*", false),
            (token("b", "2", None), "deploy", "ci-*", true),
            (token("b", "2", None), "deploy", "pr-*", false),
            (token("b", "2", past), "deploy", "ci-*", false),
            (token("b", "2", None), "delete", "ci-*", false),
        ] {
            let permissions = permissions(json!({"actions": [action], "clusters": [pattern]}));
            assert_eq!(visitor.check_visit(&permissions, &cluster).is_ok(), expected, "{action} {pattern}");
        }
    }

    #[test]
    fn each_candidate_is_a_valid_name_that_the_token_covers() {
        let long_prefix = "x".repeat(62);
        let token = permissions(json!({"clusters": ["*", "a", "ci-*", format!("{long_prefix}*")]}));
        assert_eq!(token.candidate_names("1f"), ["test-1f", "ci-1f", format!("{long_prefix}1").as_str(), "a"]);
    }

    #[test]
    fn a_token_loads_images_only_for_its_clusters() {
        let token = permissions(json!({"actions": ["test"], "clusters": ["ci-*"]}));
        for (method, path, is_allowed) in [
            (Method::POST, "socialweb-test/shop/blobs/uploads/", true),
            (Method::PUT, "socialweb-test/shop/manifests/ci-1.0a", true),
            (Method::PUT, "socialweb-test/shop/manifests/prod.0a", false),
            (Method::PUT, "socialweb-test/shop/manifests/latest", false),
            (Method::PUT, "socialweb-test/manifests/ci-1.0a", false),
            (Method::DELETE, "socialweb-test/shop/manifests/ci-1.0a", false),
            (Method::PUT, "shop/manifests/ci-1.0a", false),
            (Method::GET, "shop/manifests/1", false),
            (Method::GET, "_catalog", false),
        ] {
            let result = token.check_registry_request(&method, &format!("/v2/{path}"));
            assert_eq!(result.is_ok(), is_allowed, "{method} {path}");
        }
        let deployer = permissions(json!({"actions": ["deploy"], "clusters": ["ci-*"]}));
        assert!(!deployer.may_load_image(&Method::POST, "/v2/socialweb-test/shop/blobs/uploads/"));
    }
}
