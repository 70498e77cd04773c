//! Runs the plain VMs of a bidder with simulated nodes. A guest is a directory with the files of its cloud-config, and
//! the real guest agent. It runs none of the cloud-config's commands.

use anyhow::{Context, Result};
use market_protocol::bidder::guest::{ADDRESS_PATH, BIDDER_CONFIG_PATH, BidderConfig};
use market_protocol::cloud_config::CloudConfig;
use parking_lot::Mutex;
use ssh_key::private::Ed25519Keypair;
use ssh_key::{LineEnding, PrivateKey};
use std::collections::BTreeMap;
use std::fs::{self, File};
use std::io::ErrorKind;
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::{Child, Command};

/// The guests of one bidder. Dropping the value kills their agents.
pub struct SimulatedGuests {
    directory: PathBuf,
    program: PathBuf,
    agents: Mutex<BTreeMap<String, AgentProcess>>,
}

struct AgentProcess(Child);

impl Drop for AgentProcess {
    fn drop(&mut self) {
        let _ = self.0.kill().and_then(|()| self.0.wait());
    }
}

impl SimulatedGuests {
    /// Makes the bidder with `--test-simulated-nodes=DIRECTORY` offer plain VMs from its next start on.
    pub fn new(directory: &Path, program: &Path) -> Result<Self> {
        fs::create_dir_all(directory.join("vms"))?;
        Ok(Self { directory: directory.to_owned(), program: program.to_owned(), agents: Mutex::default() })
    }

    /// Boots the new VMs, stops the released ones, and returns the IDs of those that run.
    pub fn reconcile(&self) -> Result<Vec<String>> {
        let mut agents = self.agents.lock();
        let mut ids = Vec::new();
        for entry in fs::read_dir(self.directory.join("vms"))? {
            let entry = entry?;
            let id = entry.file_name().to_string_lossy().into_owned();
            if !agents.contains_key(&id) {
                let user_data = match fs::read_to_string(entry.path()) {
                    Err(error) if error.kind() == ErrorKind::NotFound => continue,
                    result => result?,
                };
                agents.insert(id.clone(), self.boot(&id, &CloudConfig::parse(&user_data)?)?);
            }
            ids.push(id);
        }
        agents.retain(|id, _| ids.contains(id));
        Ok(ids)
    }

    /// Returns the location of a guest's file. `vm` is the VM's ID, or the URI of its receipt.
    pub fn path(&self, vm: &str, path: &str) -> PathBuf {
        let id = vm.rsplit('/').next().unwrap_or(vm);
        self.directory.join("guests").join(id).join(path.trim_start_matches('/'))
    }

    fn write(&self, id: &str, path: &str, content: &str) -> Result<()> {
        let path = self.path(id, path);
        fs::create_dir_all(path.parent().context("the file has no directory")?)?;
        Ok(fs::write(path, content)?)
    }

    fn boot(&self, id: &str, config: &CloudConfig) -> Result<AgentProcess> {
        for path in config.file_paths() {
            self.write(id, path, config.file(path).unwrap_or_default())?;
        }
        // The guest shares the network of its host.
        let mut bidder: BidderConfig = serde_json::from_str(config.file(BIDDER_CONFIG_PATH).unwrap_or_default())?;
        let port = bidder.base.parse::<atproto::Url>()?.port().context("the bidder's URL has no port")?;
        bidder.base = format!("http://127.0.0.1:{port}");
        self.write(id, BIDDER_CONFIG_PATH, &serde_json::to_string(&bidder)?)?;
        let host_key = PrivateKey::from(Ed25519Keypair::from_seed(&atproto::random_bytes()));
        self.write(id, "/etc/ssh/ssh_host_ed25519_key", &host_key.to_openssh(LineEnding::LF)?)?;
        self.write(id, ADDRESS_PATH, "iroh://ticket\n")?;
        let mut command = Command::new(&self.program);
        command.arg0("socialweb-guest-agent").arg("run").env("SOCIALWEB_GUEST_ROOT", self.path(id, "/"));
        Ok(AgentProcess(command.stderr(File::create(self.path(id, "/agent.log"))?).spawn()?))
    }
}
