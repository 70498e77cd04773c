//! The format of a *binding*: the root-owned TOML file in which the operator configures one service or static site (a
//! *target*) on a host.
//!
//! The target's repository contains a *recipe*, which says how to build and run it and requests resources. The binding
//! grants them: a source repository, build sandboxes, directories, secrets and an address for clients.
//!
//! The field names are the TOML keys, and the doc comments become the descriptions in `schemas/binding.json`. In them,
//! a *presence response* is a process's signed reply to a health probe, the *trust anchor* is the public key that
//! verifies it, and a *brake* is a file that pauses deployments or restarts.
//!
//! Build sandboxes are called *runners*. Files that end in `.cc` are Idunn's binary record files.

mod backup;
mod environment;
mod paths;
mod rules;
mod runner;
#[cfg(test)]
mod tests;
mod upstream;
pub(crate) mod web;

use crate::config::document::text::{
    AbsolutePath, Branch, Endpoint, EnvironmentName, FirewallSet, GroupName, HostName, IpAddress, LeafName, Login,
    NameText, Origin, PublicUrl, RelativePath, Revision, Sha256, TagPattern, UrlPath, UserAndGroup, Word,
};
pub(crate) use backup::SnapshotPolicy;
use idunn_runtime::Name;
pub(crate) use rules::check_together;
pub(crate) use rules::{RESERVED_PREFIX, SERVICE_KEY_ENV};
pub use runner::Runner;
pub(crate) use runner::{RunnerDriver, StepPermission};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

const DEFAULT_FENCING_SECONDS: u32 = 120;
const DEFAULT_READY_SECONDS: u32 = 300;
const DEFAULT_ROUTING_SECONDS: u32 = 120;

/// The version of the binding format.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub(crate) enum BindingSchema {
    /// Version 2.
    #[serde(rename = "gamecult.idunn.operator_binding.v2")]
    V2,
}

/// The host's configuration of one target. It contains no secrets; `secret_files` refers to them by path.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct Binding {
    /// The format version of this file.
    pub(crate) schema: BindingSchema,
    /// The name of the target.
    #[schemars(with = "NameText")]
    pub(crate) target: Name,
    /// The profiles that include this target, for `idunn up profile:NAME`.
    #[serde(default)]
    #[schemars(with = "Vec<NameText>")]
    pub(crate) profiles: Vec<Name>,
    /// The source repository and the rules for selecting a commit.
    pub(crate) repository: Repository,
    /// The build sandboxes, by name.
    #[serde(default)]
    #[schemars(with = "BTreeMap<NameText, Runner>")]
    pub(crate) runners: BTreeMap<Name, Runner>,
    /// The workload driver, paths and resource limits.
    pub(crate) workload: Workload,
    /// The identity of the running service.
    #[serde(default)]
    pub(crate) runtime_identity: RuntimeIdentity,
    /// The route through which clients reach the service.
    pub(crate) route: Option<Route>,
    /// The location of the write lease, which lets one process at a time write state.
    pub(crate) process_write_lease: Option<ProcessWriteLease>,
    /// The brakes that pause deployments and restarts.
    #[serde(default)]
    pub(crate) brakes: Brakes,
    /// Settings for replacing the running release.
    #[serde(default)]
    pub(crate) rollout: Rollout,
    /// The timeout of each deployment phase.
    #[serde(default)]
    pub(crate) deadlines: Deadlines,
    /// The host that runs the target, if several hosts share the same bindings.
    pub(crate) placement: Option<Placement>,
    /// Providers that Idunn does not manage, for dependencies of kind `external-operator-binding`.
    #[serde(default)]
    pub(crate) external_capabilities: Vec<ExternalCapability>,
    /// The destinations of incident notifications.
    pub(crate) incidents: Option<Incidents>,
    /// Snapshots and backups of the service's state.
    #[serde(default)]
    pub(crate) backup: backup::Backup,
    /// The users and the forge that may deploy the target.
    #[serde(default)]
    pub(crate) deploy: Deploy,
}

