//! The operator binding: what one host lets one target do, and where. It belongs to root, and it grants.

mod paths;
mod rules;
mod runner;
#[cfg(test)]
mod tests;

use crate::document::text::{
    AbsolutePath, Branch, Endpoint, EnvironmentName, FirewallSet, GroupName, IpAddress, LeafName, Login, NameText,
    Origin, PublicUrl, RelativePath, Revision, Sha256, TagPattern, UrlPath, UserAndGroup, Word,
};
use idunn_runtime::Name;
pub(crate) use rules::PRESENCE_IDENTITY;
pub use rules::check_together;
pub use runner::{Affordance, Runner, RunnerDriver};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

/// Which version of the binding's form this is.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub enum BindingSchema {
    /// The second.
    #[serde(rename = "gamecult.idunn.operator_binding.v2")]
    V2,
}

/// One file of the bindings directory. Plain values only: secrets are files, which `secret_files` name.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct Binding {
    /// The form of this file.
    pub schema: BindingSchema,
    /// Whose binding it is.
    #[schemars(with = "NameText")]
    pub target: Name,
    /// The groups that `idunn up profile:NAME` starts it with.
    #[serde(default)]
    #[schemars(with = "Vec<NameText>")]
    pub profiles: Vec<Name>,
    /// Where the source comes from, and which of it is admitted.
    pub repository: Repository,
    /// The sandboxes that its steps get.
    #[serde(default)]
    #[schemars(with = "BTreeMap<NameText, Runner>")]
    pub runners: BTreeMap<Name, Runner>,
    /// How and where it runs.
    pub workload: Workload,
    /// Who the running service is.
    #[serde(default)]
    pub runtime_identity: RuntimeIdentity,
    /// How clients reach it.
    pub route: Option<Route>,
    /// Where the lease is written that lets one process write.
    pub process_write_lease: Option<ProcessWriteLease>,
    /// What can stop deployments and restarts.
    #[serde(default)]
    pub brakes: Brakes,
    /// How a new release takes over.
    #[serde(default)]
    pub rollout: Rollout,
    /// How long each phase of a deployment may take.
    #[serde(default)]
    pub deadlines: Deadlines,
    /// Where it runs, when several hosts read the same bindings.
    pub placement: Option<Placement>,
    /// Capabilities from outside, for dependencies of the kind `external-operator-binding`.
    #[serde(default)]
    pub external_capabilities: Vec<ExternalCapability>,
    /// Who is told of incidents.
    pub incidents: Option<Incidents>,
}

/// Where the source comes from, and which of it is admitted.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct Repository {
    /// The repository.
    pub origin: Origin,
    /// The branch that every release is on.
    #[serde(default = "main_branch")]
    pub admitted_ref: Branch,
    /// Every release descends from this commit.
    pub minimum_revision: Revision,
    /// Which commit is deployed.
    #[serde(default)]
    pub selection: Selection,
    /// The commit, for `pinned-object`.
    pub pinned_revision: Option<Revision>,
    /// Who may sign release tags, for `signed-release`: a file with lines `<name> ssh-ed25519 <key>`.
    pub release_authority_store: Option<AbsolutePath>,
    /// Which tags are releases, for `signed-release`. The highest version is deployed.
    #[serde(default = "version_tags")]
    pub release_tags: TagPattern,
    /// Where the recipe is, in the source.
    #[serde(default = "recipe_path")]
    pub recipe_path: RelativePath,
    /// The submodules, by their paths. They must be exactly those that the recipe requires.
    #[serde(default)]
    pub gitlinks: BTreeMap<RelativePath, Gitlink>,
    /// A file with `user:password` for its HTTPS server, or `user:token`. Only root need be able to read it.
    pub credentials_file: Option<AbsolutePath>,
    /// The private key for SSH origins, without a passphrase. Only root needs to be able to read it.
    pub ssh_key_file: Option<AbsolutePath>,
    /// The host keys of SSH origins, in addition to `/etc/ssh/ssh_known_hosts`. Unknown hosts are refused.
    pub ssh_known_hosts_file: Option<AbsolutePath>,
    /// Whether to fetch the files that Git LFS stores. Requires `git-lfs`.
    #[serde(default)]
    pub lfs: bool,
    /// How often the daemon checks for a newly selected commit and deploys it. Never, if absent.
    #[schemars(range(min = 1))]
    pub poll_seconds: Option<u32>,
    /// As whom Git runs.
    #[serde(default = "unprivileged")]
    pub user: UserAndGroup,
    /// How long fetching and unpacking may take together, in seconds.
    #[serde(default = "ten_minutes")]
    pub timeout_seconds: u32,
    /// How large the source may be when it is unpacked.
    #[serde(default = "two_gibibytes")]
    pub maximum_mebibytes: u32,
}

