//! The `cluster` commands.
//!
//! Most of them change a Cluster object and then poll its status until the change has taken effect.

pub(super) mod access;
mod backend;
mod backups;
mod copies;
mod delete;
mod exec_plugin;
pub(super) mod isolation;
mod kubeconfigs;
mod load;
mod rentals;
mod retries;
mod run;
mod sleep;
mod temporary;
mod wake;
pub mod workspace;

pub(super) use backend::Backend;
pub use backend::client_inside;
pub(super) use backups::{continuous_backup_start, restore_from_backup};
pub(super) use wake::wake_and_wait;

use super::target::{self, Change};
use crate::arguments::access::CopyFlags;
use crate::arguments::renting::NodeProvider;
use crate::arguments::{ClusterCommand, ClusterOptions, NodeFlags, Setting};
use crate::output::{Format, Progress, StatusLine, table};
use crate::paths::Paths;
use crate::program::PROGRAM;
use crate::remote::printable;
use anyhow::{Result, bail, ensure};
use api::{Cluster, ClusterSpec, ClusterStorage, NodeScaling};
use deploy::isolation::Change as IsolationChange;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::Condition;
use std::process::ExitCode;
use std::time::{Duration, Instant};
use temporary::TemporaryCluster;

const READY_TIMEOUT: Duration = Duration::from_secs(30);
/// How long a cluster can remain `Suspended` after the cause has ended.
const RESUME_TIMEOUT: Duration = Duration::from_secs(3);
/// The time limit of a stop, a sleep or a deletion, including the release of the cluster's VMs. The release follows the
/// grace periods of the Pods, and the server gives a rented node ten minutes to flush its volumes.
const RELEASE_TIMEOUT: Duration = Duration::from_secs(900);
const MIN_POLL_INTERVAL: Duration = Duration::from_millis(2);
const POLL_INTERVAL: Duration = Duration::from_millis(200);

/// Runs one of the commands.
pub(crate) async fn run(paths: &Paths, output: Format, mut options: ClusterOptions) -> Result<ExitCode> {
    let backend = &Backend::new(target::connect(paths, &options.target, change_of(&options.command)).await?);
    if let ClusterCommand::Create { nodes, .. }
    | ClusterCommand::Update { nodes, .. }
    | ClusterCommand::Run { nodes, .. } = &mut options.command
    {
        for accounts in [&mut nodes.market.bidders, &mut nodes.market.denied_bidders] {
            *accounts = backend.directory().to_dids(accounts).await?.into_iter().map(Into::into).collect();
        }
        backend.directory().check_bidder_lists(&nodes.market.bidders, &nodes.market.denied_bidders).await?;
    }
    let config = &options.target.remote.config;
    // Suggested commands must select the same target as this one.
    let target_flag = match &options.target.remote.gateway {
        Some(gateway) => format!(" --gateway {gateway}"),
        None if options.target.local => " --local".to_owned(),
        None => String::new(),
    };
    match options.command {
        ClusterCommand::Create { name, expires_after, nodes } => {
            create(backend, output, &name, &nodes, expires_after, &target_flag).await?
        }
        ClusterCommand::Run { options, nodes } => {
            let copy = CopyFlags { access: nodes.access, isolation: options.isolation };
            return Box::pin(run::run(backend, options, requested_cluster(&nodes), copy)).await;
        }
        ClusterCommand::Load { name, images } => load::run(backend, output, &name, &images).await?,
        ClusterCommand::Update { name, nodes, isolation, reset } => {
            update(backend, output, &name, &nodes, isolation.change(), &reset).await?
        }
        ClusterCommand::Fork(options) => copies::fork(backend, output, options).await?,
        ClusterCommand::Export(options) => copies::export(backend, output, options).await?,
        ClusterCommand::Import(options) => copies::import(backend, output, options).await?,
        ClusterCommand::Backups(options) => backups::list(backend, output, options).await?,
        ClusterCommand::Restore(options) => backups::restore(backend, output, options).await?,
        ClusterCommand::List => {
            let clusters = backend.list().await?;
            output.print(&clusters, || match clusters.as_slice() {
                [] => "no clusters".to_owned(),
                some => printable(&rows(some)),
            })?;
            // The operator neither signs in to rent nor is a member of another account.
            if !backend.session.login.did.is_operator() {
                super::login::warn_about_sign_in(&backend.session, &clusters).await;
                super::member::print_shared_notice(&backend.session).await;
            }
        }
        ClusterCommand::Get { name } => {
            let cluster = backend.get(&name).await?;
            let text = describe(&cluster);
            let handles = backend.directory().handles_for(output, &text).await;
            output.print(&cluster, || printable(&handles.annotate(&text)))?;
        }
        ClusterCommand::Access(command) => Box::pin(access::run(backend, output, command)).await?,
        ClusterCommand::Requests { name, log } => super::requests::run(backend, output, &name, log.limit).await?,
        ClusterCommand::Stop { name, no_wait } => stop(backend, output, &name, no_wait).await?,
        ClusterCommand::Start { name } => start(backend, output, &name).await?,
        ClusterCommand::Sleep { name, no_wait } => sleep::run(backend, output, &name, no_wait).await?,
        ClusterCommand::Wake { name, no_wait } => wake::run(backend, output, &name, no_wait).await?,
        ClusterCommand::Kubeconfig(options) => kubeconfigs::issue(backend, config, output, options).await?,
        ClusterCommand::ListKubeconfigs { name } => kubeconfigs::list(backend, output, &name).await?,
        ClusterCommand::RevokeKubeconfig { name, serial } => {
            kubeconfigs::revoke(backend, output, &name, &serial).await?
        }
        ClusterCommand::Credential(options) => exec_plugin::run(backend, config, options).await?,
        ClusterCommand::Delete { name, no_wait, yes, ignore_not_found, purge } => {
            delete::run(backend, output, &name, delete::Flags { no_wait, yes, ignore_not_found, purge }).await?
        }
        ClusterCommand::Purge(options) => backups::purge(backend, output, options).await?,
    }
    Ok(ExitCode::SUCCESS)
}

