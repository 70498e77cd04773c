//! Former paths and names of public items, kept for compatibility.

use crate::config::document::text::{Endpoint, FirewallSet};
use crate::route::{Changed, Error as RouteError};
use crate::system::cgroup::{Cgroups, Group, Limits};

/// Modules that were at the crate root.
pub(crate) mod modules {
    #[deprecated(note = "moved to `system::accounts`")]
    pub mod accounts {
        pub use crate::system::accounts::*;
    }

    #[deprecated(note = "moved to `config::admission`")]
    pub mod admission {
        pub use crate::config::admission::*;
    }

    #[deprecated(note = "moved to `config::binding`")]
    pub mod binding {
        pub use crate::config::binding::*;
    }

    #[deprecated(note = "moved to `config::bindings`")]
    pub mod bindings {
        pub use crate::config::bindings::*;
    }

    #[deprecated(note = "moved to `system::cgroup`")]
    pub mod cgroup {
        pub use crate::system::cgroup::*;
    }

    #[deprecated(note = "moved to `system::command`")]
    pub mod command {
        pub use crate::system::command::*;
    }

    #[deprecated(note = "moved to `config::recipe`")]
    pub mod declaration {
        pub use crate::config::recipe::*;
    }

    #[deprecated(note = "moved to `config::document`")]
    pub mod document {
        pub use crate::config::document::*;
    }

    #[deprecated(note = "moved to `release::instance`")]
    pub mod incarnation {
        pub use crate::deprecated::incarnation::*;
        pub use crate::release::instance::*;
        #[deprecated(note = "renamed to `release::instance::InstanceConfig`")]
        pub type Own<'a> = crate::release::instance::InstanceConfig<'a>;
    }

    #[deprecated(note = "moved to `build::input`")]
    pub mod input {
        pub use crate::build::input::*;
    }

    #[deprecated(note = "moved to `state::migration`")]
    pub mod migration {
        pub use crate::state::migration::DataTransition as Succession;

        pub use crate::state::migration::data_transition as succession;

        pub use crate::state::migration::*;
        #[deprecated(note = "renamed to `state::migration::GenerationMarker`")]
        pub type Mark = crate::state::migration::GenerationMarker;
        #[deprecated(note = "renamed to `state::migration::StagingDir`")]
        pub type Place = crate::state::migration::StagingDir;
    }

    #[deprecated(note = "moved to `system::paths`")]
    pub mod paths {
        pub use crate::system::paths::*;
    }

    #[deprecated(note = "moved to `config::plan`")]
    pub mod plan {
        pub use crate::config::plan::*;
    }

    #[deprecated(note = "moved to `release::link`")]
    pub mod release_link {
        pub use crate::release::link::*;
    }

    #[deprecated(note = "moved to `build::runner`")]
    pub mod runner {
        pub use crate::build::runner::*;
        #[deprecated(note = "renamed to `build::runner::StepPaths`")]
        pub type Place<'a> = crate::build::runner::StepPaths<'a>;
    }

    #[deprecated(note = "moved to `daemon`")]
    pub mod service {
        pub use crate::daemon::*;
        #[deprecated(note = "renamed to `daemon::LiveStatus`")]
        pub type Now = crate::daemon::LiveStatus;
    }

    #[deprecated(note = "moved to `store::brakes`")]
    pub mod stops {
        #[deprecated(note = "renamed to `BrakeFile`")]
        pub type StopFile = crate::store::brakes::BrakeFile;

        pub use crate::store::brakes::BrakeError as StopError;

        pub use crate::store::brakes::*;
    }
}

pub(crate) mod odin {
    #[deprecated(note = "renamed to `StartOrder`")]
    pub type Order = crate::odin::StartOrder;

    #[deprecated(note = "renamed to `PlannedStart`")]
    pub type Start = crate::odin::PlannedStart;

    #[deprecated(note = "renamed to `Registry`")]
    pub type Topology<'a> = crate::odin::Registry<'a>;

    #[deprecated(note = "renamed to `RegisteredInstance`")]
    pub type Incarnation = crate::odin::RegisteredInstance;

    #[deprecated(note = "renamed to `InstanceStatus`")]
    pub type Correlation = crate::odin::InstanceStatus;

    #[deprecated(note = "renamed to `ResolvedDependency`")]
    pub type Resolved = crate::odin::ResolvedDependency;

    #[deprecated(note = "renamed to `TargetInterfaces`")]
    pub type Member = crate::odin::TargetInterfaces;

    pub use crate::odin::check_readiness as correlate;

    #[deprecated(note = "renamed to `odin::ProbeResponse`")]
    pub type Heard = crate::odin::ProbeResponse;
    #[deprecated(note = "renamed to `odin::UnresolvedReason`")]
    pub type Lack = crate::odin::UnresolvedReason;
    #[deprecated(note = "renamed to `odin::ExternalProvider`")]
    pub type Outside = crate::odin::ExternalProvider;
    #[deprecated(note = "renamed to `odin::Prober`")]
    pub type Watch = crate::odin::Prober;
}

