//! Resolves the paths and names of a deployed service or site (a target). Each getter returns the value from the
//! operator's configuration file, the [`Binding`], or a default that is derived from the target's name.
//!
//! Files that end in `.cc` are Idunn's binary record files.

use super::{Binding, RouteDriver};
use crate::config::document::text::AbsolutePath;
use idunn_runtime::Name;

/// The default directory of brakes, the files that pause deployments or restarts.
const BRAKE_DIRECTORY: &str = "/var/lib/gamecult/idunn-authority";

impl Binding {
    /// The directory of installed releases.
    pub(crate) fn release_root(&self) -> AbsolutePath {
        self.workload.release_root.clone().unwrap_or_else(|| self.default_path("/srv", "/releases"))
    }

    /// The directory of runtime files, such as the write lease.
    pub(crate) fn runtime_root(&self) -> AbsolutePath {
        self.workload.runtime_root.clone().unwrap_or_else(|| self.default_path("/srv", "/runtime"))
    }

    /// The service's state directory.
    pub fn state_root(&self) -> AbsolutePath {
        self.workload.state_root.clone().unwrap_or_else(|| self.default_path("/srv", "/state"))
    }

    /// The symlink to the current static release.
    pub(crate) fn current_link(&self) -> AbsolutePath {
        self.workload.current_link.clone().unwrap_or_else(|| self.default_path("/srv", "/current"))
    }

    /// The file that names the one process that may write the service's data (the holder of the write lease).
    pub(crate) fn write_lease_record(&self) -> AbsolutePath {
        let configured = self.process_write_lease.as_ref().map(|lease| lease.record_path.clone());
        configured.unwrap_or_else(|| self.runtime_root().below("write-lease.cc"))
    }

    /// The file with which the operator pauses deployments.
    pub(crate) fn deployment_brake(&self) -> AbsolutePath {
        self.brakes.deployment_store.clone().unwrap_or_else(|| self.default_path(BRAKE_DIRECTORY, "-deployment.cc"))
    }

    /// The file with which the operator pauses automatic restarts.
    pub(crate) fn lifecycle_brake(&self) -> AbsolutePath {
        self.brakes.lifecycle_store.clone().unwrap_or_else(|| self.default_path(BRAKE_DIRECTORY, "-lifecycle.cc"))
    }

    /// The public key of the service.
    pub fn trust_anchor(&self) -> AbsolutePath {
        let configured = self.runtime_identity.trust_anchor_store.clone();
        configured.unwrap_or_else(|| self.default_path("/etc/gamecult/idunn/anchors", ".cc"))
    }

    /// The signing key of the service, when `secret_files` does not name it.
    pub(crate) fn service_key_file(&self) -> AbsolutePath {
        self.default_path("/etc/gamecult", "/presence.cc")
    }

    /// The name of the service, unique across hosts.
    pub(crate) fn runtime_id(&self) -> &Name {
        self.runtime_identity.runtime_id.as_ref().unwrap_or(&self.target)
    }

    /// The prefix of the target's systemd unit names.
    pub(crate) fn unit_prefix(&self) -> &Name {
        self.workload.unit_prefix.as_ref().unwrap_or(&self.target)
    }

    /// The name of the target's proxy route, if it has one.
    pub(crate) fn route_id(&self) -> Option<&Name> {
        self.route.as_ref().map(|route| route.route_id.as_ref().unwrap_or(&self.target))
    }

    /// The route's nginx configuration fragment, if it uses nginx.
    pub(crate) fn route_config(&self) -> Option<AbsolutePath> {
        let route = self.route.as_ref()?;
        let kind = match route.driver {
            RouteDriver::L4 | RouteDriver::NginxStreamUdp => return None,
            RouteDriver::NginxHttp => "http",
            RouteDriver::NginxStreamTcp => "stream",
        };
        let default_path =
            || parse_path(&format!("/etc/nginx/idunn-routes/{kind}/{}.conf", file_name(self.route_id()?)));
        route.config_path.clone().or_else(default_path)
    }

    /// The cache directory of the build sandbox named `runner`.
    pub(crate) fn runner_cache(&self, runner: &Name) -> AbsolutePath {
        let configured = self.runners.get(runner).and_then(|runner| runner.cache_root.clone());
        configured.unwrap_or_else(|| self.default_path("/var/cache/idunn", &format!("/{}", file_name(runner))))
    }

    fn default_path(&self, parent: &str, suffix: &str) -> AbsolutePath {
        parse_path(&format!("{parent}/{}{suffix}", file_name(&self.target))).expect("a name is safe in a path")
    }
}

/// Replaces colons, which are valid in names but not in an [`AbsolutePath`].
pub(super) fn file_name(name: &Name) -> String {
    name.as_str().replace(':', "=")
}

fn parse_path(path: &str) -> Option<AbsolutePath> {
    path.parse().ok()
}
