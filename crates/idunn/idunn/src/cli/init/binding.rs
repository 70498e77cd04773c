//! Generates a binding for a recipe. It uses dotted keys, so that any setting can be appended as one line.

use super::{CommandError, Init, Result, array, git, quote};
use crate::config::binding::{Binding, PRESENCE_IDENTITY};
use crate::config::document::Document;
use crate::config::document::text::{Origin, Program};
use crate::config::recipe::{Recipe, Transport};
use crate::system::command::is_root;
use std::collections::{BTreeMap, BTreeSet};
use std::net::{Ipv4Addr, SocketAddrV4, TcpListener};
use std::path::Path;
use std::process::Command;

const FIRST_STABLE_PORT: u16 = 8080;
const PRIVATE_PORTS: u16 = 3;

#[derive(Default)]
struct Lines(String);

pub(super) fn generate(
    tree: &Path,
    root: &Path,
    recipe: &Recipe,
    others: &[Document<Binding>],
    options: &Init,
) -> Result<String> {
    let mut lines = Lines::default();
    lines.text("schema", "gamecult.idunn.operator_binding.v2");
    lines.text("target", &recipe.target);
    lines.repository(tree, options)?;
    lines.runners(recipe);
    lines.workload(recipe, options);
    if options.odin {
        lines.odin(root)?;
    }
    if let Some(service) = recipe.service.as_ref().filter(|service| service.route_required) {
        lines.route(service.transport, others, options)?;
        if !recipe.needs_write_lease() {
            lines.set("rollout.overlap", true);
        }
    }
    if root != Path::new("/") {
        lines.paths_below(root, recipe);
    }
    Ok(lines.0)
}

impl Lines {
    fn set(&mut self, key: &str, value: impl ToString) {
        self.0.extend([key, " = ", &value.to_string(), "\n"]);
    }

    fn text(&mut self, key: &str, value: impl ToString) {
        self.set(key, quote(value));
    }

    fn repository(&mut self, tree: &Path, options: &Init) -> Result<()> {
        let remote = git(tree, &["config", "remote.origin.url"], "").ok().filter(|url| url.starts_with("https://"));
        let origin: Origin = options
            .origin
            .clone()
            .or_else(|| remote?.parse().ok())
            .or_else(|| tree.to_str()?.parse().ok())
            .ok_or_else(|| {
                CommandError::Other(format!(
                    "{} has characters that a binding does not allow in a path: pass `--origin`",
                    tree.display()
                ))
            })?;
        self.text("repository.origin", origin);
        self.text(
            "repository.minimum_revision",
            git(tree, &["rev-parse", "--verify", "HEAD"], "create a commit first")?,
        );
        if std::fs::read_to_string(tree.join(".gitattributes")).is_ok_and(|text| text.contains("filter=lfs")) {
            self.set("repository.lfs", true);
        }
        let branch = git(tree, &["symbolic-ref", "HEAD"], "check out the branch to deploy")?;
        if branch != "refs/heads/main" {
            self.text("repository.admitted_ref", branch);
        }
        Ok(())
    }

    fn runners(&mut self, recipe: &Recipe) {
        let mut runners: BTreeMap<&str, BTreeSet<Program>> = BTreeMap::new();
        for step in &recipe.steps {
            runners.entry(step.runner.as_str()).or_default().extend(step.program());
        }
        for (name, programs) in runners {
            let name = if name.contains(['.', ':']) { quote(name) } else { name.to_owned() };
            let key = |field| format!("runners.{name}.{field}");
            self.set(&key("allowed_programs"), array(&programs));
            self.text(&key("network_profile"), "host");
            if programs.iter().any(|program| program.as_str() == "cargo")
                && let Some(toolchain) = rust_toolchain()
            {
                self.set(&key("root"), array(["/usr", &toolchain]));
                self.text(&key("environment.PATH"), format!("{toolchain}/bin:/usr/bin:/bin"));
            }
        }
    }

