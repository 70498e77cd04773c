//! Describes how a route serves HTTP beyond forwarding to its backend.

use super::certificates::{ManagedCertificate, default_certificate};
use super::{Error, RouteEntry, VirtualHost};
use crate::build::BuiltRelease;
use crate::config::binding::Binding;
use crate::system::paths::Paths;
use idunn_runtime::Digest;
use std::net::Ipv4Addr;
use std::path::PathBuf;

/// The HTTP settings of a route. They must be the same for every call about one instance.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Serving {
    pub(super) is_http: bool,
    pub(super) host: Option<VirtualHost>,
    /// The hosts of `route.aliases`, and those of `route.redirect_from`.
    pub(super) aliases: Vec<VirtualHost>,
    pub(super) redirected_hosts: Vec<VirtualHost>,
    /// The PEM file with the certificate and key for unknown host names, if the route has TLS.
    pub(super) default_certificate: Option<PathBuf>,
    /// Set if the route only stands in for a service that is down.
    pub(super) maintenance: Option<Maintenance>,
    /// The port on which the virtual host redirects HTTP to HTTPS.
    pub(super) redirect_port: Option<u16>,
    /// The directory of responses to ACME challenges.
    pub(super) challenges: Option<PathBuf>,
    /// A service's static files. A driver that cannot serve files forwards these requests too.
    pub(super) static_files: Option<StaticFiles>,
    /// The site, if the route has no backend.
    pub(super) site: Option<Site>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct StaticFiles {
    pub(super) release: PathBuf,
    /// Each URL path, without a trailing slash, and its directory.
    pub(super) directories: Vec<(String, PathBuf)>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Site {
    /// The symlink to the current release.
    pub(super) link: PathBuf,
    /// The directory of the site's files, below the link.
    pub(super) root: PathBuf,
    /// The name of the host-specific file, which is beside that directory.
    pub(super) carried_file: Option<String>,
    /// The page for paths that match no file, relative to `root`.
    pub(super) fallback: Option<String>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Maintenance {
    pub(super) page: Option<PathBuf>,
}

impl Serving {
    /// Returns settings that consist of only a virtual host.
    pub(crate) fn for_host(host: Option<VirtualHost>) -> Self {
        Self { host, ..Self::default() }
    }

    /// Returns the settings of a release's route. Creates a provisional certificate if an automatic one is missing.
    pub(crate) fn prepare(paths: &Paths, built: &BuiltRelease) -> Result<Self, Error> {
        let (recipe, binding) = (built.plan.recipe(), built.plan.binding());
        let certificates = ManagedCertificate::all_of(paths, binding);
        certificates.iter().try_for_each(ManagedCertificate::prepare)?;
        let mut served_hosts = Vec::new();
        let mut redirected_hosts = Vec::new();
        for (index, public) in binding.public_names().into_iter().enumerate() {
            let Some(mut host) = VirtualHost::of(binding) else { break };
            host.name = public.name;
            if let Some(certificate) = certificates.get(index) {
                host.tls = Some((certificate.file(), certificate.file()));
            }
            if public.is_redirected { redirected_hosts.push(host) } else { served_hosts.push(host) }
        }
        let has_tls = served_hosts.iter().any(|host| host.tls.is_some());
        let mut served_hosts = served_hosts.into_iter();
        let static_files = recipe.program.as_ref().map(|program| {
            let release = binding.release_root().as_path().join(built.release.hex());
            let content = release.join(recipe.content_directory());
            let directories = program.static_files.iter().map(|(path, directory)| {
                (path.as_str().trim_end_matches('/').to_owned(), content.join(directory.as_str()))
            });
            StaticFiles { directories: directories.collect(), release }
        });
        let site = binding.is_site().then(|| {
            let link = binding.current_link().as_path().to_owned();
            let carried_file = binding.workload.carry.as_ref().map(|carry| carry.destination.to_string());
            Site {
                root: link.join(recipe.content_directory()),
                link,
                carried_file,
                fallback: recipe.site_fallback().map(|page| page.to_string()),
            }
        });
        Ok(Self {
            is_http: binding.route.as_ref().is_some_and(|route| route.stable_endpoint.is_http()),
            host: served_hosts.next(),
            aliases: served_hosts.collect(),
            redirected_hosts,
            default_certificate: has_tls.then(|| default_certificate(paths)).transpose()?,
            maintenance: None,
            redirect_port: binding.redirect_port(),
            challenges: certificates.first().map(|certificate| certificate.challenge_directory().to_owned()),
            static_files,
            site,
        })
    }

    /// Returns the settings of the route that answers for a release's host names while its service is down.
    pub(crate) fn for_maintenance(paths: &Paths, built: &BuiltRelease) -> Result<Self, Error> {
        let page = built.plan.binding().maintenance_page().map(|page| page.as_path().to_owned());
        Ok(Self { maintenance: Some(Maintenance { page }), ..Self::prepare(paths, built)? })
    }
}

impl RouteEntry {
    /// Returns the entry of a maintenance route, which has a name of its own, and neither a stable endpoint nor a backend.
    pub(crate) fn for_maintenance(binding: &Binding, plan: Digest) -> Option<Self> {
        let route = format!("maintenance-{}", &Digest::of(binding.target.as_str()).hex()[..16]).parse().ok()?;
        Some(Self { route, ..Self::for_site(binding, plan)? })
    }

    /// Returns the entry of a static site's route, whose backend is unused. `plan` identifies its configuration.
    pub(crate) fn for_site(binding: &Binding, plan: Digest) -> Option<Self> {
        Some(Self {
            route: binding.route_id()?.clone(),
            listen_address: binding.route.as_ref()?.stable_endpoint.address().into(),
            instance: plan,
            backend: (Ipv4Addr::UNSPECIFIED, 0).into(),
        })
    }
}
