//! The names and paths of accounts and their logical clusters.
//!
//! As in kcp, a *logical cluster* is an isolated set of API objects in the shared API server. They form three levels.
//! `root` contains one Workspace object per account, which is named after the owner's DID (AT Protocol user ID). Each
//! Workspace has a logical cluster for the account's Cluster objects, and each Cluster has one for its Pods and other
//! objects. The operator's own Clusters are directly in `root`.
//!
//! An *account ID* is the name of a Workspace's logical cluster. The name of each of its Clusters' logical clusters
//! ends with that ID, so components can find a cluster's account without a lookup.
//!
//! An account can also contain *nested* workspaces. Their names end with the account ID too, and the name of a Cluster
//! in one of them ends with that workspace's name:
//!
//! | Logical cluster | Name |
//! | --- | --- |
//! | Account | `<16 digits>` |
//! | Nested workspace | `<12 digits>-<account>` |
//! | Cluster | `<name>-<8 digits>`, followed by `-<workspace>` unless the workspace is `root` |

/// The logical cluster that contains the Workspaces.
pub const ROOT: &str = "root";

const ACCOUNT_ID_DIGITS: usize = 16;
/// The length of the UID hash that distinguishes a recreated Cluster from its predecessor. It differs from
/// [`ACCOUNT_ID_DIGITS`], so that this hash is never mistaken for an account ID.
const INSTANCE_DIGITS: usize = 8;
/// The length of the UID hash in the name of a nested workspace. It differs from the two lengths above.
const NESTED_DIGITS: usize = 12;
const WORKSPACE_NAME_DIGITS: usize = 32;
const MAX_LOGICAL_NAME: usize = 49;

/// The name of the Workspace of a DID.
pub fn workspace_name(did: &str) -> String {
    hash(did, WORKSPACE_NAME_DIGITS)
}

/// Derives the account ID from the UID of a new Workspace.
pub fn new_account_id(uid: &str) -> String {
    hash(uid, ACCOUNT_ID_DIGITS)
}

/// Whether the name of a logical cluster has the form of an account ID.
pub fn is_account_id(name: &str) -> bool {
    name.len() == ACCOUNT_ID_DIGITS && name.bytes().all(|byte| byte.is_ascii_hexdigit())
}

/// Derives the logical cluster's name for a new Workspace below an account.
pub fn nested_workspace_name(account: &str, uid: &str) -> String {
    format!("{}-{account}", hash(uid, NESTED_DIGITS))
}

/// Whether the name of a logical cluster has the form of a workspace's: `root`, an account or a nested workspace.
pub fn is_workspace(name: &str) -> bool {
    name == ROOT || is_account_id(name) || is_nested_workspace(name)
}

fn is_nested_workspace(name: &str) -> bool {
    name.split_once('-').is_some_and(|(own, account)| {
        own.len() == NESTED_DIGITS && own.bytes().all(|byte| byte.is_ascii_hexdigit()) && is_account_id(account)
    })
}

/// The ID of the account that a workspace or a cluster belongs to. `None` for `root` and its clusters.
pub fn owning_account(logical_cluster: &str) -> Option<&str> {
    if is_account_id(logical_cluster) { Some(logical_cluster) } else { account_of(logical_cluster) }
}

/// The workspace that holds the Cluster object and the NodeClaims of a Cluster's logical cluster.
pub fn workspace_of(logical_cluster: &str) -> &str {
    let Some(account) = account_of(logical_cluster) else { return ROOT };
    let before_nested = logical_cluster.rmatch_indices('-').nth(1).map(|(offset, _)| &logical_cluster[offset + 1..]);
    before_nested.filter(|name| is_nested_workspace(name)).unwrap_or(account)
}

/// Derives the logical cluster's name for a new Cluster. `account` is the logical cluster of the workspace that holds
/// the Cluster, or `None` in `root`.
pub fn logical_cluster_name(account: Option<&str>, name: &str, uid: &str) -> String {
    let instance = hash(uid, INSTANCE_DIGITS);
    let suffix = account.map_or_else(|| format!("-{instance}"), |account| format!("-{instance}-{account}"));
    name.chars().take(MAX_LOGICAL_NAME.saturating_sub(suffix.len())).chain(suffix.chars()).collect()
}

/// Returns the name of the Cluster that has this logical cluster, unless that name may have been shortened.
pub fn cluster_name_of(logical_cluster: &str) -> Option<&str> {
    let may_be_shortened = logical_cluster.len() >= MAX_LOGICAL_NAME;
    if may_be_shortened {
        return None;
    }
    let workspace = workspace_of(logical_cluster);
    let workspace_length = if workspace == ROOT { 0 } else { workspace.len() + 1 };
    let length = logical_cluster.len().checked_sub(workspace_length + INSTANCE_DIGITS + 1)?;
    logical_cluster.get(..length)
}

/// Whether `name` has the form that [`logical_cluster_name`] returns, on this server or on another one.
pub fn is_logical_cluster_name(name: &str) -> bool {
    let without_account = name.rsplit_once('-').filter(|(_, last)| is_account_id(last)).map_or(name, |(rest, _)| rest);
    without_account.rsplit_once('-').is_some_and(|(_, instance)| {
        instance.len() == INSTANCE_DIGITS && instance.bytes().all(|byte| byte.is_ascii_hexdigit())
    })
}

/// The ID of the account that owns a cluster or a nested workspace. `None` for the account's own workspace, and for
/// `root` and its clusters.
pub fn account_of(logical_cluster: &str) -> Option<&str> {
    logical_cluster.rsplit_once('-').map(|(_, last)| last).filter(|last| is_account_id(last))
}

/// The path of a Workspace, which follows `/clusters/` in URLs.
pub fn workspace_path(workspace: &str) -> String {
    format!("{ROOT}:{workspace}")
}

/// The path of a Cluster in a Workspace, which follows `/clusters/` in URLs.
pub fn cluster_path(workspace: &str, cluster: &str) -> String {
    format!("{ROOT}:{workspace}:{cluster}:clusters")
}

/// The first hexadecimal digits of a SHA-256 hash.
pub(crate) fn hash(text: &str, digits: usize) -> String {
    let digest = ring::digest::digest(&ring::digest::SHA256, text.as_bytes());
    data_encoding::HEXLOWER.encode(&digest.as_ref()[..digits / 2])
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
    fn a_cluster_name_cannot_imitate_a_workspace() {
        let account = new_account_id("a");
        let (nested, other) = (nested_workspace_name(&account, "b"), nested_workspace_name(&account, "c"));
        assert!(is_workspace(&nested) && owning_account(&nested) == Some(&account));
        for name in ["ci", &other, &other[..NESTED_DIGITS], &"x".repeat(63)] {
            for workspace in [ROOT, &account, &nested] {
                let logical = logical_cluster_name(Some(workspace).filter(|name| *name != ROOT), name, "uid");
                assert_eq!((workspace_of(&logical), account_of(&logical)), (workspace, owning_account(workspace)));
                assert!(cluster_name_of(&logical).map_or(logical.len() == MAX_LOGICAL_NAME, |found| found == name));
                assert!(logical.len() <= MAX_LOGICAL_NAME && !is_workspace(&logical), "{logical}");
            }
        }
    }
}
