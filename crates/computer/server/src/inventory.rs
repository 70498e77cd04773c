//! Opens the records of the files that must exist, and fills them at the first start of a store that has none.

use crate::config::Config;
use apiserver::registry::decode_stored;
use image_registry::Registry;
use std::io;
use std::num::NonZeroUsize;
use std::path::Path;
use std::sync::Arc;
use store::{Entry, KeyRange, RangeOptions, Store};
use stored_files::{Inventory, Kind};

/// The keys continue with `<logical cluster>/_/<name>`.
const VOLUME_PREFIX: &str = "r/core/persistentvolumes/";
const PAGE_ENTRIES: usize = 64;

/// Returns the server's inventory. It must precede the controllers, which delete files.
pub(crate) async fn open(config: &Config, store: &Arc<dyn Store>) -> Inventory {
    // Replicas without volumes need not share their files.
    if config.storage.url.is_some() && config.volumes.max_cluster_bytes == 0 {
        return Inventory::default();
    }
    let inventory = Inventory::new(store.clone(), &config.state_dir, read_index);
    // The server must start on a full disk too.
    if let Err(error) = inventory.initialize(bound_volumes(&**store)).await {
        tracing::error!(%error, "cannot record the existing volumes and images; the next start tries again");
    }
    inventory
}

fn read_index(kind: Kind, directory: &Path) -> io::Result<Vec<String>> {
    let unreadable = |cause| io::Error::other(format!("cannot read its index: {cause}"));
    match kind {
        Kind::Registry => Registry::listed_files(directory).map_err(|error| unreadable(runtime::error_chain(&error))),
        Kind::ImportedImages => {
            images::Store::listed_files(directory).map_err(|error| unreadable(runtime::error_chain(&error)))
        }
        Kind::Volumes
        | Kind::PodLogs
        | Kind::AccessLog
        | Kind::SavedMemory
        | Kind::RentedImages
        | Kind::ImageGrants => Ok(Vec::new()),
    }
}

/// Returns the logical cluster and the handle of each bound volume. These are all that an earlier release has left as
/// evidence of an image that is missing already.
async fn bound_volumes(store: &dyn Store) -> io::Result<Vec<(String, String)>> {
    let mut range = KeyRange::prefix(VOLUME_PREFIX);
    let mut volumes = Vec::new();
    loop {
        let options = RangeOptions { at: None, limit: NonZeroUsize::new(PAGE_ENTRIES) };
        let page = store.range(&range, options).await.map_err(io::Error::other)?;
        volumes.extend(page.entries.iter().filter_map(bound_volume));
        match page.entries.last() {
            Some(last) if page.more => range.start = [&last.key[..], &[0]].concat().into(),
            _ => return Ok(volumes),
        }
    }
}

fn bound_volume(entry: &Entry) -> Option<(String, String)> {
    let (cluster, _) = str::from_utf8(&entry.key).ok()?.strip_prefix(VOLUME_PREFIX)?.split_once('/')?;
    let volume = decode_stored(&entry.value).ok()??;
    let csi = &volume["spec"]["csi"];
    if volume["status"]["phase"] != "Bound" || csi["driver"] != node_api::volume::DRIVER {
        return None;
    }
    Some((cluster.to_owned(), csi["volumeHandle"].as_str()?.to_owned()))
}