fn change_of(command: &ClusterCommand) -> Change<'_> {
    match command {
        ClusterCommand::Delete { name, .. }
        | ClusterCommand::Sleep { name, .. }
        | ClusterCommand::Stop { name, .. } => Change::Cluster(name),
        ClusterCommand::Purge(options) => Change::Cluster(&options.name),
        ClusterCommand::Update { name, nodes, isolation, .. }
            if nodes.access.is_some() || isolation.change() != IsolationChange::default() =>
        {
            Change::Cluster(name)
        }
        _ => Change::None,
    }
}

async fn create(
    backend: &Backend,
    output: Format,
    name: &str,
    nodes: &NodeFlags,
    expires_after: Option<u32>,
    target_flag: &str,
) -> Result<()> {
    let started = Instant::now();
    let settings = requested_cluster(nodes);
    let created = match expires_after {
        Some(lifetime_secs) => {
            let copy = CopyFlags::with_access(nodes.access);
            let request = TemporaryCluster { name: Some(name), lifetime_secs, settings, copy, ..Default::default() };
            request.create(backend).await?
        }
        None => backend.create(name, &settings.spec, nodes.access).await?,
    };
    let cluster = wait_for_new_cluster(backend, name, created).await?;
    let elapsed = started.elapsed();
    let phase = if suspension_message(name, &cluster).is_some() { "Suspended" } else { "Ready" };
    if let Some(limited) = condition(&cluster, "DiskLimited") {
        eprintln!("warning: {}", printable(&limited.message));
    }
    output.print(&cluster, || {
        format!(
            "cluster {name} is {phase} with no nodes, after {:.1} ms{}\n\
             next: {PROGRAM} cluster kubeconfig {name}{target_flag}",
            elapsed.as_secs_f64() * 1000.0,
            expiry_note(&cluster)
        )
    })
}

/// Returns the end of the line that reports a new cluster.
fn expiry_note(cluster: &Cluster) -> String {
    cluster.expires_at().map(|time| format!("; it expires at {time:.0}")).unwrap_or_default()
}

/// Most changes take milliseconds, so the interval starts short.
fn poll_interval(started: Instant) -> Duration {
    (started.elapsed() / 4).clamp(MIN_POLL_INTERVAL, POLL_INTERVAL)
}

async fn start(backend: &Backend, output: Format, name: &str) -> Result<()> {
    ensure!(backend.get(name).await?.metadata.deletion_timestamp.is_none(), "cluster {name:?} is being deleted");
    backend.set_running(name, true).await?;
    let cluster = wait_until_ready(backend, name, backend.get(name).await?).await?;
    output.print(&cluster, || format!("cluster {name} is Ready"))
}

/// Waits until the cluster can start nodes.
async fn wait_until_ready(backend: &Backend, name: &str, cluster: Cluster) -> Result<Cluster> {
    let cluster = wait_until_ready_or_suspended(backend, name, cluster).await?;
    match suspension_message(name, &cluster) {
        Some(message) => bail!(message),
        None => Ok(cluster),
    }
}

