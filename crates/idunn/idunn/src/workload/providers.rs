//! The variables that name the endpoints of a target's providers.

use crate::build::BuiltRelease;
use crate::system::paths::Paths;
use idunn_runtime::{Dependency, IdentityBundle, ProcessSpec};
use std::collections::BTreeMap;
use std::{fs, io};

const VARIABLE_PREFIX: &str = "IDUNN_PROVIDER_";

/// Returns the variables that give a process the endpoints of its providers.
pub(crate) fn endpoint_variables(spec: &ProcessSpec) -> BTreeMap<String, String> {
    let variable = |dependency: &Dependency| {
        let suffix = dependency.capability.as_str().to_ascii_uppercase().replace(['-', '.', ':'], "_");
        Some((format!("{VARIABLE_PREFIX}{suffix}"), dependency.provider_endpoint.clone()?))
    };
    spec.dependencies.iter().filter_map(variable).collect()
}

/// Returns the variables of the release's latest process, or else those of the target's latest process.
pub(super) fn latest_variables(paths: &Paths, built: &BuiltRelease) -> io::Result<BTreeMap<String, String>> {
    let entries = durable_files::ignore_not_found(fs::read_dir(paths.instances(built.plan.target())))?;
    let mut bundles = Vec::new();
    for entry in entries.into_iter().flatten() {
        // The daemon may be writing or removing this bundle.
        bundles.extend(IdentityBundle::read(&entry?.path()).ok());
    }
    let latest =
        bundles.iter().max_by_key(|bundle| (bundle.spec.release == built.release, bundle.certificate.issued_at));
    Ok(latest.map(|bundle| endpoint_variables(&bundle.spec)).unwrap_or_default())
}
