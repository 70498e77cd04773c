//! The `admin abuse` commands, with which the operator finds the owner of a reported address and takes it offline.

use super::account::workspace_clients;
use crate::arguments::abuse::AbuseCommand;
use crate::output::{Format, table};
use crate::paths::Paths;
use crate::remote::printable;
use anyhow::{Context, Result, bail, ensure};
use api::account::{ROOT, account_of, workspace_path};
use api::requests::{MAX_LOG_ENTRIES, RequestReport, SUBRESOURCE};
use api::site::{Address, matches_host};
use api::takedown::{Notice, Takedown};
use api::{Cluster, Workspace};
use controller_runtime::{ApiKind, Client, DeleteOptions, ListOptions, Patch};
use gateway::account_state;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use serde_json::json;
use std::collections::BTreeMap;
use std::process::ExitCode;
use std::time::{Duration, Instant};

/// How long to wait until a Cluster's status reports a change of its takedowns.
const NOTICE_TIMEOUT: Duration = Duration::from_secs(60);
const POLL_INTERVAL: Duration = Duration::from_millis(100);
/// The Takedown annotation with a [`RecordedOwner`] as JSON.
const OWNER_ANNOTATION: &str = "socialweb.computer/recorded-owner";
/// The Takedown annotation with a [`RequestReport`] as JSON.
const REQUESTS_ANNOTATION: &str = "socialweb.computer/recorded-requests";
/// The annotations of an object are limited to 256 KiB in total.
const MAX_REQUESTS_BYTES: usize = 200 << 10;

/// The owner of an address at the time of its takedown. It outlasts the cluster and the account.
#[derive(Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
struct RecordedOwner {
    /// See [`Owner::label`].
    account: String,
    handle: Option<String>,
    did: Option<String>,
    cluster: String,
    logical_cluster: String,
}

/// A Cluster, with its workspace and its account.
struct Owner {
    cluster: Cluster,
    workspace: Client,
    /// `None` for a cluster of the operator.
    account: Option<Workspace>,
}

/// Runs one of the commands.
pub(crate) async fn run(paths: &Paths, output: Format, command: AbuseCommand) -> Result<ExitCode> {
    let root = super::root::connect(paths).await?;
    match command {
        AbuseCommand::Find(target) => match find_owner(&root, &target.address).await? {
            Some(owner) => print_owner(output, &owner)?,
            None => print_recorded_owner(output, &require_record(&root, &target.address, OWNER_ANNOTATION).await?)?,
        },
        AbuseCommand::TakeOffline { target, reason, cluster } => {
            take_offline(&root, output, &target.address, &reason, cluster).await?;
        }
        AbuseCommand::BringOnline { target, cluster } => bring_online(&root, output, &target.address, cluster).await?,
        AbuseCommand::List => {
            let (clusters, _) = list_clusters(&root).await?;
            print_takedowns(output, &list_takedowns(&root).await?, &clusters)?;
        }
        AbuseCommand::Requests { target, log } => {
            let mut report: RequestReport = match find_owner(&root, &target.address).await? {
                Some(owner) => read_requests(&owner, log.limit).await?,
                None => require_record(&root, &target.address, REQUESTS_ANNOTATION).await?,
            };
            keep_latest(&mut report, log.limit);
            super::requests::print(output, &report)?;
        }
    }
    Ok(ExitCode::SUCCESS)
}

async fn require_owner(root: &Client, address: &Address) -> Result<Owner> {
    find_owner(root, address).await?.with_context(|| no_owner_message(address))
}

fn no_owner_message(address: &Address) -> String {
    format!(
        "no cluster serves {address}; it may have been deleted, or may no longer use the domain. Pass a host name, a \
         LoadBalancer's port or a cluster's logical name"
    )
}

/// Returns an annotation of the latest takedown of an address that no cluster serves.
async fn require_record<T: DeserializeOwned>(root: &Client, address: &Address, annotation: &str) -> Result<T> {
    let mut takedowns = list_takedowns(root).await?;
    takedowns.retain(|takedown| {
        let covers = |host| takedown.spec.hosts.iter().any(|pattern| matches_host(pattern, host));
        let is_of_cluster = |name| source_of(takedown).as_deref() == Some(name);
        address.host().is_some_and(covers) || address.logical_cluster().is_some_and(is_of_cluster)
    });
    takedowns.sort_by_key(|takedown| takedown.metadata.creation_timestamp.as_ref().map(|time| time.0));
    let latest = takedowns.iter().rev().find_map(|takedown| read_record(takedown, annotation));
    latest.with_context(|| no_owner_message(address))
}

fn read_record<T: DeserializeOwned>(takedown: &Takedown, annotation: &str) -> Option<T> {
    serde_json::from_str(takedown.metadata.annotations.as_ref()?.get(annotation)?).ok()
}