/// Waits for a cluster that the command has created. If it cannot start nodes, it still exists, so this only warns.
async fn wait_for_new_cluster(backend: &Backend, name: &str, cluster: Cluster) -> Result<Cluster> {
    let cluster = wait_until_ready_or_suspended(backend, name, cluster).await?;
    if let Some(message) = suspension_message(name, &cluster) {
        eprintln!("warning: {message}");
    }
    Ok(cluster)
}

fn suspension_message(name: &str, cluster: &Cluster) -> Option<String> {
    let ready = condition(cluster, "Ready").filter(|ready| ready.reason == api::SUSPENDED)?;
    Some(format!("cluster {name:?} cannot start nodes: {}", printable(&ready.message)))
}

async fn wait_until_ready_or_suspended(backend: &Backend, name: &str, mut cluster: Cluster) -> Result<Cluster> {
    let started = Instant::now();
    let _status = StatusLine::start(format!("waiting until {name} is Ready"));
    while condition(&cluster, "Ready").is_none_or(|ready| ready.status != "True") {
        ensure_online(&cluster)?;
        if suspension_message(name, &cluster).is_some() && started.elapsed() > RESUME_TIMEOUT {
            break;
        }
        ensure!(
            started.elapsed() < READY_TIMEOUT,
            "cluster {name:?} is not Ready after {READY_TIMEOUT:?}; see `cluster get` and the server's log"
        );
        tokio::time::sleep(poll_interval(started)).await;
        cluster = backend.get(name).await?;
    }
    Ok(cluster)
}

/// Fails with the operator's reason if the cluster is offline.
fn ensure_online(cluster: &Cluster) -> Result<()> {
    match cluster.offline_condition() {
        Some(offline) if cluster.is_offline() => bail!(printable(&offline.message)),
        _ => Ok(()),
    }
}

async fn stop(backend: &Backend, output: Format, name: &str, no_wait: bool) -> Result<()> {
    let before = backend.get(name).await?;
    ensure!(before.metadata.deletion_timestamp.is_none(), "cluster {name:?} is being deleted");
    backend.set_running(name, false).await?;
    if before.has_frozen_pods() {
        eprintln!("warning: the stop discards the suspended nodes, with the memory and emptyDir volumes of their Pods");
    }
    let mut cluster = backend.get(name).await?;
    if no_wait {
        return output.print(&cluster, || format!("cluster {name} is being stopped"));
    }
    let started = Instant::now();
    let mut progress = Progress::new();
    loop {
        let has_no_nodes = cluster.status.nodes == Some(0) && cluster.suspension_step().is_none();
        match condition(&cluster, "Ready") {
            Some(ready) if ready.reason == api::STOPPED && has_no_nodes => break,
            Some(ready) if ready.reason == "TeardownRefused" => {
                bail!("cannot release the nodes of cluster {name:?}: {}", printable(&ready.message))
            }
            _ => progress.update(&format!("stopping {name}")),
        }
        ensure!(!cluster.is_running(), "cluster {name:?} is still running: another client started it");
        ensure!(
            started.elapsed() < RELEASE_TIMEOUT,
            "cluster {name:?} still has nodes after {RELEASE_TIMEOUT:?}; {}",
            release_hint(&cluster)
        );
        tokio::time::sleep(POLL_INTERVAL).await;
        cluster = backend.get(name).await?;
    }
    drop(progress);
    output.print(&cluster, || format!("cluster {name} is stopped; its objects and volumes are kept"))
}

/// Says where to find the reason that a cluster's nodes are not released.
fn release_hint(cluster: &Cluster) -> &'static str {
    if condition(cluster, api::cloud::COST_CONDITION).is_some() {
        return "its cloud VMs may still be billed. The server keeps trying to delete them, and the operator's `doctor` \
                reports a deletion that fails";
    }
    "see the server's log"
}

fn condition<'a>(cluster: &'a Cluster, condition_type: &str) -> Option<&'a Condition> {
    cluster.status.conditions.iter().find(|condition| condition.type_ == condition_type)
}