pub(crate) mod store {
    #[deprecated(note = "renamed to `ReleaseStore`")]
    pub type Releases = crate::store::ReleaseStore;

    #[deprecated(note = "renamed to `StateStore`")]
    pub type Control = crate::store::StateStore;

    #[deprecated(note = "renamed to `store::IncidentRecord`")]
    pub type Case = crate::store::IncidentRecord;
    #[deprecated(note = "renamed to `store::HistoryEntry`")]
    pub type Past = crate::store::HistoryEntry;
}

pub(crate) mod provision {
    use crate::config::binding::Binding;
    use crate::daemon::Drivers;
    use crate::provision::{HostProblem, check_host};

    #[deprecated(note = "renamed to `provision::HostProblem`")]
    pub type Lack = HostProblem;

    #[deprecated(note = "renamed to `check_host`")]
    pub fn lacks(binding: &Binding, drivers: &Drivers) -> Vec<HostProblem> {
        check_host(binding, drivers)
    }
}

pub(crate) mod route {
    #[deprecated(note = "renamed to `RouteEntry`")]
    pub type Membership = crate::route::RouteEntry;

    #[deprecated(note = "renamed to `l4`")]
    pub mod front {
        pub use crate::route::l4::*;
        #[deprecated(note = "renamed to `route::l4::L4ProxyDriver`")]
        pub type Fronts = crate::route::l4::L4ProxyDriver;
    }
}

pub(crate) mod build {
    #[deprecated(note = "renamed to `BuiltRelease`")]
    pub type Built = crate::build::BuiltRelease;
}

pub(crate) mod cli {
    #[deprecated(note = "renamed to `EXIT_FAILURE`")]
    pub const FAILED: u8 = crate::cli::EXIT_FAILURE;

    #[deprecated(note = "renamed to `EXIT_IN_PROGRESS`")]
    pub const UNDER_WAY: u8 = crate::cli::EXIT_IN_PROGRESS;
}

pub(crate) mod bindings {
    #[deprecated(note = "renamed to `LoadedBindings`")]
    pub type Found = crate::config::bindings::LoadedBindings;

    #[deprecated(note = "renamed to `host_name`")]
    pub fn this_node() -> String {
        crate::config::bindings::host_name()
    }
}

pub(crate) mod incarnation {
    pub use crate::release::instance::release_spec as sealed;

    pub use crate::release::instance::process_spec as expected;

    pub use crate::release::instance::port_index as slot;

    pub use crate::release::instance::route_entry as route;

    pub use crate::release::instance::probe_socket as socket;

    pub use crate::release::instance::migration_instance_id as migration_of;

    #[deprecated(note = "renamed to `new_request_id`")]
    pub fn command_for(target: &idunn_runtime::Name) -> std::io::Result<idunn_runtime::Name> {
        crate::release::instance::new_request_id(target)
    }
}

pub(crate) mod link {
    #[deprecated(note = "renamed to `SymlinkSwitch`")]
    pub type Flip = crate::release::link::SymlinkSwitch;
}

pub(crate) mod l4 {
    #[deprecated(note = "renamed to `PROXY_SUBCOMMAND`")]
    pub const FRONT: &str = crate::route::l4::PROXY_SUBCOMMAND;

    #[deprecated(note = "renamed to `run_proxy`")]
    pub fn hold(arguments: &[String]) -> std::process::ExitCode {
        crate::route::l4::run_proxy(arguments)
    }
}

pub(crate) mod source {
    #[deprecated(note = "renamed to `SourceCommit`")]
    pub type Facts = crate::source::SourceCommit;
}

pub(crate) mod command {
    #[deprecated(note = "renamed to `Deadline`")]
    pub type Bounds = crate::system::command::Deadline;

    #[deprecated(note = "renamed to `CancelToken`")]
    pub type Cancel = crate::system::command::CancelToken;

    pub use crate::system::command::Interruption as Ended;
}

pub(crate) mod workload {
    pub use crate::workload::LISTEN_ADDRESS_ENV as CANDIDATE_BIND;

    pub use crate::workload::ProcessExit as Ending;
}

pub(crate) mod process {
    #[deprecated(note = "renamed to `ProcessDriver`")]
    pub type Processes = crate::workload::process::ProcessDriver;

    #[deprecated(note = "renamed to `KEEPER_SUBCOMMAND`")]
    pub const KEEPER: &str = crate::workload::process::KEEPER_SUBCOMMAND;

    #[deprecated(note = "renamed to `run_keeper`")]
    pub fn keep(arguments: &[String]) -> std::process::ExitCode {
        crate::workload::process::run_keeper(arguments)
    }
}

#[cfg(feature = "systemd")]
pub(crate) mod systemd {
    #[deprecated(note = "renamed to `SystemdDriver`")]
    pub type Units = crate::workload::systemd::SystemdDriver;
}

impl crate::system::paths::Paths {
    #[deprecated(note = "renamed to `create_directories`")]
    pub fn make(&self) -> std::io::Result<()> {
        self.create_directories()
    }

    #[deprecated(note = "renamed to `check_free_space`")]
    pub fn check_room(&self) -> std::io::Result<()> {
        self.check_free_space()
    }

