//! Lets the commands of the client act on the server of this host.

use crate::commands::image::ensure_owner;
use crate::commands::state_holder::StateHolder;
use crate::paths::Paths;
use anyhow::{Context, Result, ensure};
use compute_api::Architecture;
use data_encoding::HEXLOWER;
use images::CacheLimits;
use ring::digest::{self, SHA256};
use socialweb::program::LocalServer;
use std::fs::File;
use std::io::{BufRead, BufReader, Seek};
use std::os::fd::AsRawFd;
use std::path::{Path, PathBuf};

const TAG_BYTES: usize = 6;
const READ_BUFFER_BYTES: usize = 1 << 20;

pub(crate) struct ThisHost;

impl LocalServer for ThisHost {
    fn state_hint(&self, paths: &Paths) -> String {
        crate::commands::status::state_hint(paths)
    }

    fn state_holder(&self, paths: &Paths) -> Option<String> {
        let holder = StateHolder::find(&paths.state().ok()?)?;
        Some(format!("{}; {}", holder.describe(), holder.fix()))
    }

    fn import_image(
        &self,
        state_dir: &Path,
        mut archive: File,
        name: &str,
        selected: Option<Architecture>,
    ) -> Result<String> {
        let (store, reference) = prepare_import(state_dir, &mut archive, name)?;
        let (images, pins) =
            store.import_temporary(&path_of(&archive), &reference).context("cannot import the image")?;
        // No object names the image until this process has submitted its release.
        std::mem::forget(pins);
        if let Some(expected) = selected {
            let has_image = images.iter().any(|image| image.architecture == expected);
            ensure!(has_image, "the archive has no image for {expected}; build it with --platform linux/{expected}");
        }
        Ok(reference)
    }

    fn import_permanent_image(&self, state_dir: &Path, mut archive: File, name: &str) -> Result<String> {
        let (store, reference) = prepare_import(state_dir, &mut archive, name)?;
        store.import(&path_of(&archive), Some(&reference)).context("cannot import the image")?;
        Ok(reference)
    }
}

/// Returns the store, and the reference for the image in `archive`.
fn prepare_import(state_dir: &Path, archive: &mut File, name: &str) -> Result<(images::Store, String)> {
    ensure_owner(state_dir)?;
    let store = server::images::open_store(state_dir, CacheLimits::default())?;
    let reference = format!("localhost/{name}:{}", content_tag(archive).context("cannot read the archive")?);
    Ok((store, reference))
}

fn path_of(file: &File) -> PathBuf {
    format!("/proc/self/fd/{}", file.as_raw_fd()).into()
}

fn content_tag(archive: &mut File) -> std::io::Result<String> {
    archive.rewind()?;
    let mut reader = BufReader::with_capacity(READ_BUFFER_BYTES, archive);
    let mut hash = digest::Context::new(&SHA256);
    loop {
        let chunk = reader.fill_buf()?;
        if chunk.is_empty() {
            return Ok(HEXLOWER.encode(&hash.finish().as_ref()[..TAG_BYTES]));
        }
        hash.update(chunk);
        let length = chunk.len();
        reader.consume(length);
    }
}
