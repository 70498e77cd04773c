//! Identifies the directory from which `deploy` runs.

use crate::arguments::deploy::DeployOptions;
use crate::compose::git;
use anyhow::{Context, Result};
use deploy::Origin;
use std::path::Path;

/// `path` is a directory, or a Compose file in it. `app` is the name of the app or the project.
pub(super) fn find(path: &Path, app: &str, options: &DeployOptions) -> Result<Origin> {
    let mut directory = path.canonicalize().with_context(|| format!("cannot read {}", path.display()))?;
    if !directory.is_dir() {
        directory.pop();
    }
    // The time tells a directory from a deleted one, and from one in another container.
    let created = directory.metadata().and_then(|metadata| metadata.created()).ok();
    let created = created.and_then(|time| jiff::Timestamp::try_from(time).ok()).unwrap_or_default();
    let local = format!("{} {created}", directory.display());
    let origin = Origin::new(repository(&directory).as_deref(), &local, options.cluster.is_some());
    Ok(origin.for_app(app, options.name.is_some()))
}

/// Returns the remote, and the path of the directory in the repository.
fn repository(directory: &Path) -> Option<String> {
    let query = |arguments: &[&str]| {
        let output = git(directory).args(arguments).output().ok().filter(|output| output.status.success())?;
        Some(String::from_utf8_lossy(&output.stdout).trim().to_owned())
    };
    let remote = query(&["config", "--get", "remote.origin.url"])?;
    let path = query(&["rev-parse", "--show-prefix"])?;
    Some(format!("{} {path}", normalize_remote(&remote)))
}

/// Removes the parts that differ between the SSH and HTTPS clones of a repository, and a pipeline's credentials.
fn normalize_remote(url: &str) -> String {
    let (authority, path) = match url.split_once("://") {
        Some((_, rest)) => rest.split_once('/').unwrap_or((rest, "")),
        None => url.split_once(':').unwrap_or(("", url)),
    };
    let host_and_port = authority.rsplit('@').next().unwrap_or_default();
    let host = host_and_port.split(':').next().unwrap_or_default();
    format!("{host}/{}", path.trim_matches('/').trim_end_matches(".git")).to_lowercase()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn all_clones_of_a_repository_have_one_remote() {
        for url in [
            "git@git.test:team/shop.git",
            "ssh://git@git.test:2222/team/shop.git",
            "https://git.test/Team/shop/",
            "https://ci:token@git.test/team/shop.git",
        ] {
            assert_eq!(normalize_remote(url), "git.test/team/shop", "{url}");
        }
    }
}
