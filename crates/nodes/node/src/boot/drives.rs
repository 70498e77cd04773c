//! Finds the machine's drives by serial number, and reads the boot configuration and join secret.
//!
//! The host gives the node's VM a *seed* drive (serial number `cidata`) with the configuration, and a *join* drive with
//! the single-use token for joining the cluster.

use super::iso;
use node_api::disk::DRIVE_SERIALS_PARAMETER;
use node_api::rented::GUEST_USER_DATA_HEADER;
use node_api::{BootConfig, GuestBoot, JoinSecret, USER_DATA_HEADER, join_drive};
use std::collections::BTreeMap;
use std::fs::{self, File};
use std::io::{self, Read};
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

/// Maximum size of the boot configuration.
const MAX_CONFIG_BYTES: usize = 256 * 1024;

/// The boot configuration on the seed drive.
#[derive(Debug)]
pub(crate) enum UserData {
    /// The VM runs on its control plane's host.
    Local(BootConfig),
    /// The VM is rented from a third party, and fetches its cluster's configuration over the network.
    Rented(GuestBoot),
}

/// Returns the paths of this machine's drives, keyed by serial number.
pub(crate) fn list() -> io::Result<BTreeMap<String, PathBuf>> {
    let dev_dir = Path::new("/dev");
    match list_from_command_line(&fs::read_to_string("/proc/cmdline")?, dev_dir) {
        Some(drives) => Ok(drives),
        None => list_by_serial(Path::new("/sys/block"), dev_dir),
    }
}

/// Returns the existing drives that the kernel's command line names, or `None` if it lacks the parameter.
pub(super) fn list_from_command_line(command_line: &str, dev_dir: &Path) -> Option<BTreeMap<String, PathBuf>> {
    let mut parameters = command_line.split_whitespace().filter_map(|parameter| parameter.split_once('='));
    let (_, serials) = parameters.find(|(name, _)| *name == DRIVE_SERIALS_PARAMETER)?;
    let paths = ('a'..='z').map(|letter| dev_dir.join(format!("vd{letter}")));
    Some(serials.split(',').map(str::to_owned).zip(paths).filter(|(_, path)| path.exists()).collect())
}

/// Returns the paths of the block devices, keyed by serial number.
pub(crate) fn list_by_serial(sys_block_dir: &Path, dev_dir: &Path) -> io::Result<BTreeMap<String, PathBuf>> {
    let mut drives = BTreeMap::new();
    for entry in fs::read_dir(sys_block_dir)? {
        let entry = entry?;
        if let Ok(serial) = fs::read_to_string(entry.path().join("serial")) {
            let serial = serial.trim();
            if !serial.is_empty() {
                drives.insert(serial.to_owned(), dev_dir.join(entry.file_name()));
            }
        }
    }
    Ok(drives)
}

/// Waits for the seed drive to appear, then returns all drives.
pub(crate) fn wait_for_seed(timeout: Duration) -> io::Result<BTreeMap<String, PathBuf>> {
    let deadline = Instant::now() + timeout;
    loop {
        let drives = list()?;
        if drives.contains_key("cidata") || Instant::now() >= deadline {
            return Ok(drives);
        }
        std::thread::sleep(Duration::from_millis(20));
    }
}

/// Reads the boot configuration from the seed drive, an ISO image in cloud-init's NoCloud layout.
pub(crate) fn read_user_data(seed_drive: &Path) -> io::Result<UserData> {
    let mut image = File::open(seed_drive)?;
    let data = iso::read_root_file(&mut image, "user-data", MAX_CONFIG_BYTES)?;
    parse_user_data(&data)
}

/// Reads the MTU of the cluster network from the seed drive's `meta-data`. A host that states none carries only
/// standard Ethernet frames.
pub(crate) fn read_cluster_mtu(seed_drive: &Path) -> io::Result<Option<u32>> {
    let data = iso::read_root_file(&mut File::open(seed_drive)?, "meta-data", MAX_CONFIG_BYTES)?;
    Ok(String::from_utf8_lossy(&data).lines().find_map(|line| line.strip_prefix("cluster-mtu: ")?.parse().ok()))
}

/// Parses the seed drive's `user-data` file: a header line followed by the boot configuration as JSON.
pub(crate) fn parse_user_data(data: &[u8]) -> io::Result<UserData> {
    let invalid = |reason: String| io::Error::new(io::ErrorKind::InvalidData, format!("user-data: {reason}"));
    let text = std::str::from_utf8(data).map_err(|error| invalid(error.to_string()))?;
    let parsed = match text.split_once('\n').map(|(first_line, body)| (first_line.trim_end(), body)) {
        Some((USER_DATA_HEADER, body)) => serde_json::from_str(body).map(UserData::Local),
        Some((GUEST_USER_DATA_HEADER, body)) => serde_json::from_str(body).map(UserData::Rented),
        _ => return Err(invalid(format!("the first line is not {USER_DATA_HEADER} or {GUEST_USER_DATA_HEADER}"))),
    };
    parsed.map_err(|error| invalid(error.to_string()))
}

/// Reads the host's entropy and the join secret. Returns `None` if the drive is blank, which means that the host has
/// booted this VM only to snapshot it.
pub(crate) fn read_join_secret(drive: &Path) -> io::Result<Option<([u8; join_drive::ENTROPY], JoinSecret)>> {
    let mut data = [0; join_drive::SIZE];
    File::open(drive)?.read_exact(&mut data)?;
    join_drive::read(&data).map_err(|error| io::Error::new(io::ErrorKind::InvalidData, error))
}

/// Returns the drives that hold preloaded image archives (`image0`, `image1`, ...), in numeric order.
pub(crate) fn image_archives(drives: &BTreeMap<String, PathBuf>) -> Vec<PathBuf> {
    let mut images: Vec<(u32, PathBuf)> = drives
        .iter()
        .filter_map(|(serial, path)| Some((serial.strip_prefix("image")?.parse().ok()?, path.clone())))
        .collect();
    images.sort();
    images.into_iter().map(|(_, path)| path).collect()
}