    #[deprecated(note = "renamed to `exit_log`")]
    pub fn last_words(&self, target: &idunn_runtime::Name) -> std::path::PathBuf {
        self.exit_log(target)
    }
}

impl crate::state::migration::StagingDir {
    #[deprecated(note = "renamed to `create`")]
    pub fn make(&self) -> std::io::Result<bool> {
        self.create()
    }

    #[deprecated(note = "renamed to `is_complete`")]
    pub fn is_whole(&self) -> std::io::Result<bool> {
        self.is_complete()
    }

    #[deprecated(note = "renamed to `commit`")]
    pub fn settle(&self, generation: &idunn_runtime::Name) -> std::io::Result<bool> {
        self.commit(generation)
    }
}

impl crate::build::runner::log::Log {
    #[deprecated(note = "renamed to `write_status`")]
    pub fn say(&mut self, text: &str) {
        self.write_status(text);
    }
}

impl crate::store::Incidents {
    #[deprecated(note = "renamed to `mark_notified`")]
    pub fn told(&self, record: &crate::store::IncidentRecord) -> Result<(), crate::store::StoreError> {
        self.mark_notified(record)
    }
}

impl crate::store::StateStore {
    #[deprecated(note = "renamed to `lock_for_daemon`")]
    pub fn claim(&self) -> Result<cultcache::Lock, cultcache::LockError> {
        self.lock_for_daemon()
    }

    #[deprecated(note = "renamed to `has_daemon`")]
    pub fn is_claimed(&self) -> bool {
        self.has_daemon()
    }
}

impl crate::store::ReleaseStore {
    #[deprecated(note = "renamed to `retain`")]
    pub fn keep(&self, target: &idunn_runtime::Name, needed: &[idunn_runtime::Digest]) -> std::io::Result<()> {
        self.retain(target, needed)
    }
}

impl crate::build::Builds {
    #[deprecated(note = "renamed to `release_dir`")]
    pub fn sealed_release(&self, deployment_id: &idunn_runtime::Name) -> std::path::PathBuf {
        self.release_dir(deployment_id)
    }

    #[deprecated(note = "renamed to `mark_failed`")]
    pub fn refuse(&self, transaction: &idunn_runtime::Name, reason: String) -> std::io::Result<()> {
        self.mark_failed(transaction, reason)
    }
}

impl crate::route::firewall::Firewall {
    #[deprecated(note = "renamed to `set_allowed`")]
    pub fn admit(
        &self,
        set: &FirewallSet,
        route: &idunn_runtime::Name,
        endpoint: Option<&Endpoint>,
    ) -> Result<Changed, RouteError> {
        self.set_allowed(set, route, endpoint)
    }

    #[deprecated(note = "renamed to `is_allowed`")]
    pub fn admits(
        &self,
        set: &FirewallSet,
        route: &idunn_runtime::Name,
        endpoint: &Endpoint,
    ) -> Result<bool, RouteError> {
        self.is_allowed(set, route, endpoint)
    }
}

impl Endpoint {
    #[deprecated(note = "renamed to `is_udp`")]
    pub fn takes_datagrams(&self) -> bool {
        self.is_udp()
    }
}

impl Cgroups {
    #[deprecated(note = "renamed to `create`")]
    pub fn make(&self, name: &str, limits: &Limits) -> std::io::Result<Group> {
        self.create(name, limits)
    }
}

impl Group {
    #[deprecated(note = "renamed to `open_procs_file`")]
    pub fn members(&self) -> std::io::Result<std::fs::File> {
        self.open_procs_file()
    }
}

pub(crate) mod release {
    #[deprecated(note = "renamed to `InstalledReleases`")]
    pub type Releases = crate::release::InstalledReleases;

    pub use crate::release::write_manifest as seal;

    #[deprecated(note = "renamed to `ManifestArtifact`")]
    pub type Sealed = crate::release::ManifestArtifact;
}

impl crate::odin::Registry<'_> {
    #[deprecated(note = "renamed to `check_readiness`")]
    pub fn correlate(
        &self,
        prober: &crate::odin::Prober,
        target: Option<&idunn_runtime::Name>,
    ) -> Vec<crate::odin::InstanceStatus> {
        Self::check_readiness(self, prober, target)
    }
}

impl crate::system::paths::Paths {
    #[deprecated(note = "renamed to `registry`")]
    pub fn topology(&self) -> std::path::PathBuf {
        Self::registry(self)
    }
}

impl crate::config::binding::Binding {
    #[deprecated(note = "renamed to `service_key_file`")]
    pub fn presence_identity(&self) -> crate::config::document::text::AbsolutePath {
        Self::service_key_file(self)
    }
}

pub(crate) mod binding {
    pub use crate::config::binding::StepPermission as Affordance;
}

pub(crate) mod arguments {
    #[deprecated(note = "renamed to `DriverOptions`")]
    pub type Host = crate::cli::arguments::DriverOptions;

    #[deprecated(note = "renamed to `DeploymentSelector`")]
    pub type Order = crate::cli::arguments::DeploymentSelector;
}
