//! Obtains the node's configuration and the single-use secret with which it joins its cluster.
//!
//! A local node reads both from drives: the *seed* drive (`cidata`) and the *join* drive. A node that is rented on the
//! compute market (a VM on a third party's host) fetches them from its control plane, as [`crate::link`] describes.

use crate::boot::drives::{self, UserData};
use crate::boot::modules::Modules;
use crate::boot::{init, limits, machine_id, modprobe, service, template};
use crate::container::{RuntimeOptions, logs};
use crate::image::{ImageOptions, Images};
use crate::link::{self, Bidder};
use crate::net::address::parse_range;
use crate::net::link::{UplinkConfig, set_up_uplink};
use ipnet::Ipv4Net;
use node_api::{BootConfig, JoinSecret};
use runtime::BoxError;
use rustix::mount::{MountPropagationFlags, mount_change};
use std::path::{Path, PathBuf};
use std::time::Duration;

/// How long to wait for the seed drive.
const DRIVE_TIMEOUT: Duration = Duration::from_secs(10);

/// The kubelet's directory of container logs, in which log collectors read them.
const LOG_ROOT: &str = "/var/log/pods";

/// The system on which the agent runs.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Platform {
    /// This project's VM image, which [`init`] has prepared.
    NodeImage,
    /// An ordinary cloud image, where the agent is a systemd service.
    Systemd,
}

/// The inputs of the agent that depend on how the node was started.
pub(super) struct Bootstrap {
    pub(super) config: BootConfig,
    pub(super) secret: JoinSecret,
    /// The MTU between local nodes, if it is larger than the uplink's.
    pub(super) cluster_mtu: Option<u32>,
    /// The ranges that Pods must not reach outside their cluster.
    pub(super) blocked_ranges: Vec<Ipv4Net>,
    pub(super) images: LocalImages,
    pub(super) runtime_options: RuntimeOptions,
}

/// The node's image store, and the preloaded archives that it has yet to import.
pub(super) struct LocalImages {
    pub(super) store: Images,
    archives: Vec<PathBuf>,
}

impl LocalImages {
    fn open(archives: Vec<PathBuf>) -> Result<Self, BoxError> {
        Ok(Self { store: Images::open(&Path::new(init::STATE_DIR).join("images"), ImageOptions::default())?, archives })
    }

    /// Imports the archives sequentially, because a node may have only one CPU.
    pub(super) async fn import_archives(&mut self) {
        for path in std::mem::take(&mut self.archives) {
            if let Err(error) = self.import_archive(&path).await {
                tracing::warn!(path = %path.display(), error = runtime::error_chain(&*error), "cannot import images");
            }
        }
    }

    async fn import_archive(&self, path: &Path) -> Result<(), BoxError> {
        self.store.import_archive(std::fs::File::open(path)?).await?;
        Ok(())
    }
}

pub(super) async fn run(platform: Platform) -> Result<Bootstrap, BoxError> {
    create_log_directories(platform).map_err(|error| format!("cannot set up /var/log: {error}"))?;
    limits::raise();
    // Only shared mounts propagate to and from containers.
    mount_change("/", MountPropagationFlags::SHARED | MountPropagationFlags::REC)
        .map_err(|error| format!("cannot make the node's mounts shared: {error}"))?;
    match platform {
        Platform::NodeImage => on_node_image().await,
        Platform::Systemd => under_systemd().await,
    }
}

fn create_log_directories(platform: Platform) -> std::io::Result<()> {
    // The node image's root file system is in memory. A symlink to the disk would not resolve in a Pod that mounts
    // only /var/log.
    if matches!(platform, Platform::NodeImage) {
        let on_disk = Path::new(init::STATE_DIR).join("log");
        std::fs::create_dir_all(&on_disk)?;
        std::fs::create_dir_all("/var/log")?;
        rustix::mount::mount_bind(&on_disk, "/var/log")?;
    }
    std::fs::create_dir_all(logs::link_directory(Path::new(LOG_ROOT)))
}

async fn on_node_image() -> Result<Bootstrap, BoxError> {
    set_up_uplink(&UplinkConfig::default()).map_err(|error| format!("cannot set up the network: {error}"))?;
    let drive_paths = drives::wait_for_seed(DRIVE_TIMEOUT)?;
    let drive_path =
        |name: &str| drive_paths.get(name).ok_or_else(|| format!("there is no drive with the serial number {name}"));
    let mut images = LocalImages::open(drives::image_archives(&drive_paths))?;
    modprobe::preload();
    let secret = match drives::read_join_secret(drive_path("join")?)? {
        Some((_, secret)) => secret,
        None => {
            // A blank join drive means that the host will snapshot this VM as a template for later nodes. Do the work
            // that all of them share, then wait to be restored with a secret.
            images.import_archives().await;
            ["pod", "nft", "nft-filter"].into_iter().try_for_each(|module_set| Modules::system().load(module_set))?;
            // Only some nodes need these kernel modules, and they report a failure when they do.
            for module_set in ["nbd", "tun"] {
                let _ = Modules::system().load(module_set);
            }
            template::wait_for_restore(drive_path("join")?).await?
        }
    };
    machine_id::generate().map_err(|error| format!("cannot write {}: {error}", machine_id::PATH))?;
    let (config, secret) = match drives::read_user_data(drive_path("cidata")?)? {
        UserData::Local(config) => (config, secret),
        // Here the token from the join drive authenticates the VM to the *bidder*, the host that rents it out.
        UserData::Rented(guest) => link::bootstrap(&guest.link, Bidder::native(&guest, secret.token)?).await?,
    };
    let cluster_mtu = if link::is_rented() { None } else { drives::read_cluster_mtu(drive_path("cidata")?)? };
    let runtime_options = runtime_options(Path::new("/sys/fs/cgroup"));
    // The VM's host filters its traffic.
    Ok(Bootstrap { config, secret, cluster_mtu, blocked_ranges: Vec::new(), images, runtime_options })
}

async fn under_systemd() -> Result<Bootstrap, BoxError> {
    let link_boot = service::read_link_boot()?;
    let delegated_cgroup = service::prepare()?;
    let images = LocalImages::open(Vec::new())?;
    let enrolment = service::read_enrolment()?;
    let mut blocked_ranges = Vec::new();
    for range in enrolment.iter().flat_map(|enrolment| &enrolment.blocked_ranges) {
        blocked_ranges.push(parse_range(range)?);
    }
    let (config, secret) = match &enrolment {
        Some(enrolment) => link::enrol(&link_boot, &enrolment.secret).await?,
        // `Foreign` gets the VM's identity token from a script that its host installs.
        None => link::bootstrap(&link_boot, Bidder::Foreign).await?,
    };
    service::record_join_attempt()?;
    let runtime_options = runtime_options(&delegated_cgroup);
    Ok(Bootstrap { config, secret, cluster_mtu: None, blocked_ranges, images, runtime_options })
}

/// Returns the options of a container runtime that changes no cgroup above `top_cgroup`.
fn runtime_options(top_cgroup: &Path) -> RuntimeOptions {
    let state_dir = Path::new(init::STATE_DIR);
    let options = RuntimeOptions::new(state_dir.join("run"), LOG_ROOT, top_cgroup.join("pods"));
    RuntimeOptions { cgroup_mount: top_cgroup.to_owned(), ..options }
}
