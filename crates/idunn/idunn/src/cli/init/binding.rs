//! Generates a binding (the operator's configuration of a service or site) for a recipe. The output uses dotted TOML
//! keys, so that any setting can be appended as one line.
//!
//! `idunn init` calls this. The recipe is the repository's build and run instructions, and the binding grants what they
//! need: build sandboxes (runners), a state directory and a route. Clients connect to the route's stable port, which is
//! forwarded to the private port of the current process.

use super::{
    CommandError, Init, Project, RECIPE_PATH, Result, django, git, read_text, toml_array, toml_key, toml_string,
};
use crate::config::binding::{Binding, SERVICE_KEY_ENV};
use crate::config::document::Document;
use crate::config::document::text::{Origin, Program};
use crate::config::recipe::{Recipe, Transport};
use crate::system::command::is_root;
use crate::workload::supervisor::HOST_NAMES_VARIABLE;
use idunn_runtime::Name;
use std::collections::{BTreeMap, BTreeSet};
use std::net::{Ipv4Addr, SocketAddrV4, TcpListener};
use std::path::Path;
use std::process::Command;

const FIRST_STABLE_PORT: u16 = 8080;
const PRIVATE_PORT_COUNT: u16 = 3;
/// Where Go's own installation instructions put it.
const GO_DIRECTORY: &str = "/usr/local/go/bin";

#[derive(Default)]
struct BindingWriter(String);

pub(super) fn generate(
    project: &Project,
    root: &Path,
    target: &Name,
    recipe: &Recipe,
    other_bindings: &[Document<Binding>],
    options: &Init,
) -> Result<String> {
    let mut writer = BindingWriter::default();
    writer.set_string("schema", "gamecult.idunn.operator_binding.v2");
    writer.set_string("target", target);
    writer.write_repository(&project.worktree, root, target, options)?;
    if project.subdirectory.is_some() {
        writer.set_string("repository.recipe_path", project.in_repository(RECIPE_PATH));
    }
    writer.write_runners(recipe);
    writer.write_workload(target, recipe, options);
    writer.write_django_host(project, options)?;
    if options.odin {
        writer.write_odin_settings(root)?;
    }
    let service = recipe.service.as_ref().filter(|service| service.route_required);
    let has_site_route = recipe.static_release.is_some() && options.uses_nginx();
    if recipe.static_release.is_some() && options.listen.is_some() && !has_site_route {
        eprintln!("note: `--listen` is unused, because a site has an address only with `--nginx` or `--public-url`");
    }
    if options.uses_nginx() {
        if !has_site_route && service.is_none_or(|service| service.transport != Transport::Http) {
            return Err(CommandError::Other(
                "`--nginx` and `--public-url` require a site or an HTTP service".to_owned(),
            ));
        }
        writer.write_nginx_settings(root, target, options)?;
    }
    if has_site_route {
        writer.write_route(None, other_bindings, options)?;
    }
    if let Some(service) = service {
        writer.write_route(Some(service.transport), other_bindings, options)?;
        // A service that writes no data can run its old and new releases side by side.
        if !recipe.needs_write_lease() {
            writer.set("rollout.overlap", true);
        }
    }
    if root != Path::new("/") {
        writer.write_paths_below(root, target, recipe);
    }
    Ok(writer.0)
}

impl BindingWriter {
    fn set(&mut self, key: &str, value: impl ToString) {
        self.0.extend([key, " = ", &value.to_string(), "\n"]);
    }

    fn set_string(&mut self, key: &str, value: impl ToString) {
        self.set(key, toml_string(value));
    }