/// Returns the logical cluster that served the address at the time of the takedown.
fn source_of(takedown: &Takedown) -> Option<String> {
    let owner: Option<RecordedOwner> = read_record(takedown, OWNER_ANNOTATION);
    owner.map(|owner| owner.logical_cluster).or_else(|| takedown.spec.logical_cluster.clone())
}

/// Returns the annotations with which a Takedown keeps the owner and the access log.
async fn record_evidence(owner: &Owner) -> Result<BTreeMap<String, String>> {
    let recorded = RecordedOwner {
        account: owner.label(),
        handle: owner.account.as_ref().and_then(Workspace::handle).map(str::to_owned),
        did: owner.account.as_ref().and_then(Workspace::did).map(str::to_owned),
        cluster: owner.name().to_owned(),
        logical_cluster: logical_name(&owner.cluster).to_owned(),
    };
    let mut annotations = BTreeMap::from([(OWNER_ANNOTATION.to_owned(), serde_json::to_string(&recorded)?)]);
    match read_requests(owner, MAX_LOG_ENTRIES).await {
        Ok(mut report) => {
            let mut encoded = serde_json::to_string(&report)?;
            while encoded.len() > MAX_REQUESTS_BYTES && !report.log.is_empty() {
                let count = report.log.len() * 9 / 10;
                keep_latest(&mut report, count);
                encoded = serde_json::to_string(&report)?;
            }
            annotations.insert(REQUESTS_ANNOTATION.to_owned(), encoded);
        }
        // An unreadable log must not keep a site online.
        Err(error) => eprintln!("warning: the takedown does not keep the access log: {error:#}"),
    }
    Ok(annotations)
}

fn keep_latest(report: &mut RequestReport, count: usize) {
    let excess = report.log.len().saturating_sub(count);
    report.log.drain(..excess);
}

/// Returns all Clusters, and the workspace of each.
async fn list_clusters(root: &Client) -> Result<(Vec<Cluster>, Vec<Client>)> {
    let mut clusters: Vec<Cluster> = Vec::new();
    let mut workspaces = Vec::new();
    for workspace in workspace_clients(root).await? {
        let listed: Vec<Cluster> = match workspace.list("", &ListOptions::default()).await {
            // The workspace was deleted after it was listed.
            Err(error) if error.is_not_found() => continue,
            listed => listed?,
        };
        workspaces.extend(std::iter::repeat_n(workspace, listed.len()));
        clusters.extend(listed);
    }
    Ok((clusters, workspaces))
}

async fn find_owner(root: &Client, address: &Address) -> Result<Option<Owner>> {
    let (clusters, mut workspaces) = list_clusters(root).await?;
    let cluster = match address.owners(&clusters).as_slice() {
        [] => return Ok(None),
        [cluster] => Cluster::clone(cluster),
        several => {
            let names: Vec<_> = several.iter().map(|cluster| logical_name(cluster)).collect();
            bail!("{address} is not served, because several clusters claim it: {}; name one of them", names.join(", "))
        }
    };
    let index = clusters.iter().position(|listed| *listed == cluster).expect("the owner is one of the clusters");
    let mut account = None;
    if let Some(id) = account_of(logical_name(&cluster)) {
        let accounts: Vec<Workspace> = root.list("", &ListOptions::default()).await?;
        let found = accounts.into_iter().find(|account| account.spec.cluster.as_deref() == Some(id));
        account = Some(found.with_context(|| format!("the account of {address} has just been deleted"))?);
    }
    Ok(Some(Owner { cluster, workspace: workspaces.swap_remove(index), account }))
}

async fn take_offline(root: &Client, output: Format, address: &Address, reason: &str, is_whole: bool) -> Result<()> {
    let owner = require_owner(root, address).await?;
    let mut takedown = match address.host() {
        _ if is_whole => Takedown::of_cluster(&owner.cluster, reason),
        Some(host) if !address.is_port_of(&owner.cluster) => Takedown::of_site(host, reason),
        _ => bail!(
            "{address} is not a site; pass --cluster to take all of cluster {} offline",
            logical_name(&owner.cluster)
        ),
    };
    // The reported name may be below a wildcard, which the takedown of a cluster does not list.
    if let Some(host) = address.host()
        && !address.is_port_of(&owner.cluster)
    {
        add_host(&mut takedown, host);
    }
    // A repeated takedown changes only the spec, and so keeps the first evidence.
    takedown.metadata.annotations = Some(record_evidence(&owner).await?);
    let stored = match root.create(&takedown).await {
        Err(error) if error.is_already_exists() => {
            let existing: Option<Takedown> = root.get("", name_of(&takedown)).await?;
            for host in existing.iter().flat_map(|existing| &existing.spec.hosts) {
                add_host(&mut takedown, host);
            }
            root.patch("", name_of(&takedown), &Patch::Merge(json!({"spec": takedown.spec}))).await?
        }
        created => created?,
    };
    wait_for_notice(root, &owner).await?;
    output.print(&stored, || match &stored.spec.logical_cluster {
        Some(cluster) => format!("cluster {cluster} of {} is offline, and its nodes are being released", owner.label()),
        None => format!("{} of {} is offline", stored.spec.hosts.join(", "), owner.label()),
    })
}

