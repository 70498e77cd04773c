//! The `Takedown` kind, with which the operator takes host names or a cluster offline.
//!
//! A Takedown is stored in `root`, so it outlasts the Cluster that served its host names, and no copy escapes it. The
//! server reports it to the owner in the [`CONDITION`] of each Cluster that it concerns.

use crate::account::hash;
use crate::definitions::{age, column};
use crate::ingress::is_host_pattern;
use crate::rules::invalid;
use crate::site::matches_host;
use crate::{API_VERSION, Cluster, GROUP, VERSION};
use apimachinery::definition::{ResourceDefinition, Rules, Subresources};
use apimachinery::schema::convert::Converter;
use apimachinery::status::FieldError;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::{Condition, ObjectMeta};
use k8s_openapi::{ClusterResourceScope, Metadata, Resource};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

/// The type of the condition that a Cluster has while it or one of its host names is offline.
pub const CONDITION: &str = "Offline";
/// The maximum length of the operator's reason for a takedown or a suspension, in characters.
pub(crate) const MAX_REASON_CHARS: usize = 500;

const CLUSTER_OFFLINE: &str = "ClusterOffline";
const SITES_OFFLINE: &str = "SitesOffline";
/// The number of host names that the condition's message lists.
const MAX_REPORTED_HOSTS: usize = 10;
const NAME_DIGITS: usize = 16;

/// Takes host names or a cluster offline until it is deleted. It has an effect only in the root workspace.
#[derive(Clone, Debug, Default, Serialize, Deserialize, JsonSchema, PartialEq)]
#[serde(rename_all = "camelCase")]
pub struct Takedown {
    /// `socialweb.computer/v1alpha1`.
    pub api_version: String,
    /// `Takedown`.
    pub kind: String,
    /// Standard object's metadata.
    pub metadata: ObjectMeta,
    /// The host names or the cluster, and the reason.
    pub spec: TakedownSpec,
}

/// The subject of a takedown, and its reason.
#[derive(Clone, Debug, Default, Serialize, Deserialize, JsonSchema, PartialEq)]
#[serde(rename_all = "camelCase")]
pub struct TakedownSpec {
    /// The text that the owner sees. Visitors do not see it.
    pub reason: String,
    /// The host names that no cluster serves. `*.NAME` stands for the names one label below `NAME`.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub hosts: Vec<String>,
    /// The `status.logicalCluster` of a Cluster that serves nothing and gets no nodes.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub logical_cluster: Option<String>,
}

impl Takedown {
    /// Returns the takedown of one host name.
    pub fn of_site(host: &str, reason: &str) -> Self {
        let spec = TakedownSpec { reason: reason.to_owned(), hosts: vec![host.to_owned()], logical_cluster: None };
        Self::new(format!("site-{}", hash(host, NAME_DIGITS)), spec)
    }

    /// Returns the takedown of a cluster. It lists the cluster's domains, so that they cannot move to a copy. It
    /// leaves out wildcards, because other accounts can own names below them.
    pub fn of_cluster(cluster: &Cluster, reason: &str) -> Self {
        let logical_cluster = cluster.status.logical_cluster.clone().unwrap_or_default();
        let domains = cluster.own_hosts();
        let hosts = domains.filter(|domain| !domain.starts_with("*.")).map(str::to_owned).collect();
        let name = format!("cluster-{logical_cluster}");
        Self::new(name, TakedownSpec { reason: reason.to_owned(), hosts, logical_cluster: Some(logical_cluster) })
    }

    fn new(name: String, spec: TakedownSpec) -> Self {
        let metadata = ObjectMeta { name: Some(name), ..ObjectMeta::default() };
        Self { api_version: API_VERSION.to_owned(), kind: Self::KIND.to_owned(), metadata, spec }
    }

    /// Whether this takes a whole cluster offline, and that cluster is `cluster`.
    pub fn stops(&self, cluster: &Cluster) -> bool {
        self.spec.logical_cluster.is_some() && self.spec.logical_cluster == cluster.status.logical_cluster
    }

    /// Whether this takes `cluster` or one of its host names offline.
    pub fn concerns(&self, cluster: &Cluster) -> bool {
        self.stops(cluster) || self.hosts_of(cluster).next().is_some()
    }

