//! The `registry` commands, which manage the images in the account's container registry.

mod helper;
mod install;
mod push;
mod retention;
mod tokens;

pub(crate) use push::{DefaultTag, push_archive, select_images};

use super::target::{self, Change};
use crate::arguments::registry::{RegistryCommand, RegistryOptions};
use crate::output::{Format, Progress, table};
use crate::paths::Paths;
use crate::program::PROGRAM;
use crate::remote::{GatewayUrl, Login, Session, gateway_nsid, printable, xrpc_error};
use anyhow::{Context, Result, bail};
use atproto::xrpc::Call;
use gateway_protocol::OWN_REGISTRY_HOST;
use gateway_protocol::files::GATEWAY_URL;
use gateway_protocol::wire_messages::is_image_in_use;
use registry_protocol::{Image, ImageKind, Retention};
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use std::fs::{self, File};
use std::process::ExitCode;

/// Enough for the largest list that a registry's limits permit.
const MAX_LIST_BYTES: usize = 8 << 20;

/// The output of `listImages`.
#[derive(Serialize, Deserialize)]
struct ImageList {
    registry: String,
    images: Vec<Image>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    retention: Option<Retention>,
}

/// Runs `registry`.
pub(crate) async fn run(paths: &Paths, output: Format, options: RegistryOptions) -> Result<ExitCode> {
    let RegistryOptions { target: flags, command } = options;
    let change = if command.changes_account() { Change::Account } else { Change::None };
    let connect = || target::connect(paths, &flags, change);
    match command {
        RegistryCommand::InstallHelper { directory } => {
            let store = flags.remote.config.login_store()?;
            let selected = flags.remote.selected_gateway()?;
            let has_login = selected.is_some() || !store.list()?.is_empty();
            if flags.local || (!has_login && target::has_local_server(paths)) {
                bail!("the helper needs a login; for the local server, run `{PROGRAM} registry token create NAME`");
            }
            install::run(output, &store, &store.select(selected.as_ref())?, directory)?;
        }
        RegistryCommand::Push { file, name } => {
            let archive = File::open(&file).with_context(|| format!("cannot read {}", file.display()))?;
            let session = connect().await?;
            let image =
                push_archive(&session.login, archive, &name, DefaultTag::Latest, None, &mut Progress::new()).await;
            let image = image.with_context(|| format!("cannot push {}", file.display()))?;
            output.print(&json!({"image": image}), || image.clone())?;
        }
        RegistryCommand::List => {
            let session = connect().await?;
            let list = list_images(&session).await?;
            output.print(&list, || printable(&render_images(&list, &session.login)))?;
        }
        RegistryCommand::Remove { name, untagged, force } => {
            let session = connect().await?;
            let input = json!({"name": without_host(&name, &session.login), "untagged": untagged});
            let mut request = input.clone();
            request["unlessInUse"] = (!force).into();
            let call = Call::procedure(&gateway_nsid("deleteImage")).json(&request);
            match session.call::<Value>(&call).await {
                Err(error) if xrpc_error(&error).is_some_and(is_image_in_use) => {
                    bail!("{error}; deploy another image first, or pass --force")
                }
                result => result?,
            };
            let removed = if untagged { format!("the untagged images of {name}") } else { name };
            output.print(&input, || format!("removed {removed}"))?;
        }
        RegistryCommand::Retention(options) => retention::run(output, &connect().await?, &options).await?,
        RegistryCommand::Token(command) => tokens::run(output, &connect().await?, command).await?,
        RegistryCommand::CredentialHelper { operation } => {
            return helper::run(&flags.remote.config.login_store()?, operation).await;
        }
    }
    Ok(ExitCode::SUCCESS)
}

/// Returns the `HOST[:PORT]` at which Docker reaches a gateway's registry.
fn host(gateway: &GatewayUrl) -> String {
    gateway_protocol::registry_hosts(gateway.as_url()).swap_remove(0)
}

/// Returns the host with which workloads name an uploaded image.
pub(crate) fn upload_host(login: &Login) -> String {
    gateway_protocol::stable_image_host(login.gateway.as_url())
}

/// Removes the host of the account's registry from the start of an image name, if it is there.
fn without_host<'a>(name: &'a str, login: &Login) -> &'a str {
    let Some((first, rest)) = name.split_once('/') else { return name };
    let is_own = first == OWN_REGISTRY_HOST || public_url(login).is_some_and(|gateway| is_host_of(&gateway, first));
    if is_own { rest } else { name }
}

/// The URL in the login of the local server is only that of its socket.
fn public_url(login: &Login) -> Option<GatewayUrl> {
    let Some(socket) = &login.socket else { return Some(login.gateway.clone()) };
    fs::read_to_string(socket.state_dir.join(GATEWAY_URL)).ok()?.trim().parse().ok()
}

fn is_host_of(gateway: &GatewayUrl, host: &str) -> bool {
    gateway_protocol::registry_hosts(gateway.as_url()).iter().any(|own| own.eq_ignore_ascii_case(host))
}

async fn list_images(session: &Session) -> Result<ImageList> {
    session.call(&Call::query(&gateway_nsid("listImages")).max_response_bytes(MAX_LIST_BYTES)).await
}

fn render_images(ImageList { registry, images, .. }: &ImageList, login: &Login) -> String {
    if images.is_empty() {
        let setup = if login.is_local() { "token create NAME" } else { "install-helper" };
        return format!("no images; run `{PROGRAM} registry {setup}`, and push to {registry}/NAME");
    }
    let image_host = upload_host(login);
    let belongs_to = |other: &Image, image: &Image| {
        other.subject.as_ref() == Some(&image.digest) && other.repository == image.repository
    };
    let row = |image: &Image| {
        let mut kind = match image.kind {
            Some(ImageKind::Image) if !image.platforms.is_empty() => image.platforms.join(","),
            kind => json!(kind).as_str().unwrap_or("-").to_owned(),
        };
        if images.iter().any(|other| belongs_to(other, image)) {
            kind.push_str("+attachments");
        }
        let size = match image.size_bytes {
            bytes if bytes < 1 << 20 => format!("{} KiB", bytes.div_ceil(1 << 10)),
            bytes => format!("{} MiB", bytes.div_ceil(1 << 20)),
        };
        let tags =
            if image.tags.is_empty() || image.subject.is_some() { "<none>".to_owned() } else { image.tags.join(",") };
        let repository = format!("{image_host}/{}", image.repository);
        vec![repository, tags, size, format!("{:.0}", image.last_push()), image.digest.to_string(), kind]
    };
    let listed = images.iter().filter(|other| !images.iter().any(|image| belongs_to(other, image)));
    table(&["REPOSITORY", "TAGS", "SIZE", "PUSHED", "DIGEST", "TYPE"], &listed.map(row).collect::<Vec<_>>())
}