/// Which commit is deployed.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "kebab-case")]
pub enum Selection {
    /// The one that the binding names.
    PinnedObject,
    /// The newest of the admitted branch, when the deployment is asked for.
    #[default]
    RefHead,
    /// The highest version whose tag is signed by the release authority.
    SignedRelease,
}

/// Where a submodule comes from.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct Gitlink {
    /// Its repository. What the source's `.gitmodules` says is not read.
    pub origin: Origin,
}

/// How and where a target runs.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct Workload {
    /// What runs it.
    pub driver: WorkloadDriver,
    /// What its units are called, for `systemd-transient`; the target's name if absent.
    #[schemars(with = "Option<NameText>")]
    pub unit_prefix: Option<Name>,
    /// Where releases are installed; `/srv/<target>/releases` if absent.
    pub release_root: Option<AbsolutePath>,
    /// Where Idunn leaves what a starting process needs; `/srv/<target>/runtime` if absent.
    pub runtime_root: Option<AbsolutePath>,
    /// What a service with state may write; `/srv/<target>/state` if absent.
    pub state_root: Option<AbsolutePath>,
    /// Where the state is that a release of an older generation wrote, when `state_root` is a new place for the next. This
    /// permits the recipe's migration, which only reads there.
    pub previous_state_root: Option<AbsolutePath>,
    /// The group that may write state. Without it, the state belongs to the process's own group.
    pub state_group: Option<GroupName>,
    /// Mounts the state read-only until the process is granted the write lease. Always on for a `[program]`.
    #[serde(default)]
    pub enforce_lease: bool,
    /// The limit on open files. If absent, the soft limit is 65536 or the host's hard limit, whichever is lower.
    #[schemars(range(min = 64, max = 1_048_576))]
    pub open_files: Option<u32>,
    /// What the process can reach.
    #[serde(default)]
    pub network: Network,
    /// Other paths that it may read.
    #[serde(default)]
    pub read_only_paths: Vec<AbsolutePath>,
    /// Other paths that it may write.
    #[serde(default)]
    pub read_write_paths: Vec<AbsolutePath>,
    /// Devices that it may use.
    #[serde(default)]
    pub devices: Vec<AbsolutePath>,
    /// How much memory it may take.
    #[serde(default = "half_gibibyte")]
    #[schemars(range(min = 1))]
    pub memory_mebibytes: u32,
    /// How much processor time, in hundredths of one processor.
    #[serde(default = "one_processor")]
    #[schemars(range(min = 1, max = 100_000))]
    pub cpu_quota_percent: u32,
    /// Its variables.
    #[serde(default)]
    pub environment: BTreeMap<EnvironmentName, Word>,
    /// Its secrets: the variable holds the path at which the process finds the file. The key that it signs its answers with is
    /// `GAMECULT_RUNTIME_PRESENCE_IDENTITY`; `/etc/gamecult/<target>/presence.cc` if absent.
    #[serde(default)]
    pub secret_files: BTreeMap<EnvironmentName, AbsolutePath>,
    /// The arguments that the recipe leaves to the operator.
    #[serde(default)]
    #[schemars(with = "BTreeMap<NameText, Word>")]
    pub argument_bindings: BTreeMap<Name, Word>,
    /// The link that the web server follows, for `static-release`; `/srv/<target>/current` if absent.
    pub current_link: Option<AbsolutePath>,
    /// The file of this site that goes beside a static release.
    pub carry: Option<Carry>,
}

