//! Arguments of the `deploy` command.

use super::remote::RemoteFlags;
use super::units;
use clap::{Args, ValueEnum};
use deploy::Volume;

#[derive(Args, Debug)]
pub(crate) struct DeployOptions {
    /// An image reference, an OCI layout or `docker save` archive, or an image of the local Docker or Podman
    pub(crate) image: String,
    /// Replaces the image's entrypoint and arguments
    #[arg(last = true)]
    pub(crate) command: Vec<String>,
    /// The port on which the container serves HTTP. The first run needs it
    #[arg(short, long, value_name = "PORT", value_parser = clap::value_parser!(u16).range(1..), help_heading = "Container")]
    pub(crate) port: Option<u16>,
    /// Set an environment variable. With only KEY, the value is that of this shell
    #[arg(short, long, value_name = "KEY[=VALUE]", help_heading = "Container")]
    pub(crate) env: Vec<String>,
    /// Like --env, but the value is stored in a Secret
    #[arg(long = "secret", value_name = "KEY[=VALUE]", help_heading = "Container")]
    pub(crate) secrets: Vec<String>,
    /// Mount a persistent volume, such as /data or /data:5Gi. A new one has 1Gi by default
    #[arg(long = "volume", value_name = "PATH[:SIZE]", value_parser = parse_volume, help_heading = "Container")]
    pub(crate) volumes: Vec<Volume>,
    /// Return to the image's own entrypoint and arguments
    #[arg(long, conflicts_with = "command", help_heading = "Container")]
    pub(crate) reset_command: bool,
    /// The name of the Deployment, the Service and the Ingress [default: the name of the image]
    #[arg(long, help_heading = "Deployment")]
    pub(crate) name: Option<String>,
    /// The cluster. A missing one is created, and sleeps after 15 idle minutes [default: --name]
    #[arg(long, value_name = "NAME", help_heading = "Deployment")]
    pub(crate) cluster: Option<String>,
    /// The number of Pods, at first 1
    #[arg(long, value_name = "N", help_heading = "Deployment")]
    pub(crate) replicas: Option<u32>,
    /// Run the Pods only on nodes of this architecture, amd64 or arm64
    #[arg(long, value_name = "ARCH", help_heading = "Deployment")]
    pub(crate) architecture: Option<compute_api::Architecture>,
    /// Also serve this host name
    #[arg(long = "domain", value_name = "HOST", help_heading = "Deployment")]
    pub(crate) domains: Vec<String>,
    /// Remove a variable, a secret, a mount or a domain of an earlier run. The data of a volume is kept
    #[arg(long, value_name = "KEY|PATH|HOST", help_heading = "Deployment")]
    pub(crate) unset: Vec<String>,
    /// Take the image from here [default: a file, else Docker, else Podman, else the registry]
    #[arg(long, value_enum, value_name = "SOURCE", help_heading = "Deployment")]
    pub(crate) from: Option<ImageSource>,
    /// Print the manifests, and change nothing
    #[arg(long, help_heading = "Rollout")]
    pub(crate) dry_run: bool,
    /// Do not wait until the Pods are ready
    #[arg(long, conflicts_with = "dry_run", help_heading = "Rollout")]
    pub(crate) no_wait: bool,
    /// How long to wait until the Pods are ready
    #[arg(long, value_name = "DURATION", default_value = "10m", value_parser = units::seconds, help_heading = "Rollout")]
    pub(crate) timeout: u32,
    /// Use the server on this host, even if `SOCIALWEB_GATEWAY` is set
    #[arg(long, conflicts_with = "gateway", help_heading = "Connection")]
    pub(crate) local: bool,
    #[command(flatten)]
    pub(crate) remote: RemoteFlags,
}

/// The origin of an image that is not a file.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub(crate) enum ImageSource {
    Docker,
    Podman,
    Registry,
}

fn parse_volume(text: &str) -> Result<Volume, String> {
    match text.split_once(':') {
        None => Ok(Volume::new(text, None)),
        Some((_, target)) if target.starts_with('/') => {
            Err("a directory of this host cannot be mounted; give only the path in the container".to_owned())
        }
        Some((path, size)) => Ok(Volume::new(path, Some(units::mebibytes(size)?))),
    }
}