/// The users and the forge that may deploy a target. None of them can change its binding.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub(crate) struct Deploy {
    /// The users who may run `idunn up`, `restart`, `status` and `logs` for the target.
    #[serde(default)]
    pub(crate) users: Vec<Login>,
    /// A file with the secret with which a forge signs its requests to `/hooks/<target>`.
    pub(crate) webhook_secret_file: Option<AbsolutePath>,
}

/// The source repository and the rules for selecting a commit.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct Repository {
    /// The URL or local path of the repository.
    pub(crate) origin: Origin,
    /// The branch that must contain every deployed commit.
    #[serde(default = "main_branch")]
    pub(crate) admitted_ref: Branch,
    /// Every deployed commit must be this commit or descend from it.
    pub(crate) minimum_revision: Revision,
    /// The policy for selecting the commit to deploy.
    #[serde(default)]
    pub(crate) selection: Selection,
    /// The commit, for `pinned-object`.
    pub(crate) pinned_revision: Option<Revision>,
    /// The keys that may sign release tags, for `signed-release`: a file with lines `<name> ssh-ed25519 <key>`.
    pub(crate) release_authority_store: Option<AbsolutePath>,
    /// The pattern of release tags, for `signed-release`. The highest version is deployed.
    #[serde(default = "version_tags")]
    pub(crate) release_tags: TagPattern,
    /// The path of the recipe in the repository.
    #[serde(default = "recipe_path")]
    pub(crate) recipe_path: RelativePath,
    /// The submodules, by their paths. They must be exactly those that the recipe requires.
    #[serde(default)]
    pub(crate) gitlinks: BTreeMap<RelativePath, Gitlink>,
    /// A file with `user:password` or `user:token` for HTTPS origins. Only root needs to be able to read it.
    pub(crate) credentials_file: Option<AbsolutePath>,
    /// The private key for SSH origins, without a passphrase. Only root needs to be able to read it.
    pub(crate) ssh_key_file: Option<AbsolutePath>,
    /// The host keys of SSH origins, in addition to `/etc/ssh/ssh_known_hosts`. Unknown hosts are refused.
    pub(crate) ssh_known_hosts_file: Option<AbsolutePath>,
    /// Whether to fetch the files that Git LFS stores. Requires `git-lfs`.
    #[serde(default)]
    pub(crate) lfs: bool,
    /// How often the daemon checks for a newly selected commit and deploys it. Never, if absent.
    #[schemars(range(min = 1))]
    pub(crate) poll_seconds: Option<u32>,
    /// The `uid:gid` that Git runs as.
    #[serde(default = "default_user")]
    pub(crate) user: UserAndGroup,
    /// The timeout for fetching and for unpacking the source, in seconds.
    #[serde(default = "ten_minutes")]
    pub(crate) timeout_seconds: u32,
    /// The maximum size of the unpacked source, in MiB.
    #[serde(default = "two_gibibytes")]
    pub(crate) maximum_mebibytes: u32,
    /// Marks a binding in upstream's format, in which every runner with a network may use external inputs.
    /// Idunn does not use the directory.
    pub(crate) checkout: Option<AbsolutePath>,
}

/// The policy for selecting the commit to deploy.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "kebab-case")]
pub(crate) enum Selection {
    /// The commit in `pinned_revision`.
    PinnedObject,
    /// The head of `admitted_ref` at the time of the deployment.
    #[default]
    RefHead,
    /// The release tag with the highest version, which the release authority must have signed.
    SignedRelease,
}

/// The source of a submodule.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub(crate) struct Gitlink {
    /// The submodule's repository. `.gitmodules` is ignored.
    pub(crate) origin: Origin,
}