fn add_host(takedown: &mut Takedown, host: &str) {
    if !takedown.spec.hosts.iter().any(|listed| listed == host) {
        takedown.spec.hosts.push(host.to_owned());
    }
}

async fn bring_online(root: &Client, output: Format, address: &Address, is_whole: bool) -> Result<()> {
    // A takedown outlasts its cluster, so the address need not have an owner.
    let owner = find_owner(root, address).await?;
    let owners_name = owner.as_ref().map(|owner| logical_name(&owner.cluster));
    let applies = |takedown: &Takedown| {
        let cluster = takedown.spec.logical_cluster.as_deref();
        let is_of_cluster = cluster.is_some() && (cluster == owners_name || cluster == address.logical_cluster());
        let covers = |host| takedown.spec.hosts.iter().any(|pattern| matches_host(pattern, host));
        is_of_cluster || address.host().is_some_and(covers)
    };
    let is_selected = |takedown: &Takedown| match takedown.spec.logical_cluster {
        Some(_) => is_whole || address.logical_cluster().is_some(),
        None => !is_whole && takedown.spec.hosts.iter().map(String::as_str).eq(address.host()),
    };
    let takedowns = list_takedowns(root).await?;
    let (selected, remaining): (Vec<_>, Vec<_>) = takedowns.into_iter().filter(applies).partition(is_selected);
    let hint = remaining.first().map(|takedown| match &takedown.spec.logical_cluster {
        Some(cluster) => format!("{address} is offline with its cluster; run `admin abuse bring-online {cluster}`"),
        None => {
            let hosts = takedown.spec.hosts.join(", ");
            let name = name_of(takedown);
            let command = if takedown.spec.hosts.len() == 1 {
                format!("admin abuse bring-online '{hosts}'")
            } else {
                format!("kubectl edit takedown {name}")
            };
            format!("{address} is offline through the Takedown {name} of {hosts}; run `{command}`")
        }
    });
    if selected.is_empty() {
        bail!(hint.unwrap_or_else(|| format!("{address} is not offline; `admin abuse list` shows all takedowns")));
    }
    for takedown in &selected {
        root.delete::<Takedown>("", name_of(takedown), &DeleteOptions::default()).await?;
    }
    if let Some(owner) = &owner {
        wait_for_notice(root, owner).await?;
    }
    let names: Vec<_> = selected.iter().map(name_of).collect();
    output.print(&json!({"deleted": names, "offline": hint.is_some()}), || match &hint {
        Some(hint) => format!("the takedown has ended, but {hint}"),
        None => format!("the takedown of {address} has ended"),
    })
}

/// Waits until the Cluster's status agrees with the takedowns. Its replica's proxy then applies them too.
async fn wait_for_notice(root: &Client, owner: &Owner) -> Result<()> {
    let started = Instant::now();
    while let Some(cluster) = owner.workspace.get::<Cluster>("", owner.name()).await? {
        if cluster.shows_notice(Notice::for_cluster(&cluster, &list_takedowns(root).await?).as_ref()) {
            break;
        }
        ensure!(
            started.elapsed() < NOTICE_TIMEOUT,
            "the change is stored, but the cluster does not report it after {NOTICE_TIMEOUT:?}; see the server's log"
        );
        tokio::time::sleep(POLL_INTERVAL).await;
    }
    Ok(())
}

async fn list_takedowns(root: &Client) -> Result<Vec<Takedown>> {
    match root.list("", &ListOptions::default()).await {
        Err(error) if error.is_not_found() => bail!("the running server has no takedowns yet; upgrade it"),
        takedowns => Ok(takedowns?),
    }
}

/// Returns the logical clusters that the account has created since a takedown. Any of them can be a copy.
fn newer_clusters<'a>(takedown: &Takedown, clusters: &'a [Cluster]) -> Vec<&'a str> {
    let source = source_of(takedown).unwrap_or_default();
    let Some(account) = account_of(&source) else { return Vec::new() };
    let since = takedown.metadata.creation_timestamp.as_ref().map(|time| time.0);
    let mut names = Vec::new();
    for cluster in clusters {
        let name = logical_name(cluster);
        let created = cluster.metadata.creation_timestamp.as_ref().map(|time| time.0);
        if name != source && account_of(name) == Some(account) && created >= since {
            names.push(name);
        }
    }
    names
}

