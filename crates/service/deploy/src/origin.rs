//! Keeps two directories with one name from deploying into one cluster.
//!
//! The second would replace the apps of the first, and use their volumes. So a cluster records the directories from which
//! it was deployed, and refuses any other that has not named it explicitly.

use crate::{Error, name_of};
use api::Cluster;
use serde::{Deserialize, Serialize};

/// The annotation of a Cluster with the identities of its directories, separated by commas.
pub(crate) const ORIGINS_ANNOTATION: &str = "socialweb.computer/deployed-from";
/// Starts the source of an image that was built from a Git repository. The hash of that follows.
pub(crate) const CHECKOUT_PREFIX: &str = "checkout-";
const MAX_RECORDED: usize = 8;
const IDENTITY_BYTES: usize = 8;

/// The directory from which a run deploys.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct Origin {
    /// A hash of the Git remote and the path in the repository, which all clones share.
    #[serde(skip_serializing_if = "Option::is_none")]
    repository: Option<String>,
    /// A hash that identifies the directory on its host.
    directory: String,
    /// Whether the user has named the cluster.
    is_explicit: bool,
}

impl Origin {
    /// Only hashes of `repository` and `directory` leave the host.
    pub fn new(repository: Option<&str>, directory: &str, is_explicit: bool) -> Self {
        let hash = |text: &str| crate::objects::short_hash(text, IDENTITY_BYTES);
        Self { repository: repository.map(hash), directory: hash(directory), is_explicit }
    }

    /// Returns the source of an image that is built from this directory, whose name is `name`.
    pub fn image_source(&self, name: &str) -> String {
        match &self.repository {
            Some(hash) => format!("{CHECKOUT_PREFIX}{hash}/{name}"),
            None => name.to_owned(),
        }
    }

    /// A directory can get its remote after its first run, so either identity suffices.
    fn identities(&self) -> impl Iterator<Item = &str> {
        self.repository.as_deref().into_iter().chain([self.directory.as_str()])
    }

    pub(crate) fn check(&self, existing: Option<&Cluster>) -> Result<(), Error> {
        let is_hash =
            |text: &str| text.len() == 2 * IDENTITY_BYTES && text.bytes().all(|byte| byte.is_ascii_hexdigit());
        if !self.identities().all(is_hash) {
            return Err(Error::Invalid(format!("each hash in origin needs {} hexadecimal digits", 2 * IDENTITY_BYTES)));
        }
        let Some(cluster) = existing else { return Ok(()) };
        let recorded = recorded(cluster);
        if self.is_explicit || recorded.is_empty() || self.identities().any(|identity| recorded.contains(&identity)) {
            return Ok(());
        }
        let name = name_of(cluster);
        Err(Error::Conflict(format!(
            "the cluster {name} was deployed from another directory or Git repository. If this is a different project, \
             pass --cluster with a new name. To replace the cluster's apps with these, pass --cluster {name}"
        )))
    }

    /// Returns the new value of the annotation, if it changes.
    pub(crate) fn annotation(&self, cluster: &Cluster) -> Option<String> {
        let identity = self.identities().next()?;
        let mut recorded = recorded(cluster);
        if recorded.contains(&identity) {
            return None;
        }
        // The first stays, since each job of a pipeline without Git has a new directory.
        while recorded.len() >= MAX_RECORDED {
            recorded.remove(1);
        }
        recorded.push(identity);
        Some(recorded.join(","))
    }
}

fn recorded(cluster: &Cluster) -> Vec<&str> {
    let annotation = cluster.metadata.annotations.as_ref().and_then(|annotations| annotations.get(ORIGINS_ANNOTATION));
    annotation.map(|list| list.split_terminator(',').collect()).unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn deploy(cluster: &mut Cluster, repository: Option<&str>, directory: &str, is_explicit: bool) -> bool {
        let origin = Origin::new(repository, directory, is_explicit);
        if origin.check(Some(cluster)).is_err() {
            return false;
        }
        if let Some(value) = origin.annotation(cluster) {
            cluster.metadata.annotations = Some([(ORIGINS_ANNOTATION.to_owned(), value)].into());
        }
        true
    }

    #[test]
    fn a_cluster_accepts_the_clones_of_its_repository_and_what_names_it() {
        let mut cluster = crate::new_cluster("app");
        for (repository, directory, is_explicit, expected) in [
            (None, "/shop/app", false, true),
            (None, "/blog/app", false, false),
            (Some("shop"), "/shop/app", false, true),
            (Some("shop"), "/runner/app", false, true),
            (Some("blog"), "/runner/app", false, false),
            (None, "/moved/app", true, true),
            (None, "/moved/app", false, true),
        ] {
            assert_eq!(
                deploy(&mut cluster, repository, directory, is_explicit),
                expected,
                "{repository:?} {directory}"
            );
        }
        for job in 0..20 {
            assert!(deploy(&mut cluster, None, &format!("/{job}/app"), true));
        }
        assert_eq!(recorded(&cluster).len(), MAX_RECORDED);
        assert!(deploy(&mut cluster, None, "/shop/app", false));
        assert!(Origin { directory: "a,b".to_owned(), ..Origin::default() }.check(None).is_err());
    }
}