/// How and where a target runs.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct Workload {
    /// The driver that runs the target.
    pub(crate) driver: WorkloadDriver,
    /// The prefix of unit names, for `systemd-transient`. Defaults to the target's name.
    #[schemars(with = "Option<NameText>")]
    pub(crate) unit_prefix: Option<Name>,
    /// The directory of installed releases. Defaults to `/srv/<target>/releases`.
    pub(crate) release_root: Option<AbsolutePath>,
    /// The directory of runtime files, such as the write lease. Defaults to `/srv/<target>/runtime`.
    pub(crate) runtime_root: Option<AbsolutePath>,
    /// The service's state directory. Defaults to `/srv/<target>/state`.
    pub(crate) state_root: Option<AbsolutePath>,
    /// The state directory of the previous generation, when `state_root` is a new directory. Setting it allows the
    /// recipe's migration, which gets read-only access to it.
    pub(crate) previous_state_root: Option<AbsolutePath>,
    /// The group that may write state. Without it, the state belongs to the process's own group.
    pub(crate) state_group: Option<GroupName>,
    /// Mounts the state read-only until the process is granted the write lease. Always on for a `[program]`.
    #[serde(default)]
    pub(crate) enforce_lease: bool,
    /// The limit on open files. If absent, the soft limit is 65536 or the host's hard limit, whichever is lower.
    #[schemars(range(min = 64, max = 1_048_576))]
    pub(crate) open_files: Option<u32>,
    /// The network access of the process.
    #[serde(default)]
    pub(crate) network: Network,
    /// Additional paths that the process may read.
    #[serde(default)]
    pub(crate) read_only_paths: Vec<AbsolutePath>,
    /// Additional paths that the process may write.
    #[serde(default)]
    pub(crate) read_write_paths: Vec<AbsolutePath>,
    /// Devices that the process may use.
    #[serde(default)]
    pub(crate) devices: Vec<AbsolutePath>,
    /// The memory limit, in MiB.
    #[serde(default = "half_gibibyte")]
    #[schemars(range(min = 1))]
    pub(crate) memory_mebibytes: u32,
    /// The CPU limit, in percent of one CPU.
    #[serde(default = "one_cpu")]
    #[schemars(range(min = 1, max = 100_000))]
    pub(crate) cpu_quota_percent: u32,
    /// Environment variables of the process.
    #[serde(default)]
    pub(crate) environment: BTreeMap<EnvironmentName, Word>,
    /// Secret files, by variable name. Each variable holds the path of a copy that the process can read.
    /// `GAMECULT_RUNTIME_PRESENCE_IDENTITY` is the service's signing key and defaults to
    /// `/etc/gamecult/<target>/presence.cc`.
    #[serde(default)]
    pub(crate) secret_files: BTreeMap<EnvironmentName, AbsolutePath>,
    /// Values for the recipe's arguments of kind `binding`.
    #[serde(default)]
    #[schemars(with = "BTreeMap<NameText, Word>")]
    pub(crate) argument_bindings: BTreeMap<Name, Word>,
    /// The symlink to the current release, for `static-release`. Defaults to `/srv/<target>/current`.
    pub(crate) current_link: Option<AbsolutePath>,
    /// A host-specific file to copy into each static release.
    pub(crate) carry: Option<Carry>,
    /// A private file of `NAME=value` lines, which a `[program]` gets as variables. `idunn env` edits it.
    pub(crate) environment_file: Option<AbsolutePath>,
    /// The isolation of a service.
    pub(crate) hardening: Option<Hardening>,
    /// Whether a trial run has no network, none of the host's Unix sockets, and only read access to `read_write_paths`.
    /// Defaults to true.
    #[serde(skip_serializing_if = "Option::is_none")]
    isolate_trial: Option<bool>,
}

impl Workload {
    /// Returns `isolate_trial` or its default.
    pub(crate) fn isolates_trial(&self) -> bool {
        self.isolate_trial.unwrap_or(true)
    }
}

/// The driver that runs a target.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "kebab-case")]
pub(crate) enum WorkloadDriver {
    /// Idunn's built-in process manager.
    Process,
    /// Transient systemd units.
    SystemdTransient,
    /// No process. A symlink points to the release that a web server serves.
    StaticRelease,
}

/// The isolation of a service.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "kebab-case")]
pub(crate) enum Hardening {
    /// The sandbox of the workload driver, which is also the default.
    Strict,
}

/// The network access of a process.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "kebab-case")]
pub enum Network {
    /// The host's network. The process listens on its private address.
    #[default]
    HostPrivate,
    /// No network access.
    None,
}