    fn hosts_of<'a>(&'a self, cluster: &'a Cluster) -> impl Iterator<Item = &'a str> {
        self.spec.hosts.iter().map(String::as_str).filter(|pattern| {
            let mut domains = cluster.own_hosts();
            cluster.claim_to(pattern).is_some() || domains.any(|domain| matches_host(pattern, domain))
        })
    }
}

/// The reason and the message of a Cluster's [`CONDITION`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Notice {
    /// `ClusterOffline` or `SitesOffline`.
    pub reason: &'static str,
    /// The offline host names, with the operator's reasons.
    pub message: String,
}

impl Notice {
    /// Returns the notice that a cluster must have, or `None` if no takedown concerns it.
    pub fn for_cluster<'a>(cluster: &Cluster, takedowns: impl IntoIterator<Item = &'a Takedown>) -> Option<Self> {
        let mut cluster_reasons = Vec::new();
        let mut sites = Vec::new();
        for takedown in takedowns {
            let reason = &takedown.spec.reason;
            if takedown.stops(cluster) {
                cluster_reasons.push(reason);
            }
            sites.extend(takedown.hosts_of(cluster).map(|host| format!("{host} offline: {reason}")));
        }
        if let Some(reason) = cluster_reasons.into_iter().min() {
            let message = format!("the operator has taken this cluster offline: {reason}");
            return Some(Self { reason: CLUSTER_OFFLINE, message });
        }
        if sites.is_empty() {
            return None;
        }
        sites.sort();
        let omitted_count = sites.len().saturating_sub(MAX_REPORTED_HOSTS);
        sites.truncate(MAX_REPORTED_HOSTS);
        if omitted_count > 0 {
            sites.push(format!("and {omitted_count} more"));
        }
        Some(Self { reason: SITES_OFFLINE, message: format!("the operator has taken {}", sites.join("; ")) })
    }
}

impl Cluster {
    /// Whether the operator has taken the whole cluster offline.
    pub fn is_offline(&self) -> bool {
        self.offline_condition().is_some_and(|condition| condition.reason == CLUSTER_OFFLINE)
    }

    /// The [`CONDITION`], if the cluster or one of its host names is offline.
    pub fn offline_condition(&self) -> Option<&Condition> {
        self.status.conditions.iter().find(|condition| condition.type_ == CONDITION)
    }

    /// Whether the [`CONDITION`] is that of `notice`.
    pub fn shows_notice(&self, notice: Option<&Notice>) -> bool {
        let shown = self.offline_condition().map(|condition| (condition.reason.as_str(), &condition.message));
        shown == notice.map(|notice| (notice.reason, &notice.message))
    }
}

/// Checks the operator's reason for a takedown or a suspension.
///
/// # Errors
/// If it is blank, too long, or not one line of text.
pub fn check_reason(reason: &str) -> Result<(), &'static str> {
    if reason.trim().is_empty() || reason.chars().count() > MAX_REASON_CHARS || reason.contains(char::is_control) {
        return Err("must be one line of 1 to 500 characters");
    }
    Ok(())
}

/// Returns the definition of the kind.
pub fn definition() -> ResourceDefinition {
    let mut converter = Converter::default();
    converter.add::<Takedown>();
    let rules = Rules { default: None, prepare: None, validate: Some(validate) };
    let mut definition = crate::definitions::definition(&converter.finish(), Takedown::KIND, "takedowns", rules);
    definition.subresources = Subresources::default();
    definition.columns = vec![
        column("Cluster", "string", ".spec.logicalCluster", 0, "The cluster that is offline."),
        column("Host", "string", ".spec.hosts[0]", 0, "The first host name that is offline."),
        column("Reason", "string", ".spec.reason", 0, "The text that the owner sees."),
        age(),
    ];
    definition
}

