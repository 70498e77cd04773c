//! Runs kubectl against one cluster.

use crate::port_forward::PortForward;
use crate::program::{self, CommandOutput};
use crate::streaming::Streaming;
use crate::wait::{COMMAND_TIMEOUT, WAIT_TIMEOUT, until};
use anyhow::{Context, Result};
use serde_json::Value;
use std::path::{Path, PathBuf};
use std::process::{ChildStdout, Command};

/// With Go's default, a short command spends a quarter of its CPU time collecting garbage.
pub(crate) const GO_GC_SETTING: (&str, &str) = ("GOGC", "800");
const OPENID_DISCOVERY_PATH: &str = "/.well-known/openid-configuration";

/// A kubectl binary and a kubeconfig. Every command fails if it cannot start or exceeds a timeout.
#[derive(Clone, Debug)]
pub struct Kubectl {
    program: PathBuf,
    /// A private `HOME`, which keeps kubectl away from the user's settings and caches.
    home: PathBuf,
    kubeconfig: PathBuf,
    uses_spdy: bool,
}

impl Kubectl {
    /// Creates a kubectl that keeps its caches in `home`.
    pub fn new(program: &Path, home: &Path, kubeconfig: PathBuf) -> Self {
        Self { program: program.to_owned(), home: home.to_owned(), kubeconfig, uses_spdy: false }
    }

    /// Returns the same kubectl with another kubeconfig.
    pub fn with_kubeconfig(&self, kubeconfig: PathBuf) -> Self {
        Self { kubeconfig, ..self.clone() }
    }

    /// Returns the same kubectl with SPDY instead of WebSockets.
    pub fn with_spdy(&self) -> Self {
        Self { uses_spdy: true, ..self.clone() }
    }

    /// The path of the kubeconfig.
    pub fn kubeconfig(&self) -> &Path {
        &self.kubeconfig
    }

    /// Returns the name of the cluster on its server, which the issuer of its ServiceAccount tokens ends with.
    pub fn logical_cluster(&self) -> Result<String> {
        let discovery: Value = serde_json::from_str(&self.output(&["get", "--raw", OPENID_DISCOVERY_PATH])?)?;
        let name = discovery["issuer"].as_str().and_then(|issuer| issuer.rsplit('/').next());
        Ok(name.context("the cluster has no issuer")?.to_owned())
    }

    /// Returns the URL that names the cluster in its path, so that it reaches this cluster with any credential.
    pub fn cluster_url(&self) -> Result<String> {
        let server = self.output(&["config", "view", "--minify", "-o=jsonpath={.clusters[0].cluster.server}"])?;
        let origin = server.split("/clusters/").next().unwrap_or_default();
        Ok(format!("{origin}/clusters/{}", self.logical_cluster()?))
    }

    /// The path of the kubectl binary.
    pub fn program(&self) -> &Path {
        &self.program
    }

    fn command(&self, arguments: &[&str]) -> Command {
        let mut command = Command::new(&self.program);
        command.args(arguments).env_clear().env("HOME", &self.home).env("KUBECONFIG", &self.kubeconfig);
        command.envs([GO_GC_SETTING]);
        if self.uses_spdy {
            command.env("KUBECTL_REMOTE_COMMAND_WEBSOCKETS", "false").env("KUBECTL_PORT_FORWARD_WEBSOCKETS", "false");
        }
        // kubectl runs external programs such as `diff`.
        command.env("PATH", std::env::var_os("PATH").unwrap_or_default()).current_dir(&self.home);
        command
    }

    /// Runs kubectl. A nonzero exit status is not an error.
    pub fn run(&self, arguments: &[&str]) -> Result<CommandOutput> {
        self.run_with(arguments, "")
    }

    /// Like [`Kubectl::run`], with `input` on stdin.
    pub fn run_with(&self, arguments: &[&str], input: impl AsRef<[u8]>) -> Result<CommandOutput> {
        program::run(&mut self.command(arguments), input.as_ref(), COMMAND_TIMEOUT)
    }

    /// Like [`Kubectl::run_with`]. The output is what `read` returns.
    pub fn run_with_reader(
        &self,
        arguments: &[&str],
        input: &[u8],
        read: fn(ChildStdout) -> String,
    ) -> Result<CommandOutput> {
        program::run_with_reader(&mut self.command(arguments), input, COMMAND_TIMEOUT, read)
    }

    /// Runs kubectl, requires success and returns its stdout.
    pub fn output(&self, arguments: &[&str]) -> Result<String> {
        self.run(arguments)?.ok()
    }

    /// Runs kubectl, requires success and discards its output.
    pub fn run_ok(&self, arguments: &[&str]) -> Result<()> {
        self.output(arguments).map(drop)
    }

    /// Applies a YAML or JSON manifest.
    pub fn apply(&self, manifest: &str) -> Result<()> {
        self.run_with(&["apply", "-f", "-"], manifest)?.ok().map(drop)
    }

    /// Returns an existing object, such as `pod/web`.
    pub fn get(&self, resource: &str) -> Result<Value> {
        serde_json::from_str(&self.output(&["get", resource, "-o", "json"])?).context("kubectl printed no JSON")
    }

    /// Returns the objects that `kubectl get` lists with these arguments.
    pub fn list(&self, arguments: &[&str]) -> Result<Vec<Value>> {
        let listing = self.output(&[&["get", "-o", "json"], arguments].concat())?;
        let mut listing: Value = serde_json::from_str(&listing).context("kubectl printed no JSON")?;
        Ok(listing["items"].as_array_mut().map(std::mem::take).unwrap_or_default())
    }

    /// Like [`Kubectl::list`], but returns `kind/name` strings.
    pub fn names(&self, arguments: &[&str]) -> Result<Vec<String>> {
        let listing = self.output(&[&["get", "-o", "name"], arguments].concat())?;
        Ok(listing.lines().map(str::to_owned).collect())
    }

    /// Runs `kubectl wait` with [`WAIT_TIMEOUT`].
    pub fn wait(&self, resource: &[&str], condition: &str) -> Result<()> {
        let timeout = format!("--timeout={}s", WAIT_TIMEOUT.as_secs());
        self.run_ok(&[&["wait", condition, &timeout], resource].concat())
    }

    /// Polls an object until `predicate` accepts it.
    ///
    /// # Errors
    /// After [`WAIT_TIMEOUT`]. The error includes the object's last status.
    pub fn until(&self, resource: &str, predicate: impl Fn(&Value) -> bool) -> Result<()> {
        let mut last_seen = Value::Null;
        until(resource, WAIT_TIMEOUT, || {
            last_seen = self.get(resource)?;
            Ok(predicate(&last_seen))
        })
        .with_context(|| format!("the status of {resource} is {}", last_seen["status"]))
    }

    /// Starts a long-running command, such as `logs -f`.
    pub fn stream(&self, arguments: &[&str]) -> Result<Streaming> {
        Streaming::start(&mut self.command(arguments))
    }

    /// Like [`Self::stream`], but `exec` and `attach` use SPDY instead of WebSockets.
    pub fn stream_over_spdy(&self, arguments: &[&str]) -> Result<Streaming> {
        self.with_spdy().stream(arguments)
    }

    /// Forwards a free local port to a port of `target`, and waits until kubectl is listening.
    pub fn port_forward(&self, target: &str, port: u16) -> Result<PortForward> {
        PortForward::start(self.stream(&["port-forward", target, &format!(":{port}")])?)
    }
}