/// A host-specific file that is copied into a static release when it is published.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct Carry {
    /// The path of the file on the host.
    pub(crate) source: AbsolutePath,
    /// The file name in the release directory.
    pub(crate) destination: LeafName,
}

/// The identity of the running service.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub(crate) struct RuntimeIdentity {
    /// The name of the service, unique across hosts. Defaults to the target's name.
    #[schemars(with = "Option<NameText>")]
    pub(crate) runtime_id: Option<Name>,
    /// The ID of the key that must sign presence responses. Defaults to the trust anchor's key.
    pub(crate) expected_signer_identity_id: Option<Sha256>,
    /// The file with the service's public key. Defaults to `/etc/gamecult/idunn/anchors/<target>.cc`.
    pub(crate) trust_anchor_store: Option<AbsolutePath>,
}

/// The route through which clients reach a service or site.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct Route {
    /// The proxy that forwards client traffic.
    #[serde(default)]
    pub(crate) driver: RouteDriver,
    /// The name of the route on this host. Defaults to the target's name.
    #[schemars(with = "Option<NameText>")]
    pub(crate) route_id: Option<Name>,
    /// The address that clients connect to.
    pub(crate) stable_endpoint: Endpoint,
    /// The first port of the loopback range that is assigned to instances. Required for a service.
    #[serde(default, skip_serializing_if = "is_zero")]
    #[schemars(range(min = 1024))]
    pub(crate) private_port_start: u16,
    /// The last port of that range. It needs at least two ports, because the old and new instances run concurrently.
    #[serde(default, skip_serializing_if = "is_zero")]
    #[schemars(range(min = 1024))]
    pub(crate) private_port_end: u16,
    /// The configuration fragment that nginx includes. Defaults to `/etc/nginx/idunn-routes/<stream or
    /// http>/<route>.conf`.
    pub(crate) config_path: Option<AbsolutePath>,
    /// An nftables set to which Idunn adds the stable endpoint, as `address . protocol . port`, while the route is
    /// active. If omitted, Idunn does not change the firewall.
    pub(crate) firewall_set: Option<FirewallSet>,
    /// A virtual host that serves the route in addition to `stable_endpoint`, for `nginx-http`. Routes can share its port.
    pub(crate) public_url: Option<PublicUrl>,
    /// The addresses on which `public_url` listens; `0.0.0.0` if empty.
    #[serde(default)]
    pub(crate) public_addresses: Vec<IpAddress>,
    /// The PEM certificate chain for an `https://` `public_url`.
    pub(crate) tls_certificate_file: Option<AbsolutePath>,
    /// The PEM private key for an `https://` `public_url`.
    pub(crate) tls_key_file: Option<AbsolutePath>,
    /// Obtains and renews the certificate of `public_url`. Setting it accepts the authority's terms of service.
    pub(crate) acme: Option<web::Acme>,
    /// The port on which HTTP requests are redirected to an `https://` `public_url`. Defaults to 80 with `acme`, and to
    /// none without.
    #[schemars(range(min = 1))]
    pub(crate) redirect_port: Option<u16>,
    /// Further host names that are served like `public_url`.
    #[serde(default)]
    pub(crate) aliases: Vec<HostName>,
    /// Host names whose requests are redirected to `public_url`.
    #[serde(default)]
    pub(crate) redirect_from: Vec<HostName>,
    /// An HTML file that the public host names serve, with status 503, while the service is down.
    pub(crate) maintenance_page: Option<AbsolutePath>,
    /// The address on which instances listen. Must be `127.0.0.1`.
    pub(crate) private_host: Option<IpAddress>,
    /// The systemd unit of nginx in upstream's bindings. Idunn signals the process in `--nginx-pid-file` instead.
    pub(crate) reload_unit: Option<LeafName>,
}

/// The proxy that forwards client traffic.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "kebab-case")]
pub(crate) enum RouteDriver {
    /// nginx as a TCP proxy.
    NginxStreamTcp,
    /// nginx as an HTTP proxy.
    NginxHttp,
    /// Idunn's built-in TCP and UDP proxy.
    #[default]
    L4,
    /// Upstream's UDP driver, which selects `l4`.
    NginxStreamUdp,
}

