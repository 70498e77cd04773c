//! The commands that import, list and remove container images. They work directly on the state directory, so the server
//! does not have to be running.

use crate::arguments::images::ImageCommand;
use crate::output::{Format, table};
use crate::paths::Paths;
use anyhow::{Context, Result, ensure};
use images::{CacheLimits, Listed, Source};
use serde_json::json;
use server::images::{import, open_store};
use std::os::unix::fs::MetadataExt;
use std::path::Path;
use std::process::ExitCode;

/// Runs the command.
pub(crate) fn run(paths: &Paths, output: Format, command: ImageCommand) -> Result<ExitCode> {
    let state_dir = paths.state()?;
    let store = open_store(&state_dir, CacheLimits::default())?;
    match command {
        ImageCommand::Import { file, name } => {
            ensure_owner(&state_dir)?;
            let file = if file == Path::new("-") { Path::new("/dev/stdin") } else { &file };
            let images = import(&store, file, name.as_deref())?;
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
        ]
    };
    output.print(&images, || {
        table(&["NAME", "ID", "SIZE", "SOURCE", "IN USE"], &images.iter().map(to_row).collect::<Vec<_>>())
    })
}