    fn write_repository(&mut self, worktree: &Path, root: &Path, target: &Name, options: &Init) -> Result<()> {
        let remote = git(worktree, &["config", "remote.origin.url"], "").ok().filter(|url| url.starts_with("https://"));
        let origin: Origin = options
            .origin
            .clone()
            .or_else(|| remote?.parse().ok())
            .or_else(|| worktree.to_str()?.parse().ok())
            .ok_or_else(|| {
                CommandError::Other(format!(
                    "{} has characters that a binding does not allow in a path: pass `--origin`",
                    worktree.display()
                ))
            })?;
        self.set_string("repository.origin", &origin);
        if origin.is_ssh() {
            let key = root.join(format!("etc/idunn/{}.key", target.as_str().replace(':', "=")));
            eprintln!("note: put a private key that can read {origin} into {}", key.display());
            self.set_string("repository.ssh_key_file", key.display());
        }
        self.set_string(
            "repository.minimum_revision",
            git(worktree, &["rev-parse", "--verify", "HEAD"], "create a commit first")?,
        );
        if std::fs::read_to_string(worktree.join(".gitattributes")).is_ok_and(|text| text.contains("filter=lfs")) {
            self.set("repository.lfs", true);
        }
        let branch = git(worktree, &["symbolic-ref", "HEAD"], "check out the branch to deploy")?;
        if branch != "refs/heads/main" {
            // The branch to deploy from.
            self.set_string("repository.admitted_ref", branch);
        }
        Ok(())
    }

    fn write_runners(&mut self, recipe: &Recipe) {
        let mut runners: BTreeMap<&str, BTreeSet<Program>> = BTreeMap::new();
        for step in &recipe.steps {
            runners.entry(step.runner.as_str()).or_default().extend(step.program());
        }
        for (name, programs) in runners {
            let name = toml_key(name);
            let key = |field| format!("runners.{name}.{field}");
            self.set(&key("allowed_programs"), toml_array(&programs));
            self.set_string(&key("network_profile"), "host");
            if programs.iter().any(|program| program.as_str() == "cargo")
                && let Some(toolchain) = rust_toolchain()
            {
                self.set(&key("root"), toml_array(["/usr", &toolchain]));
                self.set_string(&key("environment.PATH"), format!("{toolchain}/bin:/usr/bin:/bin"));
            } else if programs.iter().any(|program| program.as_str() == "go") && Path::new(GO_DIRECTORY).is_dir() {
                self.set_string(&key("environment.PATH"), format!("{GO_DIRECTORY}:/usr/bin:/bin"));
            }
        }
    }

    fn write_workload(&mut self, target: &Name, recipe: &Recipe, options: &Init) {
        self.set_string("workload.driver", if recipe.service.is_some() { &options.driver } else { "static-release" });
        if recipe.state.is_some() && is_root() {
            let default_group = format!("idunn-{:.26}", target.as_str().replace(['.', ':'], "-"));
            self.set_string(
                "workload.state_group",
                options.state_group.as_ref().map_or(default_group, ToString::to_string),
            );
        }
        // Mount the data read-only for every process except the one that holds the right to write (the lease).
        if recipe.needs_write_lease() {
            self.set("workload.enforce_lease", true);
            self.set("backup.before_deployment", true);
            self.set_string("backup.schedule", "@daily");
        }
    }

    /// Names the public host for Django settings that an earlier version generated, which do not follow the route.
    fn write_django_host(&mut self, project: &Project, options: &Init) -> Result<()> {
        let settings = read_text(&project.directory.join(format!("{}.py", django::SETTINGS_MODULE)))?;
        if let Some(url) = &options.public_url
            && settings.is_some_and(|text| !text.contains(HOST_NAMES_VARIABLE))
        {
            self.set_string(&format!("workload.environment.{}", django::HOSTS_VARIABLE), url.parts().1);
        }
        Ok(())
    }

    /// Selects nginx as the route driver, with the virtual host and its automatic certificate.
    fn write_nginx_settings(&mut self, root: &Path, target: &Name, options: &Init) -> Result<()> {
        self.set_string("route.driver", "nginx-http");
        if root != Path::new("/") {
            self.set_string(
                "route.config_path",
                root.join(format!("etc/nginx/idunn-routes/http/{target}.conf")).display(),
            );
        }
        let Some(url) = &options.public_url else { return Ok(()) };
        self.set_string("route.public_url", url);
        let (has_tls, ..) = url.parts();
        if has_tls {
            let directory = options.acme_directory.as_ref().map_or(acme::LETS_ENCRYPT, |url| url.as_str());
            self.set_string("route.acme.directory", directory);
        } else if options.acme_directory.is_some() {
            return Err(CommandError::Other("`--acme-directory` requires an `https://` `--public-url`".to_owned()));
        }
        Ok(())
    }