/// The location of the write lease, which lets one process at a time write state.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub(crate) struct ProcessWriteLease {
    /// The path of the lease record. Its lock file has the same path with the suffix `.lock`.
    pub(crate) record_path: AbsolutePath,
}

/// The brakes that pause deployments and restarts.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub(crate) struct Brakes {
    /// The file that pauses deployments. Defaults to `/var/lib/gamecult/idunn-authority/<target>-deployment.cc`.
    pub(crate) deployment_store: Option<AbsolutePath>,
    /// The file that pauses restarts. Defaults to `/var/lib/gamecult/idunn-authority/<target>-lifecycle.cc`.
    pub(crate) lifecycle_store: Option<AbsolutePath>,
    /// A non-root user who may also pause deployments.
    pub(crate) steward: Option<Steward>,
}

/// A non-root user who may pause the deployments of a target.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub(crate) struct Steward {
    /// The steward's login name.
    pub(crate) user: Login,
    /// The steward's brake file, in a dedicated directory that the steward owns.
    pub(crate) store: AbsolutePath,
}

/// Settings for replacing the running release.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields, default)]
pub(crate) struct Rollout {
    /// The order in which instances start and stop.
    pub(crate) strategy: Strategy,
    /// Whether the old and new instances may serve concurrently. Only for services without a write lease.
    pub(crate) overlap: bool,
    /// How long the old instance may keep serving existing connections after the route has moved.
    #[schemars(range(max = 86_400))]
    pub(crate) drain_seconds: u32,
    /// How many releases stay installed.
    #[schemars(range(min = 2, max = 100))]
    pub(crate) retain_releases: u32,
}

/// The order in which instances start and stop.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "kebab-case")]
pub(crate) enum Strategy {
    /// Start and verify the new instance, then stop the old one.
    #[default]
    CandidateThenPromote,
    /// Stop the old instance first, for services that cannot run twice. This causes downtime, so it is only allowed
    /// without a route.
    StopThenStart,
}

/// The timeout of each deployment phase, in seconds.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields, default)]
pub(crate) struct Deadlines {
    /// The timeout for installing the built release.
    #[schemars(range(min = 1))]
    pub(crate) installing: u32,
    /// The timeout for starting the new process, or for switching the symlink of a static release.
    #[schemars(range(min = 1))]
    pub(crate) starting: u32,
    /// The timeout for the new process to prove its identity.
    #[schemars(range(min = 1))]
    pub(crate) warming: u32,
    /// The time that the old process has to release the write lease before it is stopped.
    #[schemars(range(min = 1))]
    pub(crate) letting_go: u32,
    /// The timeout for revoking write access from all processes.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schemars(range(min = 1), extend("default" = DEFAULT_FENCING_SECONDS))]
    fencing: Option<u32>,
    /// The timeout of the state migration, during which writes are paused.
    #[schemars(range(min = 1))]
    pub(crate) migrating: u32,
    /// The timeout for the new process to become ready.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schemars(range(min = 1), extend("default" = DEFAULT_READY_SECONDS))]
    ready: Option<u32>,
    /// The timeout for moving the route to the new process.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schemars(range(min = 1), extend("default" = DEFAULT_ROUTING_SECONDS))]
    routing: Option<u32>,
    /// The timeout for cleaning up after a failed deployment.
    #[schemars(range(min = 1))]
    pub(crate) aborting: u32,
    /// Another name for `fencing`.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schemars(range(min = 1, max = 86_400))]
    fencing_seconds: Option<u32>,
    /// The minimum of `fencing`, which is also the timeout for granting the write lease.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schemars(range(min = 1, max = 86_400))]
    leasing_seconds: Option<u32>,
    /// Another name for `ready`.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schemars(range(min = 1, max = 86_400))]
    awaiting_ready_seconds: Option<u32>,
    /// Another name for `routing`.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schemars(range(min = 1, max = 86_400))]
    routing_seconds: Option<u32>,
    /// The minimum of `routing`, which is also the timeout of the final readiness check.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schemars(range(min = 1, max = 86_400))]
    committing_seconds: Option<u32>,
}

