//! The commands that import, list and remove container images. They work directly on the state directory, so the server
//! does not have to be running.

use crate::arguments::images::ImageCommand;
use crate::output::{Format, StatusLine, table};
use crate::paths::{Paths, private_directory};
use anyhow::{Context, Result, bail, ensure};
use images::{CacheLimits, Listed, Source, Store};
use serde_json::json;
use server::images::{import, open_store};
use socialweb::engine::{self, Engine};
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
        ImageCommand::Remove { images } => {
            ensure_owner(&state_dir)?;
            for image in &images {
                store.remove(image).with_context(|| format!("cannot remove {image}"))?;
            }
            output.print(&json!({"removed": images}), || format!("removed {}", images.join(", ")))?;
        }
    }
    Ok(ExitCode::SUCCESS)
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
pub(crate) fn ensure_owner(state_dir: &Path) -> Result<()> {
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
