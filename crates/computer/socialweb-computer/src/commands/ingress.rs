//! The `admin ingress` commands, with which the operator grants host names to clusters.
//!
//! Grants are stored in an annotation of each Cluster object. A *workspace* is the management API that holds the
//! Clusters of one account or of the operator. A *logical cluster* is a cluster's unique name on the server.

use crate::arguments::ingress::IngressCommand;
use crate::output::{Format, table};
use crate::paths::Paths;
use anyhow::{Context, Result, bail, ensure};
use api::Cluster;
use api::ingress::HOSTS_ANNOTATION;
use controller_runtime::{Client, ListOptions, Patch};
use serde_json::json;
use std::process::ExitCode;

/// Runs one of the commands.
pub(crate) async fn run(paths: &Paths, output: Format, command: IngressCommand) -> Result<ExitCode> {
    let mut clusters = Vec::new();
    for workspace in super::account::workspace_clients(&super::root::connect(paths).await?).await? {
        let objects: Vec<Cluster> = workspace.list("", &ListOptions::default()).await?;
        clusters.extend(objects.into_iter().map(|object| StoredCluster { workspace: workspace.clone(), object }));
    }
    match command {
        IngressCommand::Grant { host, cluster } => grant(&clusters, output, &host, &cluster).await?,
        IngressCommand::Revoke { host } => revoke(&clusters, output, &host).await?,
        IngressCommand::List => list(&clusters, output)?,
    }
    Ok(ExitCode::SUCCESS)
}

async fn grant(clusters: &[StoredCluster], output: Format, host: &str, name: &str) -> Result<()> {
    let by_logical_name = clusters.iter().find(|cluster| cluster.logical_name() == name);
    let by_name = clusters.iter().find(|cluster| cluster.belongs_to_operator() && cluster.name() == name);
    let grantee = by_logical_name.or(by_name).with_context(|| {
        format!("there is no cluster {name:?}; for an account's cluster, give the first label of its ingress address")
    })?;
    let mut logical_names = clusters.iter().map(StoredCluster::logical_name);
    if let Some(owner) =
        logical_names.find(|name| *name != grantee.logical_name() && host.split('.').any(|label| label == *name))
    {
        bail!("{host} is in the subdomain of cluster {owner}, and cannot be granted; choose another name");
    }
    match clusters.iter().find(|cluster| cluster.has_grant(host)).map(StoredCluster::logical_name) {
        None => grantee.set_grants(grantee.object.granted_hosts().chain([host]).collect()).await?,
        Some(holder) if holder == grantee.logical_name() => {}
        Some(holder) => bail!("{host} is already granted to {holder}; run `admin ingress revoke` first"),
    }
    let cluster = grantee.logical_name();
    output.print(&json!({"host": host, "cluster": cluster}), || format!("{host} is granted to {cluster}"))
}

async fn revoke(clusters: &[StoredCluster], output: Format, host: &str) -> Result<()> {
    let holders: Vec<_> = clusters.iter().filter(|cluster| cluster.has_grant(host)).collect();
    let is_verified = clusters.iter().any(|cluster| cluster.object.verified_hosts().any(|verified| verified == host));
    ensure!(
        !holders.is_empty() || !is_verified,
        "a tenant has verified {host} with a DNS record; to override that, grant it to another cluster"
    );
    let is_short_name = clusters.iter().any(|cluster| cluster.object.short_hosts().any(|short| short == host));
    ensure!(
        !holders.is_empty() || !is_short_name,
        "a tenant has chosen {host} as a short name; to override that, grant it to another cluster"
    );
    ensure!(!holders.is_empty(), "{host} is not granted; `admin ingress list` shows all grants");
    for holder in holders {
        holder.set_grants(holder.object.granted_hosts().filter(|granted| *granted != host).collect()).await?;
    }
    output.print(&json!({"revoked": host}), || format!("the grant of {host} is revoked"))
}

fn list(clusters: &[StoredCluster], output: Format) -> Result<()> {
    let (mut grants, mut rows) = (Vec::new(), Vec::new());
    for cluster in clusters {
        let granted = cluster.object.granted_hosts().map(|host| (host, "operator"));
        let short = cluster.object.short_hosts().map(|host| (host, "short-name"));
        for (host, source) in granted.chain(short).chain(cluster.object.verified_hosts().map(|host| (host, "dns"))) {
            grants.push(json!({"host": host, "cluster": cluster.logical_name(), "source": source}));
            rows.push([host, cluster.logical_name(), source].map(str::to_owned).to_vec());
        }
    }
    let text = || if rows.is_empty() { "no grants".to_owned() } else { table(&["HOST", "CLUSTER", "SOURCE"], &rows) };
    output.print(&grants, text)
}

/// A Cluster object, and the client that can update it.
struct StoredCluster {
    workspace: Client,
    object: Cluster,
}

impl StoredCluster {
    fn name(&self) -> &str {
        self.object.metadata.name.as_deref().unwrap_or_default()
    }

    fn logical_name(&self) -> &str {
        self.object.status.logical_cluster.as_deref().unwrap_or_default()
    }

    fn belongs_to_operator(&self) -> bool {
        api::account::account_of(self.logical_name()).is_none()
    }

    fn has_grant(&self, host: &str) -> bool {
        self.object.granted_hosts().any(|granted| granted == host)
    }

    async fn set_grants(&self, hosts: Vec<&str>) -> Result<()> {
        let list = (!hosts.is_empty()).then(|| hosts.join(","));
        let patch = json!({"metadata": {"uid": self.object.metadata.uid, "annotations": {HOSTS_ANNOTATION: list}}});
        self.workspace.patch::<Cluster>("", self.name(), &Patch::Merge(patch)).await?;
        Ok(())
    }
}
