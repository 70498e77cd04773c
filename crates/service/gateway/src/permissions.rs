//! Decides what a token may do. A token reaches only the routes that [`required`] lists.
//!
//! A token may read the clusters that it covers, unless [`test_clusters`] confines it further. Each listed method must
//! find its clusters through [`Caller::cluster`](crate::auth::Caller::cluster) or
//! [`Caller::clusters`](crate::auth::Caller::clusters), which apply that limit.

pub(crate) mod test_clusters;

use crate::{Error, ErrorKind, Result};
use apimachinery::validation::dns1123_label;
use http::Method;
use serde::{Deserialize, Serialize};
use std::collections::BTreeSet;

const MAX_PATTERNS: usize = 32;
const MAX_IMAGE_PATTERN_BYTES: usize = 400;
/// The prefix of the tags that `deploy` derives from a digest. No release is resolved through them.
pub(crate) const DEPLOYMENT_TAG_PREFIX: &str = "deploy-";

/// A kind of change that a token may make.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub(crate) enum Action {
    /// Deploy and roll back apps, and create their clusters.
    Deploy,
    /// Delete apps and clusters.
    Delete,
    /// Push and pull images.
    Push,
    /// Create test clusters, get their kubeconfigs, load images into them, and wake and delete them.
    Test,
}

/// A protection of copies that a token may lift, in those that it creates and in the previews that it covers.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub(crate) enum Opening {
    /// Admit all visitors.
    Public,
    /// Open outside connections.
    Outbound,
    /// Run the CronJobs.
    CronJobs,
}

/// The condition under which a token may call a route.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Requirement {
    AnyToken,
    Action(Action),
    /// The action, or [`Action::Test`]. The method checks which one applies to its cluster.
    ActionOrTest(Action),
    /// Any [`Opening`]. The method checks those that its input needs.
    Opening,
    /// No token may call it, because it creates a cluster without an expiry.
    Expiry,
}

fn required(nsid: &str) -> Option<Requirement> {
    let method = nsid.strip_prefix("computer.socialweb.gateway.");
    match method.or_else(|| nsid.strip_prefix("com.publicdomainrelay.temp.cluster."))? {
        "getSession" | "getCluster" | "listClusters" | "listClusterDetails" => Some(Requirement::AnyToken),
        "getRollout" | "listApps" | "getApp" | "getAppLogs" | "getAppCommand" => Some(Requirement::AnyToken),
        "deployImage" | "deployProject" | "rollbackApp" => Some(Requirement::Action(Action::Deploy)),
        // A deployment can run any command in an app too.
        "startAppCommand" | "stopAppCommand" => Some(Requirement::Action(Action::Deploy)),
        "deleteApp" => Some(Requirement::Action(Action::Delete)),
        "deleteCluster" => Some(Requirement::ActionOrTest(Action::Delete)),
        "createTemporaryCluster" | "wakeCluster" => Some(Requirement::Action(Action::Test)),
        "getKubeconfig" | "listKubeconfigs" | "revokeKubeconfig" => Some(Requirement::Action(Action::Test)),
        "createCluster" | "forkCluster" => Some(Requirement::Expiry),
        "getAccessPolicy" => Some(Requirement::AnyToken),
        "updateClusterAccess" => Some(Requirement::Opening),
        "createVisitToken" => Some(Requirement::ActionOrTest(Action::Deploy)),
        "listImages" => Some(Requirement::Action(Action::Push)),
        _ => None,
    }
}

/// The rights of a token. A *pattern* is a name, or a prefix that is followed by `*`.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub(crate) struct Permissions {
    actions: BTreeSet<Action>,
    /// The patterns of the clusters that the token may read and act on.
    clusters: BTreeSet<String>,
    /// The patterns of further clusters that a deployment or a test cluster may copy.
    fork_sources: BTreeSet<String>,
    /// The patterns of the `REPOSITORY:TAG` that the token may push.
    images: BTreeSet<String>,
    /// These are not actions, so that a release without them can read the token.
    #[serde(skip_serializing_if = "BTreeSet::is_empty")]
    opens: BTreeSet<Opening>,
}

