//! Short names: the host names one label below the Ingress domain that a cluster's owner has chosen.
//!
//! An Ingress asks for them with two annotations, so the request is part of every backup. The server answers in two
//! annotations of the `Cluster` object, which a tenant cannot write.

use crate::Cluster;
use crate::account::is_logical_cluster_name;
use apimachinery::validation::dns1123_label;

/// The `Ingress` annotation with the comma-separated labels that it asks for.
pub const REQUEST_ANNOTATION: &str = "socialweb.computer/short-names";
/// The `Ingress` annotation with the name of the Cluster in which the request applies. A fork has another name, and so
/// does not ask for the names of its source.
pub const REQUEST_CLUSTER_ANNOTATION: &str = "socialweb.computer/short-names-cluster";
/// The `Cluster` annotation with the comma-separated host names of its short names.
pub const HOSTS_ANNOTATION: &str = "socialweb.computer/short-hosts";
/// The `Cluster` annotation with a comma-separated `HOST=REFUSAL` for each request that was refused.
pub const REFUSED_ANNOTATION: &str = "socialweb.computer/refused-short-hosts";
/// The `Cluster` annotation with a label that the cluster may take although another cluster of the account has released
/// it. Only a user with a role in the whole account can write it.
pub const MOVE_ANNOTATION: &str = "socialweb.computer/move-short-name";

/// The days after its release for which only the same account can take a name.
pub const HOLD_DAYS: i64 = 30;
/// The maximum number of names of an account, including those that it has released in the last [`HOLD_DAYS`].
pub const MAX_PER_ACCOUNT: usize = 500;
/// The maximum number of names that a cluster can ask for.
pub const MAX_PER_CLUSTER: usize = 64;

/// The labels that visitors or programs take for the operator's.
const RESERVED_LABELS: &str = "account accounts admin api auth autoconfig autodiscover billing console docs doctor-check \
    ftp help imap isatap link localhost login mail mta-sts mx ns ns1 ns2 ns3 ns4 oauth openpgpkey pop pop3 registry \
    security signin smtp ssh status support vms webmail wpad www";

/// The reason that a cluster does not get a short name.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Refusal {
    /// The label is invalid, or belongs to the operator.
    Reserved,
    /// Another cluster of the same account has it.
    InUse,
    /// Another cluster of the same account has released it recently, and the Cluster has no [`MOVE_ANNOTATION`].
    Held,
    /// Another account has it, or has released it recently.
    Taken,
    /// The account or the cluster has reached its limit.
    Limit,
    /// The server gives out no new names.
    Disabled,
    /// A token has created the cluster for tests. The names of such clusters would soon use up the account's limit.
    TestCluster,
}

impl Refusal {
    const ALL: [Self; 7] =
        [Self::Reserved, Self::InUse, Self::Held, Self::Taken, Self::Limit, Self::Disabled, Self::TestCluster];

    /// The value in [`REFUSED_ANNOTATION`].
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Reserved => "Reserved",
            Self::InUse => "InUse",
            Self::Held => "Held",
            Self::Taken => "Taken",
            Self::Limit => "Limit",
            Self::Disabled => "Disabled",
            Self::TestCluster => "TestCluster",
        }
    }

    /// Returns the cause and the fix.
    pub fn describe(self, host: &str) -> String {
        match self {
            Self::Reserved => format!("{host} is reserved for the operator; choose another short name"),
            Self::InUse => format!("another cluster of this account has {host}; release it there, or choose another"),
            Self::Held => format!(
                "{host} is kept for the cluster that had it last; to move it, deploy with this short name (CLI: \
                 `deploy --short-name`) and a role in the whole account, or annotate this Cluster with \
                 {MOVE_ANNOTATION}=LABEL"
            ),
            Self::Taken => format!("{host} belongs to another account; choose another short name"),
            Self::Limit => format!(
                "cannot take {host}: a cluster can have {MAX_PER_CLUSTER} short names, and an account {MAX_PER_ACCOUNT} \
                 including those released in the last {HOLD_DAYS} days; use one of those again"
            ),
            Self::Disabled => format!("cannot take {host}, because this server gives out no short names"),
            Self::TestCluster => format!("a token's test cluster cannot take {host}; use the cluster's subdomain"),
        }
    }
}

/// Checks that tenants may choose `label`.
pub fn check_label(label: &str) -> Result<(), &'static str> {
    if !dns1123_label(label).is_empty() || label.contains("--") {
        return Err("a short name must have 1 to 63 lowercase letters, digits or single hyphens, no hyphen at either \
                    end, and no domain");
    }
    if is_logical_cluster_name(label) {
        return Err("a short name must not end in a hyphen and 8 hexadecimal digits, as a cluster's subdomain does");
    }
    if RESERVED_LABELS.split(' ').any(|reserved| reserved == label) {
        return Err("this short name is reserved for the operator; choose another");
    }
    Ok(())
}

/// Returns the labels that an Ingress in the Cluster `cluster_name` asks for. `annotation` looks up its annotations.
pub fn requested_labels<'a>(
    cluster_name: &str,
    annotation: impl Fn(&str) -> Option<&'a str>,
) -> impl Iterator<Item = &'a str> {
    let applies = annotation(REQUEST_CLUSTER_ANNOTATION) == Some(cluster_name);
    let labels = if applies { annotation(REQUEST_ANNOTATION).unwrap_or_default() } else { "" };
    crate::ingress::split_hosts(labels)
}

impl Cluster {
    /// The host names in [`HOSTS_ANNOTATION`].
    pub fn short_hosts(&self) -> impl Iterator<Item = &str> {
        self.hosts_in(HOSTS_ANNOTATION)
    }

    /// The entries of [`REFUSED_ANNOTATION`].
    pub fn refused_short_hosts(&self) -> impl Iterator<Item = (&str, Refusal)> {
        self.hosts_in(REFUSED_ANNOTATION).filter_map(|entry| {
            let (host, reason) = entry.split_once('=')?;
            Some((host, Refusal::ALL.into_iter().find(|refusal| refusal.as_str() == reason)?))
        })
    }

    /// The host names and wildcards that the cluster owns besides its subdomain: granted, short and verified ones.
    pub fn own_hosts(&self) -> impl Iterator<Item = &str> {
        self.granted_hosts().chain(self.short_hosts()).chain(self.verified_hosts())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_label_is_neither_the_operators_nor_a_subdomain() {
        for label in ["shop", "shop-pr-42", "7"] {
            assert_eq!(check_label(label), Ok(()), "{label}");
        }
        for label in ["", "Shop", "a.b", "a,b", "xn--shp-1na", "www", "wpad", "link", "shop-1a2b3c4d"] {
            assert!(check_label(label).is_err(), "{label}");
        }
    }
}
