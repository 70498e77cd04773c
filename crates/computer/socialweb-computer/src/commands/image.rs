//! The commands that import, list and remove container images. They work directly on the state directory, so the server
//! does not have to be running.

use crate::arguments::images::ImageCommand;
use crate::kubeconfig;
use crate::output::{Format, StatusLine, table};
use crate::paths::{Paths, private_directory};
use crate::remote::printable;
use anyhow::{Context, Result, bail, ensure};
use images::{CacheLimits, Listed, Source, Store};
use serde_json::json;
use server::images::{import, open_store};
use server_base::stores::{require_embedded, store_path};
use socialweb::engine::{self, Engine};
use std::collections::BTreeMap;
use std::os::fd::AsRawFd;
use std::os::unix::fs::MetadataExt;
use std::path::Path;
use std::process::ExitCode;

/// Runs the command.
pub(crate) fn run(paths: &Paths, output: Format, command: ImageCommand) -> Result<ExitCode> {
    let state_dir = paths.state()?;
    let store = open_store(&state_dir, CacheLimits::default())?;
    match command {
        ImageCommand::Import { file, from, name } => {
            ensure_owner(&state_dir)?;
            let images = import_from_source(&store, &state_dir, &file, from, name.as_deref())?;
            print_images(output, &images)?;
            if images.iter().any(|image| image.name.ends_with(":latest")) {
                eprintln!("note: a Pod uses an imported :latest image only with `imagePullPolicy: IfNotPresent`");
            }
        }
        ImageCommand::List => print_images(output, &store.list()?)?,
        ImageCommand::Remove { images, force } => {
            ensure_owner(&state_dir)?;
            if !force {
                require_unneeded(paths, &store, &images)?;
            }
            for image in &images {
                store.remove(image).with_context(|| format!("cannot remove {image}"))?;
            }
            output.print(&json!({"removed": images}), || format!("removed {}", images.join(", ")))?;
        }
    }
    Ok(ExitCode::SUCCESS)
}

/// Fails if a workload needs an imported image that one of `references` selects. A pulled image can be pulled again.
fn require_unneeded(paths: &Paths, store: &Store, references: &[String]) -> Result<()> {
    let mut selected = Vec::new();
    for reference in references {
        selected.extend(store.imported_matching(reference).with_context(|| format!("cannot remove {reference}"))?);
    }
    if selected.is_empty() {
        return Ok(());
    }
    let users = crate::block_on(find_users(paths, &selected));
    let users = users.context("cannot tell whether a workload needs the images; start the server, or pass --force")?;
    for image in &selected {
        if let Some(user) = image.lookup_keys().iter().find_map(|key| users.get(key)) {
            bail!("{} is needed by {}; pass --force to remove it anyway", image.name, printable(user));
        }
    }
    Ok(())
}

/// Asks the server, or reads its store if it is not running.
async fn find_users(paths: &Paths, imported: &[Listed]) -> Result<BTreeMap<String, String>> {
    let kubeconfig_file = paths.admin_kubeconfig()?;
    if kubeconfig_file.exists() {
        match kubeconfig::client(&kubeconfig_file)?.get_json("/transfers/needed-images").await {
            Ok(users) => return Ok(users),
            Err(error) if error.api().is_some() => return Err(error.into()),
            Err(_) => {}
        }
    }
    let state_dir = paths.state()?;
    require_embedded(&state_dir)?;
    let directory = store_path(&state_dir);
    if !directory.exists() {
        return Ok(BTreeMap::new());
    }
    // Workloads are not encrypted, so this needs no key.
    let store = store::Embedded::open(directory, store::embedded::Options::default())?;
    transfers::needed_images::find_imported(&store, &state_dir, imported).await.map_err(anyhow::Error::from_boxed)
}

/// Imports `source`, which is an archive, `-`, or an image of a container engine.
fn import_from_source(
    store: &Store,
    state_dir: &Path,
    source: &Path,
    from: Option<Engine>,
    name: Option<&str>,
) -> Result<Vec<Listed>> {
    let argument = source.to_string_lossy();
    let _status = StatusLine::start(format!("importing {argument}"));
    // A directory is never an archive, and a project's directory often has the name of its image.
    let is_file = source.symlink_metadata().is_ok() && !source.is_dir();
    let engines = match from {
        Some(engine) => vec![engine],
        None if !is_file && engine::is_image_name(&argument) => vec![Engine::Docker, Engine::Podman],
        None if argument == "-" => return import(store, Path::new("/dev/stdin"), name),
        None => return import(store, source, name),
    };
    private_directory(state_dir)?;
    import_from_engines(store, state_dir, &engines, &argument, name)
}

/// Imports `image` from the first of `engines` that has it. The archive is an unnamed file in `scratch_dir`.
fn import_from_engines(
    store: &Store,
    scratch_dir: &Path,
    engines: &[Engine],
    image: &str,
    new_name: Option<&str>,
) -> Result<Vec<Listed>> {
    ensure!(engine::is_image_name(image), "{image:?} is not an image name or ID");
    let default_name = if engine::is_id(image) { None } else { Some(image) };
    let mut failures = Vec::new();
    for engine in engines {
        let archive = tempfile::tempfile_in(scratch_dir)
            .with_context(|| format!("cannot create a file in {}", scratch_dir.display()))?;
        match engine::save(*engine, image, &archive) {
            // Podman would prefix the name with `localhost/`, so the name that the user gave is imported instead.
            Ok(()) => {
                let path = format!("/proc/self/fd/{}", archive.as_raw_fd());
                let imported = store.import(Path::new(&path), new_name.or(default_name));
                return imported.with_context(|| format!("cannot import {image} from {}", engine.program()));
            }
            Err(error) => failures.push(format!("\n  {}: {error:#}", engine.program())),
        }
    }
    bail!("cannot import {image}: it is neither a file nor a local image{}", failures.concat())
}

/// Fails unless the current user owns the state directory. Otherwise, the server could not read the files that this
/// process writes.
fn ensure_owner(state_dir: &Path) -> Result<()> {
    if let [Ok(owner_uid), Ok(current_uid)] =
        [state_dir, Path::new("/proc/self")].map(|path| path.metadata().map(|file| file.uid()))
    {
        ensure!(
            owner_uid == current_uid,
            "{} belongs to user {owner_uid}; run this command as that user",
            state_dir.display()
        );
    }
    Ok(())
}

fn print_images(output: Format, images: &[Listed]) -> Result<()> {
    let to_row = |image: &Listed| {
        vec![
            image.name.clone(),
            image.id.hex()[..12].to_owned(),
            format!("{} MiB", image.size_bytes.div_ceil(1 << 20)),
            if image.source == Source::Imported { "imported" } else { "pulled" }.to_owned(),
            if image.in_use { "yes" } else { "no" }.to_owned(),
            image.architecture.to_string(),
        ]
    };
    output.print(&images, || {
        table(&["NAME", "ID", "SIZE", "SOURCE", "IN USE", "ARCH"], &images.iter().map(to_row).collect::<Vec<_>>())
    })
}