impl Permissions {
    pub(crate) fn validate(&self) -> Result<()> {
        if self.clusters.len() + self.fork_sources.len() + self.images.len() > MAX_PATTERNS {
            return Err(Error::invalid(format!("a token can name at most {MAX_PATTERNS} clusters and images")));
        }
        if !self.clusters.iter().chain(&self.fork_sources).all(|pattern| is_pattern(pattern)) {
            return Err(Error::invalid("name each cluster as in staging, or a prefix as in pr-*, or all with *"));
        }
        if !self.images.iter().all(|pattern| is_image_pattern(pattern)) {
            return Err(Error::invalid("name each image as in shop:1, or a prefix as in shop:pr-*, or all with *"));
        }
        if self.actions.contains(&Action::Push) == self.images.is_empty() {
            return Err(Error::invalid(
                "the action push and the images that it applies to, such as shop:*, need each other",
            ));
        }
        let only_pushes = self.actions == BTreeSet::from([Action::Push]);
        if self.clusters.is_empty() && !only_pushes {
            return Err(Error::invalid("name the clusters that the token may use, such as pr-*, or all with *"));
        }
        if !self.fork_sources.is_empty() && !self.allows(Action::Deploy) && !self.allows(Action::Test) {
            return Err(Error::invalid("only a token with the action deploy or test can fork a cluster"));
        }
        if !self.opens.is_empty() && !self.allows(Action::Deploy) && !self.allows(Action::Test) {
            return Err(Error::invalid("only a token with the action deploy or test can open a copy"));
        }
        Ok(())
    }

    /// Checks the route with this NSID, or a route that has none.
    pub(crate) fn check_route(&self, nsid: Option<&str>) -> Result<()> {
        match nsid.and_then(required) {
            Some(Requirement::AnyToken) => Ok(()),
            Some(Requirement::ActionOrTest(_)) if self.allows(Action::Test) => Ok(()),
            Some(Requirement::Action(action) | Requirement::ActionOrTest(action)) => self.check_action(action),
            Some(Requirement::Opening) if !self.opens.is_empty() => Ok(()),
            Some(Requirement::Opening) => Err(ErrorKind::Forbidden
                .with("no token may do this without --allow public, outbound or cronjobs; create one, or log in")),
            Some(Requirement::Expiry) => Err(ErrorKind::Forbidden.with(
                "no token may do this without an expiry; pass --expires-after, with a token that has --allow test",
            )),
            None => Err(ErrorKind::Forbidden.with("no token may do this; log in with `socialweb login`")),
        }
    }

    /// Checks a request of the OCI distribution API.
    pub(crate) fn check_registry_request(&self, method: &Method, path: &str) -> Result<()> {
        if self.may_load_image(method, path) {
            return Ok(());
        }
        self.check_action(Action::Push)?;
        if let Some((repository, reference)) = pushed_name(method, path)
            && !self.may_push(repository, reference)
        {
            return Err(
                ErrorKind::Forbidden.with("this token may not push to this name; see its images in `token list`")
            );
        }
        // Any cluster of the account may run the image.
        if method == Method::DELETE && !is_upload(path) {
            return Err(
                ErrorKind::Forbidden.with("this token cannot delete images; use `registry remove` with a login")
            );
        }
        Ok(())
    }

    fn may_push(&self, repository: &str, reference: &str) -> bool {
        let is_digest = reference.contains(':');
        if !is_digest && !reference.starts_with(DEPLOYMENT_TAG_PREFIX) {
            return matches_any(&self.images, &format!("{repository}:{reference}"));
        }
        self.images.iter().any(|pattern| matches(pattern.split(':').next().unwrap_or_default(), repository))
    }

    pub(crate) fn covers(&self, cluster: &str) -> bool {
        matches_any(&self.clusters, cluster)
    }

    pub(crate) fn check_cluster(&self, cluster: &str) -> Result<()> {
        if self.covers(cluster) {
            return Ok(());
        }
        Err(ErrorKind::Forbidden.with(format!("this token does not cover the cluster {cluster:?}; see `token list`")))
    }

    pub(crate) fn check_fork_source(&self, cluster: &str) -> Result<()> {
        if self.covers(cluster) || matches_any(&self.fork_sources, cluster) {
            return Ok(());
        }
        Err(fork_refusal(cluster))
    }

    pub(crate) fn allows(&self, action: Action) -> bool {
        self.actions.contains(&action)
    }

    pub(crate) fn check_opening(&self, opening: Opening) -> Result<()> {
        if self.opens.contains(&opening) {
            return Ok(());
        }
        let (action, name) = match opening {
            Opening::Public => ("make a copy public", "public"),
            Opening::Outbound => ("allow the outbound connections of a copy", "outbound"),
            Opening::CronJobs => ("run the CronJobs of a copy", "cronjobs"),
        };
        Err(ErrorKind::Forbidden.with(format!("this token may not {action}; create one with --allow {name}")))
    }

    pub(crate) fn check_action(&self, action: Action) -> Result<()> {
        if self.allows(action) {
            return Ok(());
        }
        let action = format!("{action:?}").to_lowercase();
        Err(ErrorKind::Forbidden.with(format!("this token may not {action}; create one with --allow {action}")))
    }
}