/// What runs a target.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "kebab-case")]
pub enum WorkloadDriver {
    /// Idunn's own supervisor.
    Process,
    /// Transient units of systemd.
    SystemdTransient,
    /// Nothing runs: a link names the release that a web server shows.
    StaticRelease,
}

/// What a process can reach.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "kebab-case")]
pub enum Network {
    /// The host's network; it is reached on its private address.
    #[default]
    HostPrivate,
    /// Nothing.
    None,
}

/// A file that is copied beside a static release when it is shown.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct Carry {
    /// The file of this site.
    pub source: AbsolutePath,
    /// Its name beside the artifacts.
    pub destination: LeafName,
}

/// Who the running service is.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct RuntimeIdentity {
    /// Its name among all hosts; the target's if absent.
    #[schemars(with = "Option<NameText>")]
    pub runtime_id: Option<Name>,
    /// The identity that must sign its answers; that of the trust anchor if absent.
    pub expected_signer_identity_id: Option<Sha256>,
    /// Its public key; `/etc/gamecult/idunn/anchors/<target>.cc` if absent.
    pub trust_anchor_store: Option<AbsolutePath>,
}

/// How clients reach a service.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct Route {
    /// What passes their connections on.
    #[serde(default)]
    pub driver: RouteDriver,
    /// Names the route on this host; the target's name if absent.
    #[schemars(with = "Option<NameText>")]
    pub route_id: Option<Name>,
    /// The address that clients know.
    pub stable_endpoint: Endpoint,
    /// The first of the ports that instances get on the loopback address.
    #[schemars(range(min = 1024))]
    pub private_port_start: u16,
    /// The last of them. An old and a new instance run side by side, so there are at least two.
    #[schemars(range(min = 1024))]
    pub private_port_end: u16,
    /// The file that the proxy includes, for `nginx-...`; `/etc/nginx/idunn-routes/<stream or http>/<route>.conf` if absent.
    pub config_path: Option<AbsolutePath>,
    /// The set of nftables by which the firewall lets clients in. It has the stable endpoint, as `address . protocol . port`,
    /// while the route leads somewhere. Without it, the firewall is left alone.
    pub firewall_set: Option<FirewallSet>,
    /// A virtual host that serves the route in addition to `stable_endpoint`, for `nginx-http`. Routes can share its port.
    pub public_url: Option<PublicUrl>,
    /// The addresses on which `public_url` listens; `0.0.0.0` if empty.
    #[serde(default)]
    pub public_addresses: Vec<IpAddress>,
    /// The PEM certificate chain for an `https://` `public_url`.
    pub tls_certificate_file: Option<AbsolutePath>,
    /// The PEM private key for an `https://` `public_url`.
    pub tls_key_file: Option<AbsolutePath>,
}

/// What passes connections on.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "kebab-case")]
pub enum RouteDriver {
    /// nginx, connection by connection.
    NginxStreamTcp,
    /// nginx, request by request.
    NginxHttp,
    /// Idunn's own proxy.
    #[default]
    L4,
}

/// Where the lease is written that lets one process write.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct ProcessWriteLease {
    /// The record. Its lock is beside it, with `.lock` at the end.
    pub record_path: AbsolutePath,
}

/// What can stop deployments and restarts.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct Brakes {
    /// Stops deployments; `/var/lib/gamecult/idunn-authority/<target>-deployment.cc` if absent.
    pub deployment_store: Option<AbsolutePath>,
    /// Stops restarts; `/var/lib/gamecult/idunn-authority/<target>-lifecycle.cc` if absent.
    pub lifecycle_store: Option<AbsolutePath>,
    /// Somebody who may stop deployments too.
    pub steward: Option<Steward>,
}

/// Somebody who may stop the deployments of a target.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct Steward {
    /// Their login.
    pub user: Login,
    /// Their stop, in a directory that is theirs and holds nothing else.
    pub store: AbsolutePath,
}