fn validate(new: &Value, _old: Option<&Value>) -> Vec<FieldError> {
    let spec = &new["spec"];
    let mut errors = Vec::new();
    if let Err(detail) = check_reason(spec["reason"].as_str().unwrap_or_default()) {
        errors.push(invalid("spec.reason", &spec["reason"], detail.into()));
    }
    let hosts = spec["hosts"].as_array().map_or(&[][..], Vec::as_slice);
    if let Some(host) = hosts.iter().find(|host| !host.as_str().is_some_and(is_host_pattern)) {
        errors.push(invalid("spec.hosts", host, "must be a lowercase DNS name, with an optional `*.` prefix".into()));
    }
    if hosts.is_empty() && spec["logicalCluster"].as_str().is_none_or(str::is_empty) {
        errors.push(invalid("spec.hosts", &json!([]), "must not be empty unless spec.logicalCluster is set".into()));
    }
    errors
}

impl Resource for Takedown {
    const API_VERSION: &'static str = API_VERSION;
    const GROUP: &'static str = GROUP;
    const KIND: &'static str = "Takedown";
    const VERSION: &'static str = VERSION;
    const URL_PATH_SEGMENT: &'static str = "takedowns";
    type Scope = ClusterResourceScope;
}

impl Metadata for Takedown {
    type Ty = ObjectMeta;

    fn metadata(&self) -> &ObjectMeta {
        &self.metadata
    }

    fn metadata_mut(&mut self) -> &mut ObjectMeta {
        &mut self.metadata
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::site::tests::cluster;

    #[test]
    fn only_the_owner_of_a_host_name_gets_its_notice() {
        let shop = cluster("shop-1a2b3c4d", "", "*.example.com,www.example.org");
        for (host, is_concerned) in [
            ("blog.shop-1a2b3c4d.apps.test", true),
            ("a.example.com", true),
            ("*.example.org", true),
            ("example.com", false),
            ("shop-1a2b3c4d.other-1a2b3c4d.apps.test", false),
        ] {
            let message = Notice::for_cluster(&shop, [&Takedown::of_site(host, "spam")]).map(|notice| notice.message);
            assert_eq!(message, is_concerned.then(|| format!("the operator has taken {host} offline: spam")));
        }
    }

    #[test]
    fn the_domains_of_an_offline_cluster_stay_offline_in_a_copy() {
        let source = cluster("shop-1a2b3c4d", "", "example.com,*.example.org");
        let takedown = Takedown::of_cluster(&source, "spam");
        let reason = |cluster: &Cluster| Notice::for_cluster(cluster, [&takedown]).map(|notice| notice.reason);
        assert_eq!(reason(&source), Some(CLUSTER_OFFLINE));
        assert_eq!(reason(&cluster("copy-1a2b3c4d", "", "example.com")), Some(SITES_OFFLINE));
        assert_eq!(reason(&cluster("copy-1a2b3c4d", "", "")), None);
        assert_eq!(reason(&cluster("other-1a2b3c4d", "", "blog.example.org")), None);
    }

    #[test]
    fn a_notice_lists_a_limited_number_of_hosts() {
        let takedowns: Vec<_> = (0..12).map(|n| Takedown::of_site(&format!("{n}.example.com"), "spam")).collect();
        let notice = Notice::for_cluster(&cluster("shop-1a2b3c4d", "*.example.com", ""), &takedowns).unwrap();
        assert_eq!(notice.message.matches("spam").count(), MAX_REPORTED_HOSTS);
        assert!(notice.message.ends_with("; and 2 more"), "{}", notice.message);
    }

    #[test]
    fn a_takedown_needs_a_subject_and_a_reason() {
        for (spec, invalid_field) in [
            (json!({"reason": "spam", "hosts": ["*.example.com"]}), None),
            (json!({"reason": "spam", "logicalCluster": "shop-1a2b3c4d"}), None),
            (json!({"reason": "spam"}), Some("spec.hosts")),
            (json!({"reason": "spam", "hosts": ["https://example.com"]}), Some("spec.hosts")),
            (json!({"reason": " ", "hosts": ["example.com"]}), Some("spec.reason")),
            (json!({"reason": "a\nb", "hosts": ["example.com"]}), Some("spec.reason")),
            (json!({"reason": "a".repeat(MAX_REASON_CHARS + 1), "hosts": ["example.com"]}), Some("spec.reason")),
        ] {
            let errors = validate(&json!({"spec": spec}), None);
            assert_eq!(errors.first().map(|error| error.field.as_str()), invalid_field, "{spec}");
        }
    }
}