/// A Cluster that has only the settings that the flags give.
fn requested_cluster(flags: &NodeFlags) -> Cluster {
    // The flags' parsers reject values above `i32::MAX`.
    let signed = |value: Option<u32>| value.map(u32::cast_signed);
    let spec = ClusterSpec {
        running: None,
        market: flags.market.settings(),
        nodes: NodeScaling {
            provider: flags.market.node_provider.map(NodeProvider::source),
            max: flags.max_nodes,
            pods_per_node: flags.pods_per_node,
            hold_seconds: signed(flags.hold),
            cpus: flags.cpus,
            memory_mi_b: signed(flags.memory),
            disk_mi_b: signed(flags.disk),
            cloud: (flags.market.node_provider == Some(NodeProvider::Cloud)).then_some(true),
        },
        sleep: api::sleep::SleepSpec {
            after_seconds: signed(flags.sleep_after),
            mode: flags.sleep_mode,
            discard_empty_dirs: flags.sleep_discard_empty_dirs,
            exempt_paths: flags.sleep_exempt_path.clone(),
            exempt_user_agents: flags.sleep_exempt_user_agent.clone(),
            wake_on_writes: flags.sleep_wake_on_writes,
            wake_schedule: flags.sleep_wake_schedule.clone(),
        },
        storage: ClusterStorage { limit_mi_b: signed(flags.storage_limit) },
    };
    Cluster { spec, ..Cluster::default() }
}

async fn update(
    backend: &Backend,
    output: Format,
    name: &str,
    flags: &NodeFlags,
    isolation: IsolationChange,
    reset: &[Setting],
) -> Result<()> {
    let changes_isolation = isolation != IsolationChange::default();
    let requested = requested_cluster(flags);
    let changes_spec = requested != Cluster::default() || !reset.is_empty();
    ensure!(
        changes_spec || changes_isolation || flags.access.is_some(),
        "nothing to update; give a setting such as `--memory 2Gi`, or `--reset memory`"
    );
    let mut patch = serde_json::json!(requested.spec);
    for setting in reset {
        let (section, field) = setting.field();
        ensure!(patch[section][field].is_null(), "cannot both set and reset spec.{section}.{field}");
        patch[section][field] = serde_json::Value::Null;
    }
    let before = backend.get(name).await?;
    let changes_provider = patch["nodes"].get("provider").is_some();
    if changes_provider && before.uses_cloud() && !requested.uses_cloud() {
        patch["nodes"]["cloud"] = serde_json::Value::Null;
    }
    // A new list must also agree with the stored list that the patch keeps.
    let new = &requested.spec.market;
    let stored = &before.spec.market;
    let directory = backend.directory();
    if patch["market"].get("deniedBidders").is_none() {
        directory.check_bidder_lists(&new.bidders, &stored.denied_bidders).await?;
    }
    if patch["market"].get("bidders").is_none() {
        directory.check_bidder_lists(&stored.bidders, &new.denied_bidders).await?;
    }
    let mut cluster = if changes_spec { backend.patch_spec(name, patch).await? } else { before.clone() };
    if changes_isolation {
        cluster = isolation::update(backend, name, &cluster, isolation).await?;
    }
    if let Some(mode) = flags.access {
        cluster = access::set_mode(backend, name, cluster, mode).await?;
    }
    if flags.sleep_after.is_some() || before.spec.sleep != cluster.spec.sleep {
        sleep::warn_about_blockers(backend, name, &cluster).await;
    }
    let size = |nodes: &NodeScaling| (nodes.cpus, nodes.memory_mi_b, nodes.disk_mi_b);
    let settings = settings(&cluster);
    let handles = directory.handles_for(output, &settings).await;
    output.print(&cluster, || {
        let mut text = format!("cluster {name} is updated: {}", handles.annotate(&settings));
        if size(&before.spec.nodes) != size(&cluster.spec.nodes) && cluster.status.nodes > Some(0) {
            text.push_str("\nrunning nodes keep their size; `kubectl drain` a node to replace it");
        }
        text
    })
}

/// The settings that the cluster specifies, as flags.
fn settings(cluster: &Cluster) -> String {
    let spec = &cluster.spec;
    let all = [
        ("max-nodes", spec.nodes.max, ""),
        ("pods-per-node", spec.nodes.pods_per_node, ""),
        ("hold", spec.nodes.hold_seconds, "s"),
        ("sleep-after", spec.sleep.after_seconds, "s"),
        ("cpus", spec.nodes.cpus, ""),
        ("memory", spec.nodes.memory_mi_b, "Mi"),
        ("disk", spec.nodes.disk_mi_b, "Mi"),
        ("storage-limit", spec.storage.limit_mi_b, "Mi"),
    ];
    let mut set: Vec<_> =
        all.into_iter().filter_map(|(flag, value, unit)| Some(format!("--{flag} {}{unit}", value?))).collect();
    if cluster.is_private() {
        set.push("--access private".to_owned());
    }
    if cluster.blocks_outbound() {
        set.push("--outbound block".to_owned());
    }
    set.extend(sleep::flags(&cluster.spec.sleep));
    set.extend(rentals::flags(cluster));
    if set.is_empty() { "defaults".to_owned() } else { set.join(" ") }
}