/// How a new release takes over.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields, default)]
pub struct Rollout {
    /// In which order.
    pub strategy: Strategy,
    /// Whether old and new may both work during the change. Only for services that write nothing.
    pub overlap: bool,
    /// How long the old instance may finish what it has begun, once clients reach the new one.
    #[schemars(range(max = 86_400))]
    pub drain_seconds: u32,
    /// How many releases stay installed.
    #[schemars(range(min = 2, max = 100))]
    pub retain_releases: u32,
}

/// In which order a new release takes over.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "kebab-case")]
pub enum Strategy {
    /// The new one proves itself before the old one stops.
    #[default]
    CandidateThenPromote,
    /// The old one stops before the new one starts, for services that cannot run beside themselves. Nobody can be served
    /// meanwhile, so it is only for those without a route.
    StopThenStart,
}

/// How long each phase of a deployment may take, in seconds.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields, default)]
pub struct Deadlines {
    /// Until a sealed release is installed.
    #[schemars(range(min = 1))]
    pub installing: u32,
    /// Until the new process runs, or the link of a static release names it.
    #[schemars(range(min = 1))]
    pub starting: u32,
    /// Until the new process has proved what it is.
    #[schemars(range(min = 1))]
    pub warming: u32,
    /// Until the old process has let go of the write lease; then it is stopped.
    #[schemars(range(min = 1))]
    pub letting_go: u32,
    /// Until nobody can write.
    #[schemars(range(min = 1))]
    pub fencing: u32,
    /// Until state of an older generation is brought forward, while nobody can write.
    #[schemars(range(min = 1))]
    pub migrating: u32,
    /// Until the new process serves.
    #[schemars(range(min = 1))]
    pub ready: u32,
    /// Until clients reach it.
    #[schemars(range(min = 1))]
    pub routing: u32,
    /// Until a deployment that failed has cleaned up.
    #[schemars(range(min = 1))]
    pub aborting: u32,
}

/// Where a target runs.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct Placement {
    /// How many replicas: one.
    #[serde(default = "one")]
    #[schemars(range(min = 1, max = 1))]
    pub desired_replicas: u32,
    /// The name of the one host that runs it.
    #[schemars(with = "Vec<NameText>")]
    pub nodes: Vec<Name>,
}

/// A capability that comes from outside.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct ExternalCapability {
    /// Who provides it.
    #[schemars(with = "NameText")]
    pub provider_id: Name,
    /// What is provided.
    #[schemars(with = "NameText")]
    pub capability: Name,
    /// In which form.
    #[schemars(with = "NameText")]
    pub schema: Name,
    /// In which version of it.
    #[schemars(with = "NameText")]
    pub compatibility: Name,
    /// For how many at a time.
    #[serde(default = "one")]
    pub capacity: u32,
    /// Where. Whoever is there must take connections before this target is promoted.
    pub endpoint: Endpoint,
    /// The path at which it tells its health, for `http://`: then it must answer that it is well, too.
    pub health_path: Option<UrlPath>,
}

/// Who is told of incidents. They are told when one opens and when it closes.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct Incidents {
    /// A file with the address that gets them as JSON. Such addresses are secrets, so it does not stand here.
    pub webhook_file: Option<AbsolutePath>,
    /// A program of this host that gets them as JSON on its standard input, and its arguments.
    #[serde(default)]
    pub command: Vec<Word>,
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
            fencing: 120,
            migrating: 600,
            ready: 300,
            routing: 120,
            aborting: 300,
        }
    }
}

fn text<T: std::str::FromStr>(text: &str) -> T {
    text.parse().ok().expect("a default is of its kind")
}

fn main_branch() -> Branch {
    text("refs/heads/main")
}

fn version_tags() -> TagPattern {
    text("v*")
}

fn recipe_path() -> RelativePath {
    text("deployment/idunn/recipe.toml")
}

/// What containers use for "nobody in particular".
fn unprivileged() -> UserAndGroup {
    text("65532:65532")
}

macro_rules! numbers {
    ($($name:ident = $value:expr;)*) => { $(fn $name() -> u32 { $value })* };
}

numbers! {
    one = 1;
    half_gibibyte = 512;
    two_gibibytes = 2048;
    one_processor = 100;
    ten_minutes = 600;
}
