//! The `registry` commands, which manage the images in the logged-in account's container registry on a gateway.

mod helper;
mod install;
mod push;
mod retention;
mod tokens;

pub(crate) use push::{DefaultTag, push_archive, select_images};

use crate::arguments::registry::{RegistryCommand, RegistryOptions};
use crate::output::{Format, Progress, table};
use crate::program::PROGRAM;
use crate::remote::{GatewayUrl, Login, Session, gateway_nsid, printable, xrpc_error};
use anyhow::{Context, Result, bail};
use atproto::xrpc::Call;
use gateway_protocol::wire_messages::is_image_in_use;
use registry_protocol::{Image, ImageKind, Retention};
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use std::fs::File;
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
pub(crate) async fn run(output: Format, RegistryOptions { remote, command }: RegistryOptions) -> Result<ExitCode> {
    let store = remote.config.login_store()?;
    let login = || store.select(remote.selected_gateway()?.as_ref());
    match command {
        RegistryCommand::InstallHelper { directory } => install::run(output, &store, &login()?, directory)?,
        RegistryCommand::Push { file, name } => {
            let archive = File::open(&file).with_context(|| format!("cannot read {}", file.display()))?;
            let image = push_archive(&login()?, archive, &name, DefaultTag::Latest, None, &mut Progress::new()).await;
            let image = image.with_context(|| format!("cannot push {}", file.display()))?;
            output.print(&json!({"image": image}), || image.clone())?;
        }
        RegistryCommand::List => {
            let list = list_images(&Session::new(login()?)?).await?;
            output.print(&list, || printable(&render_images(&list)))?;
        }
        RegistryCommand::Remove { name, untagged, force } => {
            let login = login()?;
            let input = json!({"name": without_host(&name, &login.gateway), "untagged": untagged});
            let mut request = input.clone();
            request["unlessInUse"] = (!force).into();
            let call = Call::procedure(&gateway_nsid("deleteImage")).json(&request);
            let session = Session::new(login)?;
            match session.call::<Value>(&call).await {
                Err(error) if xrpc_error(&error).is_some_and(is_image_in_use) => {
                    bail!("{error}; deploy another image first, or pass --force")
                }
                result => result?,
            };
            let removed = if untagged { format!("the untagged images of {name}") } else { name };
            output.print(&input, || format!("removed {removed}"))?;
        }
        RegistryCommand::Retention(options) => retention::run(output, &Session::new(login()?)?, &options).await?,
        RegistryCommand::Token(command) => tokens::run(output, &Session::new(login()?)?, command).await?,
        RegistryCommand::CredentialHelper { operation } => return helper::run(&store, operation).await,
    }
    Ok(ExitCode::SUCCESS)
}

/// Returns the `HOST[:PORT]` with which the names of the images on a gateway start.
fn host(gateway: &GatewayUrl) -> String {
    gateway_protocol::registry_hosts(gateway.as_url()).swap_remove(0)
}

/// Returns the host in the name of an uploaded image. The URL of the local server can change, so its images omit it.
pub(crate) fn upload_host(login: &Login) -> String {
    if login.is_local() { gateway_protocol::OWN_REGISTRY_HOST.to_owned() } else { host(&login.gateway) }
}

/// Removes the gateway's host from the start of an image name, if it is there.
fn without_host<'a>(name: &'a str, gateway: &GatewayUrl) -> &'a str {
    match name.split_once('/') {
        Some((first, rest)) if is_host_of(gateway, first) => rest,
        _ => name,
    }
}

fn is_host_of(gateway: &GatewayUrl, host: &str) -> bool {
    gateway_protocol::registry_hosts(gateway.as_url()).iter().any(|own| own.eq_ignore_ascii_case(host))
}

async fn list_images(session: &Session) -> Result<ImageList> {
    session.call(&Call::query(&gateway_nsid("listImages")).max_response_bytes(MAX_LIST_BYTES)).await
}

fn render_images(ImageList { registry, images, .. }: &ImageList) -> String {
    if images.is_empty() {
        return format!("no images; run `{PROGRAM} registry install-helper`, and push to {registry}/NAME");
    }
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
        let repository = format!("{registry}/{}", image.repository);
        vec![repository, tags, size, format!("{:.0}", image.last_push()), image.digest.to_string(), kind]
    };
    let listed = images.iter().filter(|other| !images.iter().any(|image| belongs_to(other, image)));
    table(&["REPOSITORY", "TAGS", "SIZE", "PUSHED", "DIGEST", "TYPE"], &listed.map(row).collect::<Vec<_>>())
}
