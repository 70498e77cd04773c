//! Arguments of the `deploy` command.

use super::remote::TargetFlags;
use super::units;
use clap::{Args, ValueEnum};
use deploy::{Volume, syntax};
use std::path::PathBuf;

#[derive(Args, Debug)]
pub struct DeployOptions {
    /// A directory with a Compose file or a Dockerfile, a Compose file, an image reference, or an image archive
    pub(crate) image: String,
    /// Replaces the image's entrypoint and arguments
    #[arg(last = true)]
    pub(crate) command: Vec<String>,
    /// The container's port. An app with a URL serves HTTP there [default: at first, the image's only exposed port]
    #[arg(short, long, value_name = "PORT", value_parser = clap::value_parser!(u16).range(1..), help_heading = "Container")]
    pub(crate) port: Option<u16>,
    /// Set an environment variable. With only KEY, the value is that of this shell
    #[arg(short, long, value_name = "KEY[=VALUE]", help_heading = "Container")]
    pub(crate) env: Vec<String>,
    /// Like --env, but the value is stored in a Secret
    #[arg(long = "secret", value_name = "KEY[=VALUE]", help_heading = "Container")]
    pub(crate) secrets: Vec<String>,
    /// Read secrets from a dotenv file. For a project, Compose reads the file in place of .env
    #[arg(long = "env-file", value_name = "FILE", help_heading = "Container")]
    pub(crate) env_files: Vec<PathBuf>,
    /// Set a variable to the URL of this app or of another one in the cluster. Also takes APP/PATH and APP:host
    #[arg(long, value_name = "KEY[=APP]", help_heading = "Container")]
    pub(crate) url_env: Vec<String>,
    /// Mount a persistent volume, such as /data or /data:5Gi. Without a size, a new one starts with 1Gi and grows
    #[arg(long = "volume", value_name = "PATH[:SIZE]", value_parser = syntax::volume, help_heading = "Container")]
    pub(crate) volumes: Vec<Volume>,
    /// The memory that each Pod reserves, and its limit, such as 512Mi. At first it reserves 64Mi and has no limit
    #[arg(long, value_name = "SIZE", value_parser = units::mebibytes, help_heading = "Container")]
    pub(crate) memory: Option<u32>,
    /// The CPUs that each Pod reserves, such as 0.5 or 500m. At first 0.1
    #[arg(long, value_name = "CPUS", value_parser = syntax::cpu_millis, help_heading = "Container")]
    pub(crate) cpu: Option<u32>,
    /// A Pod gets traffic only while a GET request for this path succeeds. With '', an open port suffices again
    #[arg(long, value_name = "PATH", help_heading = "Container")]
    pub(crate) health_path: Option<String>,
    /// A Pod is ready only while this shell command succeeds in it. With '', an open port suffices again
    #[arg(long, value_name = "COMMAND", conflicts_with = "health_path", help_heading = "Container")]
    pub(crate) health_command: Option<String>,
    /// Run this shell command once in the new image before each deployment, which fails if it does. With '', run none
    #[arg(long, value_name = "COMMAND", help_heading = "Container")]
    pub(crate) release_command: Option<String>,
    /// Return to the image's own entrypoint and arguments
    #[arg(long, conflicts_with = "command", help_heading = "Container")]
    pub(crate) reset_command: bool,
    /// The name of the app or the project [default: the name of the image, the project or the directory]
    #[arg(long, help_heading = "Deployment")]
    pub(crate) name: Option<String>,
    /// The cluster. A missing one is created, and sleeps after 15 idle minutes [default: --name]
    #[arg(long, value_name = "NAME", help_heading = "Deployment")]
    pub(crate) cluster: Option<String>,
    /// Give the app no URL, as for a worker. Other apps of the cluster reach it by its name, on every port
    #[arg(long, help_heading = "Deployment")]
    pub(crate) no_url: bool,
    /// Give the app a URL. At first it has one, unless its port is that of a well-known database
    #[arg(long, conflicts_with = "no_url", help_heading = "Deployment")]
    pub(crate) url: bool,
    /// `private` admits only members, share links and header secrets to this app's URL; or `public`. At first it is
    /// private, unless the app is the cluster's first one or has its name
    #[arg(long, value_name = "MODE", conflicts_with = "no_url", help_heading = "Deployment")]
    pub(crate) url_access: Option<api::access::AccessMode>,
    /// Start the app only when these apps of the cluster are ready, also after a sleep. With '', wait for none
    #[arg(long, value_name = "APP,...", value_delimiter = ',', help_heading = "Deployment")]
    pub(crate) depends_on: Option<Vec<String>>,
    /// The number of Pods, at first 1
    #[arg(long, value_name = "N", help_heading = "Deployment")]
    pub(crate) replicas: Option<u32>,
    /// Run the Pods only on nodes of this architecture, amd64 or arm64
    #[arg(long, value_name = "ARCH", help_heading = "Deployment")]
    pub(crate) architecture: Option<node_api::Architecture>,
    /// Serve the app at LABEL.DOMAIN, directly below the server's domain. With '', release that name
    #[arg(long, value_name = "LABEL", help_heading = "Deployment")]
    pub(crate) short_name: Option<String>,
    /// Also serve this host name
    #[arg(long = "domain", value_name = "HOST", help_heading = "Deployment")]
    pub(crate) domains: Vec<String>,
    /// Remove a variable, a secret, a mount or a domain of an earlier run, or a volume of the image. The data of a volume is kept
    #[arg(long, value_name = "KEY|PATH|HOST", help_heading = "Deployment")]
    pub(crate) unset: Vec<String>,
    /// Take the image from here [default: a file, else Docker, else Podman, else the registry]
    #[arg(long, value_enum, value_name = "SOURCE", help_heading = "Deployment")]
    pub(crate) from: Option<ImageSource>,
    /// Create a missing cluster as a fork of this one, with its data and secrets
    #[arg(long, value_name = "CLUSTER", requires = "cluster", help_heading = "Cluster")]
    pub(crate) fork_of: Option<String>,
    #[command(flatten)]
    pub(crate) isolation: super::access::IsolationFlags,
    /// `private` admits only members, share links and header secrets to the cluster's URLs; or `public`. At first it is
    /// public, but private for a fork
    #[arg(long, value_name = "MODE", help_heading = "Cluster")]
    pub(crate) access: Option<api::access::AccessMode>,
    /// Delete the cluster this long after the last run that has this flag. The run that creates it must have it too
    #[arg(long, value_name = "DURATION", value_parser = units::seconds, help_heading = "Cluster")]
    pub(crate) expires_after: Option<u32>,
    /// How the cluster sleeps: `stop` deletes the Pods, and `suspend` saves them to disk with their memory
    #[arg(long, value_name = "MODE", help_heading = "Cluster")]
    pub(crate) sleep_mode: Option<api::sleep::SleepMode>,
    /// Print the manifests, and change nothing
    #[arg(long, help_heading = "Rollout")]
    pub(crate) dry_run: bool,
    /// Do not wait. The server still undoes a release that fails
    #[arg(long, conflicts_with = "dry_run", help_heading = "Rollout")]
    pub(crate) no_wait: bool,
    #[command(flatten)]
    pub(crate) wait: WaitFlags,
    #[command(flatten)]
    pub(crate) target: TargetFlags,
}

#[derive(Args, Debug)]
pub(crate) struct WaitFlags {
    /// The time in which the release must work, or else it fails
    #[arg(long, value_name = "DURATION", default_value = "10m", value_parser = release_timeout, help_heading = "Rollout")]
    pub(crate) timeout: u32,
    /// Do not request the URL from this host, which may be unable to reach it
    #[arg(long, help_heading = "Rollout")]
    pub(crate) skip_url_check: bool,
}

fn release_timeout(text: &str) -> Result<u32, String> {
    let seconds = units::seconds(text)?;
    if seconds > deploy::MAX_TIMEOUT_SECONDS {
        return Err(format!("the maximum is {}h", deploy::MAX_TIMEOUT_SECONDS / 3600));
    }
    // The server's minimum is one second.
    Ok(seconds.max(1))
}

/// The origin of an image that is not a file.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub(crate) enum ImageSource {
    Docker,
    Podman,
    Registry,
}

#[cfg(test)]
mod tests {
    #[test]
    fn a_timeout_above_the_maximum_is_refused() {
        assert_eq!(super::release_timeout("24h"), Ok(86_400));
        assert_eq!(super::release_timeout("25h"), Err("the maximum is 24h".to_owned()));
    }
}