fn fork_refusal(cluster: &str) -> Error {
    ErrorKind::Forbidden
        .with(format!("this token may not fork the cluster {cluster:?}; create one with --fork-of {cluster}"))
}

/// Returns the repository and the tag or digest, if a request of the OCI distribution API writes a manifest.
pub(crate) fn pushed_name<'a>(method: &Method, path: &'a str) -> Option<(&'a str, &'a str)> {
    let (parent, reference) = path.rsplit_once('/')?;
    let repository = parent.strip_prefix("/v2/")?.strip_suffix("/manifests")?;
    (method == Method::PUT).then_some((repository, reference))
}

pub(crate) fn is_upload(path: &str) -> bool {
    path.rsplit_once('/').is_some_and(|(parent, _)| parent.ends_with("/blobs/uploads"))
}

fn is_pattern(pattern: &str) -> bool {
    let example = pattern.strip_suffix('*').map_or_else(|| pattern.to_owned(), |prefix| format!("{prefix}a"));
    dns1123_label(&example).is_empty()
}

fn is_image_pattern(pattern: &str) -> bool {
    let name = pattern.strip_suffix('*').unwrap_or(pattern);
    let has_tag_or_prefix = name.len() < pattern.len() || name.contains(':');
    let is_name = name.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"._-/:".contains(&byte));
    has_tag_or_prefix && is_name && pattern.len() <= MAX_IMAGE_PATTERN_BYTES
}

fn matches_any(patterns: &BTreeSet<String>, name: &str) -> bool {
    patterns.iter().any(|pattern| matches(pattern, name))
}

fn matches(pattern: &str, name: &str) -> bool {
    match pattern.strip_suffix('*') {
        Some(prefix) => name.starts_with(prefix),
        None => name == pattern,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::{Value, json};

    fn permissions(fields: Value) -> Permissions {
        serde_json::from_value(fields).unwrap()
    }

    #[test]
    fn only_a_star_makes_a_name_a_prefix() {
        let token = permissions(json!({"clusters": ["pr-*", "dev"], "forkSources": ["staging"]}));
        for (cluster, is_covered) in
            [("pr-1", true), ("prod", false), ("dev", true), ("dev2", false), ("staging", false)]
        {
            assert_eq!(token.covers(cluster), is_covered, "{cluster}");
        }
        assert!(token.check_fork_source("staging").is_ok() && token.check_fork_source("prod").is_err());
    }

    #[test]
    fn invalid_permissions_name_their_cause() {
        for (fields, expected) in [
            (json!({"clusters": ["*-a"]}), "name each cluster"),
            (json!({"clusters": [""]}), "name each cluster"),
            (json!({"actions": ["push"]}), "need each other"),
            (json!({"actions": ["push"], "images": ["shop"]}), "name each image"),
            (json!({"actions": ["deploy"]}), "name the clusters"),
            (json!({"clusters": ["*"], "forkSources": ["a"]}), "with the action deploy"),
            (json!({"clusters": ["*"], "opens": ["cronjobs"]}), "can open a copy"),
        ] {
            assert!(permissions(fields).validate().unwrap_err().to_string().contains(expected), "{expected}");
        }
        permissions(json!({"actions": ["push"], "images": ["*"]})).validate().unwrap();
    }

    #[test]
    fn a_token_pushes_only_to_its_images() {
        let token = permissions(json!({"actions": ["push"], "images": ["shop:pr-*"]}));
        for (path, is_allowed) in [
            ("shop/manifests/pr-1", true),
            ("shop/manifests/deploy-0a", true),
            ("shop/manifests/sha256:0a", true),
            ("shop/blobs/uploads/1", true),
            ("shop/manifests/latest", false),
            ("postgres/manifests/pr-1", false),
            ("shop/manifests/manifests/pr-1", false),
            ("postgres/manifests/sha256:0a", false),
        ] {
            assert_eq!(
                token.check_registry_request(&Method::PUT, &format!("/v2/{path}")).is_ok(),
                is_allowed,
                "{path}"
            );
        }
    }

    #[test]
    fn a_token_cancels_uploads_but_deletes_no_image() {
        let token = permissions(json!({"actions": ["push"]}));
        token.check_registry_request(&Method::DELETE, "/v2/a/blobs/uploads/1").unwrap();
        for path in ["/v2/a/manifests/1", "/v2/a/blobs/sha256:0", "/v2/a/blobs/uploads/manifests/1"] {
            assert!(token.check_registry_request(&Method::DELETE, path).is_err(), "{path}");
        }
    }
}