    /// Lets Odin, the discovery service, run this executable and read the daemon's list of expected processes (the
    /// registry), even if they are in directories that are hidden from services.
    fn write_odin_settings(&mut self, root: &Path) -> Result<()> {
        let program = std::env::current_exe()?;
        let mut registry_dir = crate::system::paths::Paths::below(root).registry();
        registry_dir.pop();
        self.set("workload.read_only_paths", toml_array([program.display(), registry_dir.display()]));
        self.set_string("workload.environment.PATH", program.parent().unwrap_or(&program).display());
        self.set_string("workload.environment.IDUNN_ROOT", root.display());
        Ok(())
    }

    /// `transport` is `None` for a site, which needs no private ports.
    fn write_route(
        &mut self,
        transport: Option<Transport>,
        other_bindings: &[Document<Binding>],
        options: &Init,
    ) -> Result<()> {
        let routes = other_bindings.iter().filter_map(|binding| binding.route.as_ref());
        let mut used_ports: BTreeSet<u16> = routes
            .flat_map(|route| {
                (route.private_port_start..=route.private_port_end).chain([route.stable_endpoint.address().port()])
            })
            .collect();
        let stable_address = match options.listen {
            Some(address) => address,
            None => SocketAddrV4::new(Ipv4Addr::LOCALHOST, find_free_ports(FIRST_STABLE_PORT, 1, &used_ports)?),
        };
        let scheme = match transport.unwrap_or(Transport::Http) {
            Transport::Http => "http",
            Transport::Udp => "udp",
            Transport::Rudp => "rudp",
            Transport::Tcp | Transport::Private => "tcp",
        };
        self.set_string("route.stable_endpoint", format!("{scheme}://{stable_address}"));
        if transport.is_none() {
            return Ok(());
        }
        used_ports.insert(stable_address.port());
        let first_port = find_free_ports(options.private_ports, PRIVATE_PORT_COUNT, &used_ports)?;
        self.set("route.private_port_start", first_port);
        self.set("route.private_port_end", first_port + PRIVATE_PORT_COUNT - 1);
        Ok(())
    }

    /// Moves the paths that default to system directories below `--root`.
    fn write_paths_below(&mut self, root: &Path, target: &Name, recipe: &Recipe) {
        let directory = root.join("srv").join(target.as_str().replace(':', "="));
        let mut set_path = |key: &str, name| self.set_string(key, directory.join(name).display());
        set_path("workload.release_root", "releases");
        if recipe.state.is_some() {
            set_path("workload.state_root", "state");
        }
        if recipe.service.is_some() {
            set_path("workload.runtime_root", "runtime");
            // The private key that signs the service's health reports, and its public key.
            set_path(&format!("workload.secret_files.{SERVICE_KEY_ENV}"), "presence.cc");
            set_path("runtime_identity.trust_anchor_store", "anchor.cc");
        } else {
            set_path("workload.current_link", "current");
        }
        // The files with which an operator pauses deployments and restarts.
        set_path("brakes.deployment_store", "deployment-brake.cc");
        set_path("brakes.lifecycle_store", "lifecycle-brake.cc");
    }
}

/// Returns the first of `count` consecutive ports that no binding and no listener uses.
fn find_free_ports(lowest_port: u16, count: u16, used_ports: &BTreeSet<u16>) -> Result<u16> {
    let is_free = |port| !used_ports.contains(&port) && TcpListener::bind((Ipv4Addr::LOCALHOST, port)).is_ok();
    (lowest_port..u16::MAX - count)
        .find(|first_port| (*first_port..first_port + count).all(is_free))
        .ok_or_else(|| CommandError::Other(format!("no port from {lowest_port} on is free")))
}

/// The directory of the default Rust toolchain, unless it is the system's.
fn rust_toolchain() -> Option<String> {
    // Run outside the repository, because its `rust-toolchain.toml` could select an arbitrary program.
    let output = Command::new("rustc").args(["--print", "sysroot"]).current_dir("/").output().ok()?;
    let path = String::from_utf8(output.stdout).ok()?.trim().to_owned();
    (output.status.success() && path != "/usr").then_some(path)
}