fn print_recorded_owner(output: Format, owner: &RecordedOwner) -> Result<()> {
    output.print(owner, || {
        let lines = [
            format!("account:          {}", owner.account),
            format!("did:              {}", owner.did.as_deref().unwrap_or("-")),
            format!("cluster:          {} (recorded at the takedown; no longer serves the address)", owner.cluster),
            format!("logical cluster:  {}", owner.logical_cluster),
        ];
        printable(&lines.join("\n"))
    })
}

fn print_takedowns(output: Format, takedowns: &[Takedown], clusters: &[Cluster]) -> Result<()> {
    let to_row = |takedown: &Takedown| {
        let spec = &takedown.spec;
        let created = &takedown.metadata.creation_timestamp;
        let owner: Option<RecordedOwner> = read_record(takedown, OWNER_ANNOTATION);
        let newer = newer_clusters(takedown, clusters);
        vec![
            if spec.hosts.is_empty() { "-".to_owned() } else { spec.hosts.join(",") },
            spec.logical_cluster.clone().unwrap_or_else(|| "-".to_owned()),
            created.as_ref().map(|time| time.0.to_string()).unwrap_or_default(),
            spec.reason.clone(),
            owner.map_or_else(|| "-".to_owned(), |owner| printable(&owner.account)),
            if newer.is_empty() { "-".to_owned() } else { newer.join(",") },
        ]
    };
    output.print(&takedowns, || match takedowns {
        [] => "no takedowns".to_owned(),
        _ => table(
            &["HOSTS", "CLUSTER", "SINCE", "REASON", "ACCOUNT", "NEWER CLUSTERS"],
            &takedowns.iter().map(to_row).collect::<Vec<_>>(),
        ),
    })
}

fn print_owner(output: Format, owner: &Owner) -> Result<()> {
    let Owner { cluster, workspace, account } = owner;
    let hosts: Vec<_> = cluster.subdomain().into_iter().chain(cluster.own_hosts()).collect();
    let notice = cluster.offline_condition().map(|condition| &condition.message);
    let details = json!({
        "handle": account.as_ref().and_then(Workspace::handle),
        "did": account.as_ref().and_then(Workspace::did),
        "state": account.as_ref().map(account_state),
        "workspace": &**workspace.cluster_name(),
        "cluster": owner.name(),
        "logicalCluster": logical_name(cluster),
        "phase": cluster.display_phase(),
        "hosts": hosts,
        "loadBalancers": cluster.status.load_balancers,
        "offline": notice,
    });
    output.print(&details, || {
        let mut lines = vec![format!("account:          {}", owner.label())];
        if let Some(account) = account {
            lines.push(format!("did:              {}", account.did().unwrap_or("-")));
            lines.push(format!("state:            {}", account_state(account)));
        }
        lines.push(format!("workspace:        {}", workspace.cluster_name()));
        lines.push(format!("cluster:          {} ({})", owner.name(), cluster.display_phase()));
        lines.push(format!("logical cluster:  {}", logical_name(cluster)));
        lines.extend(hosts.iter().map(|host| format!("host:             {host}")));
        for api::ingress::LoadBalancerPort { namespace, service, service_port, port } in &cluster.status.load_balancers
        {
            lines.push(format!("load balancer:    port {port} -> {namespace}/{service}:{service_port}"));
        }
        lines.extend(notice.map(|notice| format!("offline:          {notice}")));
        printable(&lines.join("\n"))
    })
}

impl Owner {
    fn name(&self) -> &str {
        self.cluster.metadata.name.as_deref().unwrap_or_default()
    }

    /// The handle or DID of the account, or else the path of its workspace.
    fn label(&self) -> String {
        let Some(account) = &self.account else { return ROOT.to_owned() };
        let path = || workspace_path(account.metadata.name.as_deref().unwrap_or_default());
        account.handle().or(account.did()).map_or_else(path, str::to_owned)
    }
}

fn logical_name(cluster: &Cluster) -> &str {
    cluster.status.logical_cluster.as_deref().unwrap_or_default()
}

fn name_of(takedown: &Takedown) -> &str {
    takedown.metadata.name.as_deref().unwrap_or_default()
}

async fn read_requests(owner: &Owner, limit: usize) -> Result<RequestReport> {
    let path = format!("{}/{}/{SUBRESOURCE}?limit={limit}", ApiKind::of::<Cluster>().path(""), owner.name());
    Ok(owner.workspace.get_json(&path).await?)
}
