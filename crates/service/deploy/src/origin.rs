//! Keeps two directories with one name from replacing each other's app.
//!
//! The second would get the volumes and the secrets of the first. So a cluster records the directories from which each app
//! or project was deployed. Any other directory must name the cluster to add an app, and the app to replace one.

use crate::{Error, check_name, name_of};
use api::Cluster;
use serde::{Deserialize, Serialize};

/// The annotation of a Cluster with its [`Entry`] list, separated by commas.
pub(crate) const ORIGINS_ANNOTATION: &str = "socialweb.computer/deployed-from";
/// Starts the source of an image that was built from a Git repository. The hash of that follows.
pub(crate) const CHECKOUT_PREFIX: &str = "checkout-";
const MAX_ENTRIES_PER_APP: usize = 8;
const MAX_ENTRIES: usize = 512;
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
    /// Whether the user has named the cluster or the app.
    is_explicit: bool,
    /// The name of the app or the project. A client of version 0.1.5 omits it.
    #[serde(skip_serializing_if = "Option::is_none")]
    app: Option<String>,
    /// Whether the user has stated that name.
    is_app_named: bool,
}

/// `APP=IDENTITY`, or only the identity if version 0.1.5 has recorded it.
#[derive(Clone, Copy, PartialEq)]
struct Entry<'a> {
    app: Option<&'a str>,
    identity: &'a str,
}

impl Entry<'_> {
    fn to_text(self) -> String {
        match self.app {
            Some(app) => format!("{app}={}", self.identity),
            None => self.identity.to_owned(),
        }
    }
}

impl Origin {
    /// Only hashes of `repository` and `directory` leave the host.
    pub fn new(repository: Option<&str>, directory: &str, is_cluster_named: bool) -> Self {
        let hash = |text: &str| crate::objects::short_hash(text, IDENTITY_BYTES);
        Self {
            repository: repository.map(hash),
            directory: hash(directory),
            is_explicit: is_cluster_named,
            ..Self::default()
        }
    }

    /// Sets the app or the project that the run deploys. `is_named` is false if its name is only inferred.
    pub fn for_app(self, app: &str, is_named: bool) -> Self {
        Self { app: Some(app.to_owned()), is_app_named: is_named, is_explicit: self.is_explicit || is_named, ..self }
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

    fn is_in(&self, entry: &Entry<'_>) -> bool {
        self.identities().any(|identity| identity == entry.identity)
    }

    /// `updates_preview` is true if the run names the source from which `existing` was forked, which keeps its own apps.
    pub(crate) fn check(&self, existing: Option<&Cluster>, updates_preview: bool) -> Result<(), Error> {
        let is_hash =
            |text: &str| text.len() == 2 * IDENTITY_BYTES && text.bytes().all(|byte| byte.is_ascii_hexdigit());
        if !self.identities().all(is_hash) {
            return Err(Error::Invalid(format!("each hash in origin needs {} hexadecimal digits", 2 * IDENTITY_BYTES)));
        }
        if let Some(app) = &self.app {
            check_name(app)?;
        }
        let Some(cluster) = existing else { return Ok(()) };
        let mut entries = recorded(cluster);
        if self.is_explicit {
            if self.app.is_none() || self.is_app_named || updates_preview {
                return Ok(());
            }
            entries.retain(|entry| entry.app.is_none() || entry.app == self.app.as_deref());
        }
        if entries.iter().any(|entry| entry.app.is_some() && entry.app == self.app.as_deref()) {
            entries.retain(|entry| entry.app == self.app.as_deref());
        }
        if entries.is_empty() || entries.iter().any(|entry| self.is_in(entry)) {
            return Ok(());
        }
        let name = name_of(cluster);
        let advice = match &self.app {
            Some(app) => format!(
                "pass --name with a new name, and for a Compose project also --cluster. To deploy this directory as {app}, \
                 with any volumes and secrets of that name, pass --name {app}"
            ),
            None => format!("pass --cluster with a new name. To replace the cluster's apps, pass --cluster {name}"),
        };
        Err(Error::Conflict(format!(
            "the cluster {name} was deployed from another directory or Git repository. If this is a different project, {advice}"
        )))
    }

    /// Returns the new value of the annotation, if it changes.
    pub(crate) fn annotation(&self, cluster: &Cluster) -> Option<String> {
        let own = Entry { app: self.app.as_deref(), identity: self.identities().next()? };
        let mut entries = recorded(cluster);
        if entries.contains(&own) {
            return None;
        }
        if own.app.is_some() {
            entries.retain(|entry| entry.app.is_some() || !self.is_in(entry));
        }
        // The first stays, since each job of a pipeline without Git has a new directory.
        let of_app: Vec<usize> = (0..entries.len()).filter(|index| entries[*index].app == own.app).collect();
        if of_app.len() >= MAX_ENTRIES_PER_APP {
            entries.remove(of_app[1]);
        }
        entries.push(own);
        let excess = entries.len().saturating_sub(MAX_ENTRIES);
        Some(entries.into_iter().skip(excess).map(Entry::to_text).collect::<Vec<_>>().join(","))
    }
}

fn recorded(cluster: &Cluster) -> Vec<Entry<'_>> {
    let annotation = cluster.metadata.annotations.as_ref().and_then(|annotations| annotations.get(ORIGINS_ANNOTATION));
    let texts = annotation.into_iter().flat_map(|list| list.split_terminator(','));
    texts
        .map(|text| match text.split_once('=') {
            Some((app, identity)) => Entry { app: Some(app), identity },
            None => Entry { app: None, identity: text },
        })
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The app has the name of the directory.
    fn origin(repository: Option<&str>, directory: &str, flag: &str) -> Origin {
        let app = directory.rsplit('/').next().unwrap();
        Origin::new(repository, directory, flag == "--cluster").for_app(app, flag == "--name")
    }

