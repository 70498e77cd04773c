//! Loads the image that a bidder's plain VMs boot, and checks before each bid that it suits the request.
//!
//! A *bidder* rents out this host's VMs. Without an image, it runs only the nodes of clusters.

use crate::Config;
use anyhow::{Context, Result};
use atproto::HttpClient;
use bidder::RemoteImage;
use market_protocol::records::Resources;
use microvm::{GuestImage, HostProvider};
use runtime::{Backoff, BackoffOptions, TaskPolicy, TaskSet};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, SystemTime};
use tokio::sync::watch;

/// The memory that systemd, cloud-init and the guest agent need together.
const MIN_MEMORY_MIB: u32 = 256;
const POLL_INTERVAL: Duration = Duration::from_millis(500);
/// The location of a downloaded image in the state directory.
const DOWNLOAD_DIRECTORY: &str = "downloaded-image";
const MAX_DOWNLOAD_DELAY: Duration = Duration::from_secs(3600);

// Requesters see these messages, so they name no path.
const NOT_CONFIGURED: &str = "this bidder runs only cluster nodes, because it has no guest image; its operator can \
                              build one with `socialweb-computer bidder image build`, and pass it with --guest-image";
const NOT_BUILT: &str = "this bidder has no guest image yet; build one with `socialweb-computer bidder image build`";
/// Requesters repeat their invitation after a refusal that contains "try again".
const LOADING: &str = "this bidder is loading its guest image; try again in a few seconds";
const NOT_DOWNLOADED: &str = "this bidder has not downloaded its guest image yet";
const UNUSABLE: &str = "this bidder's guest image is unusable; the bidder's log has the cause";
const CHANGED: &str = "this bidder's guest image has changed; its operator must restart the bidder";

/// The configuration of the image of plain VMs.
pub struct GuestImageConfig {
    /// The directory that `bidder image build` has written.
    pub directory: PathBuf,
    /// The digest that the image must have.
    pub sha256: Option<String>,
    /// Whether the image may be built or replaced while the bidder runs.
    pub reload: bool,
}