fn rows(clusters: &[Cluster]) -> String {
    let now = jiff::Timestamp::now();
    let has_expiry = clusters.iter().any(|cluster| cluster.expires_at().is_some());
    let has_private = clusters.iter().any(Cluster::is_private);
    let row = |cluster: &Cluster| {
        let created = cluster.metadata.creation_timestamp.as_ref();
        let mut cells = vec![
            cluster.metadata.name.clone().unwrap_or_default(),
            cluster.display_phase().to_owned(),
            cluster.status.nodes.unwrap_or(0).to_string(),
            created.map_or_else(String::new, |time| {
                apimachinery::table::human_duration(now.duration_since(time.0).unsigned_abs())
            }),
        ];
        if has_private {
            cells.push(cluster.access_mode().as_str().to_owned());
        }
        if has_expiry {
            cells.push(time_to_expiry(cluster, now));
        }
        cells.push(suspension_of(cluster).unwrap_or_default());
        cells
    };
    let mut headings = vec!["NAME", "PHASE", "NODES", "AGE"];
    if has_private {
        headings.push("ACCESS");
    }
    if has_expiry {
        headings.push("EXPIRES");
    }
    if clusters.iter().any(|cluster| suspension_of(cluster).is_some()) {
        headings.push("SUSPENSION");
    }
    table(&headings, &clusters.iter().map(row).collect::<Vec<_>>())
}

fn time_to_expiry(cluster: &Cluster, now: jiff::Timestamp) -> String {
    match cluster.expires_at() {
        None => "never".to_owned(),
        Some(time) if time <= now => "now".to_owned(),
        Some(time) => format!("in {}", apimachinery::table::human_duration(now.duration_until(time).unsigned_abs())),
    }
}

/// Describes the saved nodes of a cluster, or the step that saves or resumes them.
fn suspension_of(cluster: &Cluster) -> Option<String> {
    cluster.suspension_step()?;
    Some(printable(&condition(cluster, api::suspension::CONDITION)?.message))
}

fn describe(cluster: &Cluster) -> String {
    let status = &cluster.status;
    let mut lines = vec![
        format!("name:             {}", cluster.metadata.name.as_deref().unwrap_or_default()),
        format!("phase:            {}", cluster.display_phase()),
        format!("logical cluster:  {}", status.logical_cluster.as_deref().unwrap_or("-")),
        format!("url:              {}", status.url.as_deref().unwrap_or("-")),
        format!("nodes:            {}", status.nodes.unwrap_or(0)),
        format!("access:           {}", cluster.access_mode().as_str()),
        format!("settings:         {}", settings(cluster)),
    ];
    lines.extend(cluster.describe_blocked_connections().map(|message| format!("outbound:         {message}")));
    lines.extend(cluster.expires_at().map(|time| format!("expires:          {time}")));
    lines.extend(backups::describe_interrupted_restore(cluster));
    // Zero means that no node expires.
    let expiry = status.node_expiry.filter(|time| *time > 0).and_then(|time| jiff::Timestamp::from_second(time).ok());
    lines.extend(expiry.map(|time| format!("node expiry:      {time}")));
    lines.extend(status.ingress_url.iter().map(|url| format!("ingress:          {url}")));
    lines.extend(cluster.granted_hosts().map(|host| format!("granted host:     {host}")));
    lines.extend(cluster.short_hosts().map(|host| format!("short name:       {host}")));
    for (host, refusal) in cluster.refused_short_hosts() {
        lines.push(format!("refused name:     {}", refusal.describe(host)));
    }
    lines.extend(cluster.verified_hosts().map(|host| format!("verified host:    {host}")));
    for host in cluster.pending_hosts() {
        let name = api::ingress::challenge_name(host);
        let value = cluster.challenge_value().unwrap_or_default();
        lines.push(format!("pending host:     {host} (create the TXT record {name} with the value {value})"));
    }
    for api::ingress::LoadBalancerPort { namespace, service, service_port, port } in &status.load_balancers {
        lines.push(format!("load balancer:    port {port} -> {namespace}/{service}:{service_port}"));
    }
    for volume in &status.volumes {
        lines.push(format!("volume:           {}/{}: {}", volume.namespace, volume.claim, volume.describe_use()));
    }
    for condition in &status.conditions {
        lines.push(format!(
            "condition:        {}={} ({}) {}",
            condition.type_, condition.status, condition.reason, condition.message
        ));
    }
    lines.extend(status.rentals.iter().flat_map(rentals::describe));
    lines.join("\n")
}
