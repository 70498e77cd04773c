//! Former paths and names of public items, kept for compatibility.

/// Modules that were at the crate root.
pub(crate) mod modules {
    #[doc(hidden)]
    #[deprecated(note = "moved to `system::accounts`")]
    pub mod accounts {
        pub use crate::system::accounts::*;
    }

    #[doc(hidden)]
    #[deprecated(note = "moved to `config::admission`")]
    pub mod admission {
        pub use crate::config::admission::*;
    }

    #[doc(hidden)]
    #[deprecated(note = "moved to `config::binding`")]
    pub mod binding {
        pub use crate::config::binding::*;
    }

    #[doc(hidden)]
    #[deprecated(note = "moved to `config::bindings`")]
    pub mod bindings {
        pub use crate::config::bindings::*;
    }

    #[doc(hidden)]
    #[deprecated(note = "moved to `system::cgroup`")]
    pub mod cgroup {
        pub use crate::system::cgroup::*;
    }

    #[doc(hidden)]
    #[deprecated(note = "moved to `system::command`")]
    pub mod command {
        pub use crate::system::command::*;
    }

    #[doc(hidden)]
    #[deprecated(note = "moved to `config::recipe`")]
    pub mod declaration {
        pub use crate::config::recipe::*;
    }

    #[doc(hidden)]
    #[deprecated(note = "moved to `config::document`")]
    pub mod document {
        pub use crate::config::document::*;
    }

    #[doc(hidden)]
    #[deprecated(note = "moved to `release::incarnation`")]
    pub mod incarnation {
        pub use crate::release::incarnation::*;
        #[doc(hidden)]
        #[deprecated(note = "renamed to `release::incarnation::InstanceConfig`")]
        pub type Own<'a> = crate::release::incarnation::InstanceConfig<'a>;
    }

    #[doc(hidden)]
    #[deprecated(note = "moved to `build::input`")]
    pub mod input {
        pub use crate::build::input::*;
    }

    #[doc(hidden)]
    #[deprecated(note = "moved to `state::migration`")]
    pub mod migration {
        pub use crate::state::migration::*;
        #[doc(hidden)]
        #[deprecated(note = "renamed to `state::migration::GenerationMarker`")]
        pub type Mark = crate::state::migration::GenerationMarker;
        #[doc(hidden)]
        #[deprecated(note = "renamed to `state::migration::StagingDir`")]
        pub type Place = crate::state::migration::StagingDir;
    }

    #[doc(hidden)]
    #[deprecated(note = "moved to `system::paths`")]
    pub mod paths {
        pub use crate::system::paths::*;
    }

    #[doc(hidden)]
    #[deprecated(note = "moved to `config::plan`")]
    pub mod plan {
        pub use crate::config::plan::*;
    }

    #[doc(hidden)]
    #[deprecated(note = "moved to `release::link`")]
    pub mod release_link {
        pub use crate::release::link::*;
    }

    #[doc(hidden)]
    #[deprecated(note = "moved to `build::runner`")]
    pub mod runner {
        pub use crate::build::runner::*;
        #[doc(hidden)]
        #[deprecated(note = "renamed to `build::runner::StepPaths`")]
        pub type Place<'a> = crate::build::runner::StepPaths<'a>;
    }

    #[doc(hidden)]
    #[deprecated(note = "moved to `daemon`")]
    pub mod service {
        pub use crate::daemon::*;
        #[doc(hidden)]
        #[deprecated(note = "renamed to `daemon::LiveStatus`")]
        pub type Now = crate::daemon::LiveStatus;
    }

    #[doc(hidden)]
    #[deprecated(note = "moved to `store::brakes`")]
    pub mod stops {
        pub use crate::store::brakes::*;
    }
}

pub(crate) mod odin {
    #[doc(hidden)]
    #[deprecated(note = "renamed to `odin::PresenceResponse`")]
    pub type Heard = crate::odin::PresenceResponse;
    #[doc(hidden)]
    #[deprecated(note = "renamed to `odin::UnresolvedReason`")]
    pub type Lack = crate::odin::UnresolvedReason;
    #[doc(hidden)]
    #[deprecated(note = "renamed to `odin::ExternalProvider`")]
    pub type Outside = crate::odin::ExternalProvider;
    #[doc(hidden)]
    #[deprecated(note = "renamed to `odin::Prober`")]
    pub type Watch = crate::odin::Prober;
}

pub(crate) mod store {
    #[doc(hidden)]
    #[deprecated(note = "renamed to `store::IncidentRecord`")]
    pub type Case = crate::store::IncidentRecord;
    #[doc(hidden)]
    #[deprecated(note = "renamed to `store::HistoryEntry`")]
    pub type Past = crate::store::HistoryEntry;
}

pub(crate) mod provision {
    use crate::config::binding::Binding;
    use crate::daemon::Drivers;
    use crate::provision::{HostProblem, check_host};

    #[doc(hidden)]
    #[deprecated(note = "renamed to `provision::HostProblem`")]
    pub type Lack = HostProblem;

    #[doc(hidden)]
    #[deprecated(note = "renamed to `check_host`")]
    #[must_use]
    pub fn lacks(binding: &Binding, drivers: &Drivers) -> Vec<HostProblem> {
        check_host(binding, drivers)
    }
}

pub(crate) mod route {
    #[doc(hidden)]
    #[deprecated(note = "renamed to `l4`")]
    pub mod front {
        pub use crate::route::l4::*;
        #[doc(hidden)]
        #[deprecated(note = "renamed to `route::l4::L4ProxyDriver`")]
        pub type Fronts = crate::route::l4::L4ProxyDriver;
    }
}

impl crate::system::paths::Paths {
    #[doc(hidden)]
    #[deprecated(note = "renamed to `check_free_space`")]
    pub fn check_room(&self) -> std::io::Result<()> {
        self.check_free_space()
    }

    #[doc(hidden)]
    #[deprecated(note = "renamed to `exit_log`")]
    #[must_use]
    pub fn last_words(&self, target: &idunn_runtime::Name) -> std::path::PathBuf {
        self.exit_log(target)
    }
}

impl crate::state::migration::StagingDir {
    #[doc(hidden)]
    #[deprecated(note = "renamed to `is_complete`")]
    pub fn is_whole(&self) -> std::io::Result<bool> {
        self.is_complete()
    }

    #[doc(hidden)]
    #[deprecated(note = "renamed to `commit`")]
    pub fn settle(&self, generation: &idunn_runtime::Name) -> std::io::Result<bool> {
        self.commit(generation)
    }
}

impl crate::build::runner::log::Log {
    #[doc(hidden)]
    #[deprecated(note = "renamed to `write_status`")]
    pub fn say(&mut self, text: &str) {
        self.write_status(text);
    }
}

impl crate::store::Incidents {
    #[doc(hidden)]
    #[deprecated(note = "renamed to `mark_notified`")]
    pub fn told(&self, record: &crate::store::IncidentRecord) -> Result<(), crate::store::StoreError> {
        self.mark_notified(record)
    }
}