    fn workload(&mut self, recipe: &Recipe, options: &Init) {
        self.text("workload.driver", if recipe.service.is_some() { &options.driver } else { "static-release" });
        if recipe.state.is_some() && is_root() {
            let default = format!("idunn-{:.26}", recipe.target.as_str().replace(['.', ':'], "-"));
            self.text("workload.state_group", options.state_group.as_ref().map_or(default, ToString::to_string));
        }
        if recipe.needs_write_lease() {
            self.set("workload.enforce_lease", true);
        }
    }

    /// Lets Odin run this executable and read the projection, even from directories that services do not see.
    fn odin(&mut self, root: &Path) -> Result<()> {
        let (program, mut projection) = (std::env::current_exe()?, crate::system::paths::Paths::below(root).topology());
        projection.pop();
        self.set("workload.read_only_paths", array([program.display(), projection.display()]));
        self.text("workload.environment.PATH", program.parent().unwrap_or(&program).display());
        self.text("workload.environment.IDUNN_ROOT", root.display());
        Ok(())
    }

    fn route(&mut self, transport: Transport, others: &[Document<Binding>], options: &Init) -> Result<()> {
        let routes = others.iter().filter_map(|binding| binding.route.as_ref());
        let mut taken: BTreeSet<u16> = routes
            .flat_map(|route| {
                (route.private_port_start..=route.private_port_end).chain([route.stable_endpoint.parts().1.port()])
            })
            .collect();
        let stable = match options.listen {
            Some(address) => address,
            None => SocketAddrV4::new(Ipv4Addr::LOCALHOST, free_ports(FIRST_STABLE_PORT, 1, &taken)?),
        };
        taken.insert(stable.port());
        let first = free_ports(options.private_ports, PRIVATE_PORTS, &taken)?;
        let scheme = match transport {
            Transport::Http => "http",
            Transport::Udp => "udp",
            Transport::Tcp | Transport::Private => "tcp",
        };
        self.text("route.stable_endpoint", format!("{scheme}://{stable}"));
        self.set("route.private_port_start", first);
        self.set("route.private_port_end", first + PRIVATE_PORTS - 1);
        Ok(())
    }

    /// Moves the paths that default to system directories below `--root`.
    fn paths_below(&mut self, root: &Path, recipe: &Recipe) {
        let directory = root.join("srv").join(recipe.target.as_str().replace(':', "="));
        let mut path = |key: &str, name| self.text(key, directory.join(name).display());
        path("workload.release_root", "releases");
        if recipe.state.is_some() {
            path("workload.state_root", "state");
        }
        if recipe.service.is_some() {
            path("workload.runtime_root", "runtime");
            path(&format!("workload.secret_files.{PRESENCE_IDENTITY}"), "presence.cc");
            path("runtime_identity.trust_anchor_store", "anchor.cc");
        } else {
            path("workload.current_link", "current");
        }
        path("brakes.deployment_store", "deployment-brake.cc");
        path("brakes.lifecycle_store", "lifecycle-brake.cc");
    }
}

/// Returns the first of `count` consecutive ports that no binding and no listener uses.
fn free_ports(from: u16, count: u16, taken: &BTreeSet<u16>) -> Result<u16> {
    let free = |port| !taken.contains(&port) && TcpListener::bind((Ipv4Addr::LOCALHOST, port)).is_ok();
    (from..u16::MAX - count)
        .find(|first| (*first..first + count).all(free))
        .ok_or_else(|| CommandError::Other(format!("no port from {from} on is free")))
}

/// The directory of the default Rust toolchain, unless it is the system's.
fn rust_toolchain() -> Option<String> {
    // Not in the repository, whose `rust-toolchain.toml` could select any program.
    let output = Command::new("rustc").args(["--print", "sysroot"]).current_dir("/").output().ok()?;
    let path = String::from_utf8(output.stdout).ok()?.trim().to_owned();
    (output.status.success() && path != "/usr").then_some(path)
}