/// A bidder's current image, or the reason that it has none.
#[derive(Clone)]
pub(super) struct CurrentImage(watch::Sender<Result<GuestImage, &'static str>>);

impl CurrentImage {
    /// Verifies the image that `config` names, and passes it to `provider`.
    ///
    /// An unusable image is an error, unless `config` allows it to be built later or the bidder already has VMs, which
    /// their renters must be able to release.
    pub(super) async fn open(
        config: Option<&GuestImageConfig>,
        provider: &Arc<HostProvider>,
        has_vms: bool,
        tasks: &mut TaskSet,
    ) -> Result<Self> {
        let current = Self(watch::Sender::new(Err(NOT_CONFIGURED)));
        let Some(GuestImageConfig { directory: path, sha256, reload }) = config else { return Ok(current) };
        let loader = Loader { path: path.clone(), sha256: sha256.clone(), provider: provider.clone() };
        if *reload {
            let loaded_version = manifest_version(path);
            current.reload(&loader, loaded_version).await;
            current.follow(loader, loaded_version, tasks);
            return Ok(current);
        }
        match loader.load().await {
            Err(error) if !has_vms => return Err(error.context("invalid --guest-image")),
            loaded => current.set(loaded),
        }
        Ok(current)
    }

    /// Verifies the stored copy of `remote`. If there is no intact one, a task downloads the image while the bidder
    /// serves its nodes and its running VMs.
    pub(super) async fn open_remote(
        remote: RemoteImage,
        config: &Config,
        provider: &Arc<HostProvider>,
        tasks: &mut TaskSet,
    ) -> Self {
        let current = Self(watch::Sender::new(Err(NOT_DOWNLOADED)));
        let path = config.state_dir.join(DOWNLOAD_DIRECTORY);
        let loader = Loader { path, sha256: Some(remote.sha256().to_owned()), provider: provider.clone() };
        if let Ok(image) = loader.load().await {
            current.set(Ok(image));
            return current;
        }
        let http = HttpClient::new(config.identity.http.clone());
        let target = current.clone();
        server_base::tasks::spawn_until_shutdown(tasks, "guest image", move || {
            let download = target.clone().download(remote.clone(), http.clone(), loader.clone());
            async move {
                download.await;
                Ok(())
            }
        });
        current
    }

    async fn download(self, remote: RemoteImage, http: HttpClient, loader: Loader) {
        tracing::info!(sha256 = remote.sha256(), "downloading the guest image; declining plain VMs meanwhile");
        let options = BackoffOptions { initial: Duration::from_secs(1), max: MAX_DOWNLOAD_DELAY, ..Default::default() };
        let mut backoff = Backoff::new(options);
        while let Err(error) = remote.download(&http, &loader.path).await {
            tracing::warn!(%error, "cannot download --guest-image; retrying");
            tokio::time::sleep(backoff.next_delay()).await;
        }
        self.set(loader.load().await);
    }

    /// Checks that a VM of this size can boot the image. The error is sent to the requester.
    pub(super) fn check(&self, size: Resources) -> Result<(), String> {
        let image = self.0.borrow().clone()?;
        image.check_unchanged().map_err(|_| CHANGED)?;
        let min_disk_mib = image.min_disk_mib();
        if size.memory_mib < MIN_MEMORY_MIB {
            Err(format!("this bidder's guest image needs at least {MIN_MEMORY_MIB} MiB of memory"))
        } else if size.disk_mib < min_disk_mib {
            Err(format!("this bidder's guest image needs a disk of at least {min_disk_mib} MiB"))
        } else {
            Ok(())
        }
    }

    /// Loads the image again whenever its manifest changes.
    fn follow(&self, loader: Loader, loaded_version: Option<SystemTime>, tasks: &mut TaskSet) {
        let (current, shutdown) = (self.clone(), tasks.shutdown().clone());
        tasks.spawn("guest image", TaskPolicy::Restart(BackoffOptions::default()), move || {
            let (current, loader, shutdown) = (current.clone(), loader.clone(), shutdown.clone());
            let mut loaded_version = loaded_version;
            async move {
                while shutdown.unless_triggered(tokio::time::sleep(POLL_INTERVAL)).await.is_some() {
                    let version = manifest_version(&loader.path);
                    if std::mem::replace(&mut loaded_version, version) != version {
                        shutdown.unless_triggered(current.reload(&loader, version)).await;
                    }
                }
                Ok(())
            }
        });
    }

    async fn reload(&self, loader: &Loader, version: Option<SystemTime>) {
        self.0.send_modify(|image| *image = Err(if version.is_some() { LOADING } else { NOT_BUILT }));
        if version.is_some() {
            self.set(loader.load().await);
        }
    }

    fn set(&self, loaded: Result<GuestImage>) {
        match &loaded {
            Ok(image) => {
                tracing::info!(path = %image.dir().display(), sha256 = image.sha256(), "loaded the guest image");
                if let Some(warning) = image.outdated_warning() {
                    tracing::warn!("{warning}");
                }
            }
            Err(error) => tracing::error!(error = format!("{error:#}"), "declining all VMs that are not nodes"),
        }
        self.0.send_modify(|image| *image = loaded.map_err(|_| UNUSABLE));
    }
}

#[derive(Clone)]
struct Loader {
    path: PathBuf,
    sha256: Option<String>,
    provider: Arc<HostProvider>,
}

impl Loader {
    async fn load(&self) -> Result<GuestImage> {
        let Self { path, sha256, provider } = self.clone();
        let image = runtime::spawn_blocking(move || GuestImage::load(&path, sha256.as_deref())).await??;
        // This executable is also the agent in each guest.
        let program = std::env::current_exe().context("cannot locate this program")?;
        provider.set_guest_image(image.clone(), &program).await.context("cannot prepare the guest agent's drive")?;
        Ok(image)
    }
}

/// Returns the modification time of the manifest in an image's directory, or `None` if there is no image.
pub fn manifest_version(directory: &Path) -> Option<SystemTime> {
    std::fs::metadata(directory.join("image.json")).and_then(|metadata| metadata.modified()).ok()
}
