//! Arguments of the `admin image` command, and the server's flags for registries and the image cache.

use super::units::mebibytes;
use clap::{Args, Subcommand, ValueEnum};
use oci::Reference;
use oci::registry::{Proxy, parse_authorities};
use socialweb::engine::Engine;
use std::path::PathBuf;

#[derive(Subcommand, Debug)]
pub(crate) enum ImageCommand {
    /// Make the images of an archive, or an image of the local Docker or Podman, available to every cluster
    Import {
        /// An OCI layout or `docker save` tar archive, plain, gzip or zstd; `-` reads standard input. If there is no
        /// such file, the name or ID of an image in Docker or Podman
        #[arg(value_name = "FILE|IMAGE")]
        file: PathBuf,
        /// Take the image from this program [default: the first that has it]
        #[arg(long, value_enum, value_name = "PROGRAM", help_heading = "Image")]
        from: Option<Engine>,
        /// Name for the archive's only image, instead of the names in the archive
        #[arg(long, help_heading = "Image")]
        name: Option<String>,
    },
    /// List imported and cached images
    #[command(alias = "ls")]
    List,
    /// Remove images; running containers are not affected
    #[command(alias = "rm")]
    Remove {
        /// Names or IDs
        #[arg(required = true, value_name = "IMAGE")]
        images: Vec<String>,
        /// Also remove an imported image that a workload or one of its earlier releases needs
        #[arg(long, help_heading = "Image")]
        force: bool,
    },
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub(crate) enum PullMode {
    /// The host pulls each image once and attaches it to nodes
    Host,
    /// Every node pulls and unpacks its own copy
    Node,
}

#[derive(Args, Clone, Debug)]
#[command(next_help_heading = "Images")]
pub(crate) struct ImageFlags {
    /// Where images are pulled
    #[arg(long, value_enum, value_name = "WHERE", default_value_t = PullMode::Host)]
    pub(crate) image_pull: PullMode,
    /// Disk space for pulled images and their layers
    #[arg(long = "image-cache-size", value_name = "SIZE", default_value = "20Gi", value_parser = mebibytes)]
    pub(crate) image_cache_mib: u32,
    /// Registry, token service or blob store that may have a private address
    #[arg(long, value_name = "HOST[:PORT]", value_parser = parse_host)]
    pub(crate) allow_registry: Vec<String>,
    /// PEM file with the CA of a registry, which may then have a private address
    #[arg(long, value_name = "HOST[:PORT]=FILE", value_parser = parse_registry_ca)]
    pub(crate) registry_ca: Vec<(String, String)>,
    /// Mirror to try before a registry, such as docker.io=mirror.example:5000 or docker.io=harbor.example/hub
    #[arg(long, value_name = "REGISTRY=HOST[:PORT][/PATH]", value_parser = parse_mirror)]
    pub(crate) registry_mirror: Vec<(String, String)>,
    /// File with USER:PASSWORD, with which the host pulls public images from a registry or mirror
    #[arg(long, value_name = "HOST[:PORT]=FILE", value_parser = parse_login)]
    pub(crate) registry_login: Vec<(String, oci::RegistryAuth)>,
    /// HTTP proxy for HTTPS registries [default: $HTTPS_PROXY, for pulls by the host]
    #[arg(long, value_name = "URL", value_parser = images::parse_proxy)]
    pub(crate) registry_proxy: Option<Proxy>,
    /// Hosts and domains that are reached without the proxy, separated by commas
    #[arg(long, value_name = "HOSTS", value_delimiter = ',')]
    pub(crate) registry_no_proxy: Vec<String>,
}

fn parse_host(text: &str) -> Result<String, String> {
    let host = Reference::is_registry(text).then(|| text.to_owned());
    host.ok_or_else(|| format!("{text:?} is not HOST or HOST:PORT; omit the scheme and the path"))
}

fn parse_mirror(text: &str) -> Result<(String, String), String> {
    let (registry, mirror) = text.split_once('=').ok_or("expected REGISTRY=HOST[:PORT][/PATH]")?;
    if !Reference::is_mirror(mirror) {
        return Err(format!(
            "{mirror:?} is not HOST[:PORT][/PATH] with a lowercase path; omit the scheme and a final slash"
        ));
    }
    if mirror.split('/').nth(1) == Some("v2") {
        return Err(format!("the path of {mirror:?} is a prefix of its repositories; omit /v2"));
    }
    Ok((parse_host(registry)?, mirror.to_owned()))
}

fn parse_login(text: &str) -> Result<(String, oci::RegistryAuth), String> {
    let (registry, file) = text.split_once('=').ok_or("expected HOST[:PORT]=FILE")?;
    let content = std::fs::read_to_string(file).map_err(|error| format!("cannot read {file}: {error}"))?;
    let line = content.trim_start_matches('\u{feff}').trim();
    let login = line
        .split_once(':')
        .filter(|(user, password)| !user.is_empty() && !password.is_empty() && !line.contains('\n'));
    let (username, password) = login.ok_or_else(|| format!("{file} must contain one line, USER:PASSWORD"))?;
    Ok((
        parse_host(registry)?,
        oci::RegistryAuth::Basic { username: username.to_owned(), password: password.to_owned() },
    ))
}

/// Parses `HOST=FILE` into the host and the file's PEM certificates. The result is sent to nodes, so any private key in
/// the file is left out.
fn parse_registry_ca(text: &str) -> Result<(String, String), String> {
    const BEGIN: &str = "-----BEGIN CERTIFICATE-----";
    const END: &str = "-----END CERTIFICATE-----";
    let (registry, file) = text.split_once('=').ok_or("expected HOST[:PORT]=FILE")?;
    let content = std::fs::read_to_string(file).map_err(|error| format!("cannot read {file}: {error}"))?;
    let certificates = content.split(BEGIN).skip(1).filter_map(|section| section.split_once(END));
    let pem = certificates.flat_map(|(body, _)| [BEGIN, body, END, "\n"]).collect::<String>();
    match parse_authorities(pem.as_bytes()) {
        Ok(roots) if !roots.is_empty() => Ok((parse_host(registry)?, pem)),
        _ => Err(format!("{file} does not contain valid PEM certificates")),
    }
}