/// The host that runs a target.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub(crate) struct Placement {
    /// The number of replicas. Must be 1.
    #[serde(default = "one")]
    #[schemars(range(min = 1, max = 1))]
    pub(crate) desired_replicas: u32,
    /// The name of the host. Must have exactly one entry.
    #[schemars(with = "Vec<NameText>")]
    pub(crate) nodes: Vec<Name>,
}

/// A capability from a provider that Idunn does not manage.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub(crate) struct ExternalCapability {
    /// The name of the provider.
    #[schemars(with = "NameText")]
    pub(crate) provider_id: Name,
    /// The name of the capability.
    #[schemars(with = "NameText")]
    pub(crate) capability: Name,
    /// The schema of its interface.
    #[schemars(with = "NameText")]
    pub(crate) schema: Name,
    /// The version of the schema.
    #[schemars(with = "NameText")]
    pub(crate) compatibility: Name,
    /// The provider's capacity, which is compared with a dependency's `minimum_capacity`.
    #[serde(default = "one")]
    pub(crate) capacity: u32,
    /// The provider's address. It must accept connections before this target is promoted.
    pub(crate) endpoint: Endpoint,
    /// For `http://` endpoints, a health check path that must also return a 2xx status.
    pub(crate) health_path: Option<UrlPath>,
}

/// The destinations to notify when an incident opens or closes.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct Incidents {
    /// A file with the URL to which incidents are posted as JSON. It is a separate file because such URLs are secrets.
    pub(crate) webhook_file: Option<AbsolutePath>,
    /// A program and its arguments. It receives each incident as JSON on stdin.
    #[serde(default)]
    pub(crate) command: Vec<Word>,
}

impl Default for Rollout {
    fn default() -> Self {
        Self { strategy: Strategy::default(), overlap: false, drain_seconds: 15, retain_releases: 3 }
    }
}

impl Default for Deadlines {
    fn default() -> Self {
        Self {
            installing: 300,
            starting: 120,
            warming: 300,
            letting_go: 10,
            fencing: None,
            migrating: 600,
            ready: None,
            routing: None,
            aborting: 300,
            fencing_seconds: None,
            leasing_seconds: None,
            awaiting_ready_seconds: None,
            routing_seconds: None,
            committing_seconds: None,
        }
    }
}

impl Deadlines {
    /// Returns the timeout for revoking write access, under either of its names.
    pub(crate) fn fencing(&self) -> u32 {
        let seconds = self.fencing_seconds.or(self.fencing).unwrap_or(DEFAULT_FENCING_SECONDS);
        seconds.max(self.leasing_seconds.unwrap_or(0))
    }

    /// Returns the timeout for becoming ready, under either of its names.
    pub(crate) fn ready(&self) -> u32 {
        self.awaiting_ready_seconds.or(self.ready).unwrap_or(DEFAULT_READY_SECONDS)
    }

    /// Returns the timeout for moving the route, under either of its names.
    pub(crate) fn routing(&self) -> u32 {
        let seconds = self.routing_seconds.or(self.routing).unwrap_or(DEFAULT_ROUTING_SECONDS);
        seconds.max(self.committing_seconds.unwrap_or(0))
    }
}

fn parse_default<T: std::str::FromStr>(text: &str) -> T {
    text.parse().ok().expect("the default is valid")
}

fn is_zero(port: &u16) -> bool {
    *port == 0
}

fn main_branch() -> Branch {
    parse_default("refs/heads/main")
}

fn version_tags() -> TagPattern {
    parse_default("v*")
}

fn recipe_path() -> RelativePath {
    parse_default("deployment/idunn/recipe.toml")
}

/// The conventional `nonroot` user of container images.
fn default_user() -> UserAndGroup {
    parse_default("65532:65532")
}

macro_rules! numeric_defaults {
    ($($name:ident = $value:expr;)*) => { $(fn $name() -> u32 { $value })* };
}

numeric_defaults! {
    one = 1;
    half_gibibyte = 512;
    two_gibibytes = 2048;
    one_cpu = 100;
    ten_minutes = 600;
}