    fn deploy(cluster: &mut Cluster, origin: &Origin) -> bool {
        if origin.check(Some(cluster), false).is_err() {
            return false;
        }
        if let Some(value) = origin.annotation(cluster) {
            cluster.metadata.annotations = Some([(ORIGINS_ANNOTATION.to_owned(), value)].into());
        }
        true
    }

    #[test]
    fn an_app_accepts_the_clones_of_its_repository_and_a_run_that_names_it() {
        let mut cluster = crate::new_cluster("app");
        for (repository, directory, flag, expected) in [
            (None, "/shop/app", "", true),
            (None, "/blog/app", "", false),
            (None, "/blog/app", "--cluster", false),
            (None, "/shop/api", "--cluster", true),
            (None, "/blog/api", "--cluster", false),
            (Some("shop"), "/shop/app", "", true),
            (Some("shop"), "/runner/app", "--cluster", true),
            (Some("blog"), "/runner/app", "--cluster", false),
            (None, "/moved/app", "--name", true),
            (None, "/moved/app", "", true),
        ] {
            let is_accepted = deploy(&mut cluster, &origin(repository, directory, flag));
            assert_eq!(is_accepted, expected, "{repository:?} {directory} {flag}");
        }
        for job in 0..20 {
            assert!(deploy(&mut cluster, &origin(None, &format!("/{job}/app"), "--name")));
        }
        assert_eq!(recorded(&cluster).len(), MAX_ENTRIES_PER_APP + 1);
        assert!(deploy(&mut cluster, &origin(None, "/shop/app", "")));
        assert!(origin(None, "/job/app", "--cluster").check(Some(&cluster), true).is_ok());
        assert!(Origin { directory: "a,b".to_owned(), ..Origin::default() }.check(None, false).is_err());
        assert!(origin(None, "/a,b", "").check(None, false).is_err());
    }

    #[test]
    fn a_directory_that_was_recorded_without_its_app_protects_every_app_until_its_next_run() {
        let mut cluster = crate::new_cluster("app");
        assert!(deploy(&mut cluster, &Origin::new(None, "/shop/app", false)));
        assert!(!deploy(&mut cluster, &origin(None, "/blog/app", "--cluster")));
        assert!(deploy(&mut cluster, &origin(None, "/shop/app", "--cluster")));
        assert!(deploy(&mut cluster, &origin(None, "/shop/api", "--cluster")));
    }
}
