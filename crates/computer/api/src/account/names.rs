//! The names and paths of accounts and their logical clusters.
//!
//! As in kcp, a *logical cluster* is an isolated set of API objects in the shared API server. They form three levels.
//! `root` contains one Workspace object per account, which is named after the owner's DID (AT Protocol user ID). Each
//! Workspace has a logical cluster for the account's Cluster objects, and each Cluster has one for its Pods and other
//! objects. The operator's own Clusters are directly in `root`.
//!
//! An *account ID* is the name of a Workspace's logical cluster. The name of each of its Clusters' logical clusters
//! ends with that ID, so components can find a cluster's account without a lookup.

use std::fmt::Write as _;

/// The logical cluster that contains the Workspaces.
pub const ROOT: &str = "root";

const ACCOUNT_ID_DIGITS: usize = 16;
/// The length of the UID hash that distinguishes a recreated Cluster from its predecessor. It differs from
/// [`ACCOUNT_ID_DIGITS`], so that this hash is never mistaken for an account ID.
const INSTANCE_DIGITS: usize = 8;
const WORKSPACE_NAME_DIGITS: usize = 32;
const MAX_LOGICAL_NAME: usize = 49;

/// The name of the Workspace of a DID.
#[must_use]
pub fn workspace_name(did: &str) -> String {
    hash(did, WORKSPACE_NAME_DIGITS)
}

/// Derives the account ID from the UID of a new Workspace.
#[must_use]
pub fn new_account_id(uid: &str) -> String {
    hash(uid, ACCOUNT_ID_DIGITS)
}

/// Whether the name of a logical cluster has the form of an account ID.
#[must_use]
pub fn is_account_id(name: &str) -> bool {
    name.len() == ACCOUNT_ID_DIGITS && name.bytes().all(|byte| byte.is_ascii_hexdigit())
}

/// Derives the logical cluster's name for a new Cluster. `account` is `None` in `root`.
#[must_use]
pub fn logical_cluster_name(account: Option<&str>, name: &str, uid: &str) -> String {
    let instance = hash(uid, INSTANCE_DIGITS);
    let suffix = account.map_or_else(|| format!("-{instance}"), |account| format!("-{instance}-{account}"));
    name.chars().take(MAX_LOGICAL_NAME.saturating_sub(suffix.len())).chain(suffix.chars()).collect()
}

/// The ID of the account that owns a Cluster's logical cluster. `None` for workspaces and for clusters in `root`.
#[must_use]
pub fn account_of(logical_cluster: &str) -> Option<&str> {
    logical_cluster.rsplit_once('-').map(|(_, last)| last).filter(|last| is_account_id(last))
}

/// The path of a Workspace, which follows `/clusters/` in URLs.
#[must_use]
pub fn workspace_path(workspace: &str) -> String {
    format!("{ROOT}:{workspace}")
}

/// The path of a Cluster in a Workspace, which follows `/clusters/` in URLs.
#[must_use]
pub fn cluster_path(workspace: &str, cluster: &str) -> String {
    format!("{ROOT}:{workspace}:{cluster}:clusters")
}

/// Splits a path into the names of its Workspace and, if it has one, its Cluster.
#[must_use]
pub fn parse_path(path: &str) -> Option<(&str, Option<&str>)> {
    let rest = path.strip_prefix(ROOT)?.strip_prefix(':')?;
    match rest.split_once(':') {
        None => Some((rest, None)),
        Some((workspace, rest)) => Some((workspace, Some(rest.strip_suffix(":clusters")?))),
    }
}

/// The first hexadecimal digits of a SHA-256 hash.
fn hash(text: &str, digits: usize) -> String {
    let digest = ring::digest::digest(&ring::digest::SHA256, text.as_bytes());
    digest.as_ref().iter().take(digits / 2).fold(String::new(), |mut hex, byte| {
        // Writing to a String cannot fail.
        let _ = write!(hex, "{byte:02x}");
        hex
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn workspace_names_are_a_prefix_of_the_sha256_hash() {
        assert_eq!(workspace_name("abc"), "ba7816bf8f01cfea414140de5dae2223");
    }

    #[test]
    fn a_cluster_name_cannot_imitate_another_account() {
        let (own, other) = (new_account_id("a"), new_account_id("b"));
        for name in ["ci".to_owned(), format!("x-{other}"), other, "x".repeat(63)] {
            for account in [None, Some(own.as_str())] {
                let logical = logical_cluster_name(account, &name, "uid");
                assert_eq!(account_of(&logical), account);
                assert!(logical.len() <= MAX_LOGICAL_NAME && !is_account_id(&logical), "{logical}");
            }
        }
    }

    #[test]
    fn paths_round_trip() {
        assert_eq!(parse_path(&workspace_path("a")), Some(("a", None)));
        assert_eq!(parse_path(&cluster_path("a", "clusters")), Some(("a", Some("clusters"))));
        for other in ["root", "root-0123abcd", "root:a:ci", "other:a"] {
            assert_eq!(parse_path(other), None, "{other}");
        }
    }
}
