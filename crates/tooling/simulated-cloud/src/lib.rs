//! The APIs of Hetzner Cloud and DigitalOcean on a loopback port, with state and faults, for tests.
//!
//! `POST /command/OPERATION` speaks the protocol of the `command` driver. All three share one account.

mod account;
mod command;
mod digitalocean;
mod hetzner;
mod server;

pub use account::{Fault, Hypervisor, MachineType, Operation, SCARCE_TYPES, TYPES, Vm};

use account::Account;
use parking_lot::Mutex;
use runtime::Shutdown;
use serde_json::Value;
use std::io;
use std::net::{Ipv4Addr, TcpListener};
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::thread::JoinHandle;

/// The only token that the APIs accept.
pub const TOKEN: &str = "token-of-the-simulated-cloud";
/// The region that sells VMs by default.
pub const REGION: &str = "sim1";

/// A request that an API has received.
#[derive(Clone, Debug)]
pub struct Request {
    /// The HTTP method.
    pub method: String,
    /// The path and the query.
    pub target: String,
    /// The JSON body, or null.
    pub body: Value,
}

/// A running cloud. It has its own thread, so it outlives a server that is killed.
pub struct SimulatedCloud {
    account: Arc<Mutex<Account>>,
    url: String,
    shutdown: Shutdown,
    thread: Option<JoinHandle<()>>,
}

impl SimulatedCloud {
    /// Starts a cloud whose VMs run on `hypervisor`. Without one, they only have a state.
    ///
    /// # Errors
    /// If no port or thread is available.
    #[expect(clippy::disallowed_methods, reason = "simulates a server outside the product")]
    pub fn start(hypervisor: Option<Arc<dyn Hypervisor>>) -> io::Result<Self> {
        let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0))?;
        listener.set_nonblocking(true)?;
        let url = format!("http://{}", listener.local_addr()?);
        let account = Arc::new(Mutex::new(Account::new(hypervisor)));
        let shutdown = Shutdown::new();
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
        let listener = {
            let _context = runtime.enter();
            tokio::net::TcpListener::from_std(listener)?
        };
        let serve = axum::serve(listener, server::router(account.clone())).into_future();
        let stop = shutdown.clone();
        let thread = std::thread::Builder::new().name("cloud".to_owned());
        let thread = thread.spawn(move || drop(runtime.block_on(stop.unless_triggered(serve))))?;
        Ok(Self { account, url, shutdown, thread: Some(thread) })
    }

    /// The value for `--cloud-endpoint`.
    pub fn url(&self) -> &str {
        &self.url
    }

    /// Writes a program for `--cloud-command` to `directory`.
    pub fn write_command(&self, directory: &Path) -> io::Result<PathBuf> {
        let path = directory.join("simulated-cloud");
        let curl = "curl --disable --noproxy '*' --silent --show-error --fail --data-binary @-";
        std::fs::write(&path, format!("#!/bin/sh\nexec {curl} \"{}/command/$1\"\n", self.url))?;
        std::fs::set_permissions(&path, std::fs::Permissions::from_mode(0o755))?;
        Ok(path)
    }

    /// The VMs that exist.
    pub fn vms(&self) -> Vec<Vm> {
        self.account.lock().vms()
    }

    /// All VMs that have ever existed, oldest first.
    pub fn history(&self) -> Vec<Vm> {
        self.account.lock().history.clone()
    }

    /// The highest number of VMs that have existed at once.
    pub fn peak_count(&self) -> usize {
        self.account.lock().peak_count
    }

    /// The last requests, oldest first.
    pub fn requests(&self) -> Vec<Request> {
        self.account.lock().requests.iter().cloned().collect()
    }

    /// Applies `fault` to the next call of `operation` that has no other fault yet.
    pub fn inject(&self, operation: Operation, fault: Fault) {
        self.account.lock().faults.push((operation, fault));
    }

    /// Whether a fault has not found its call yet.
    pub fn has_pending_faults(&self) -> bool {
        !self.account.lock().faults.is_empty()
    }

    /// Removes the faults that have not found their call.
    pub fn clear_faults(&self) {
        self.account.lock().faults.clear();
    }

    /// Refuses new VMs of these types. The list of types still shows them as available.
    pub fn set_sold_out(&self, types: &[&'static str]) {
        self.account.lock().sold_out = types.to_vec();
    }

    /// Replaces [`TYPES`].
    pub fn set_types(&self, types: &[MachineType]) {
        self.account.lock().types = types.to_vec();
    }

    /// Adds a region with the same types and prices.
    pub fn add_region(&self, name: &'static str) {
        self.account.lock().regions.push(name);
    }

    /// Refuses all new VMs in a region. The list of types does not show it.
    pub fn close_region(&self, name: &'static str) {
        self.account.lock().closed_regions.push(name);
    }

    /// Sets whether the token may read and register SSH keys.
    pub fn set_ssh_key_scope(&self, has_scope: bool) {
        self.account.lock().has_ssh_key_scope = has_scope;
    }

    /// The names of the registered SSH keys.
    pub fn ssh_keys(&self) -> Vec<String> {
        self.account.lock().ssh_keys.clone()
    }

    /// Limits the number of VMs.
    pub fn set_quota(&self, limit: usize) {
        self.account.lock().quota = limit;
    }

    /// Makes all lists show the VMs of this moment, or the current ones again.
    pub fn set_stale_lists(&self, is_stale: bool) {
        let mut account = self.account.lock();
        account.stale_list = is_stale.then(|| account.vms());
    }

    /// Adds an inbound rule to each firewall.
    pub fn open_firewalls(&self) {
        self.account.lock().firewalls.iter_mut().for_each(|firewall| firewall.has_inbound_rule = true);
    }

    /// Adds a VM without a call, with the labels of `server`. Returns its ID.
    pub fn add_vm(&self, server: &str, machine: &str) -> u64 {
        self.account.lock().insert(Vm::labelled(server, machine))
    }

    /// Cuts a VM's power. It still exists.
    pub fn power_off(&self, id: u64) {
        self.account.lock().power_off(id);
    }

    /// Deletes a VM without a call.
    pub fn delete_vm(&self, id: u64) {
        self.account.lock().delete(id);
    }
}

impl Drop for SimulatedCloud {
    fn drop(&mut self) {
        self.shutdown.trigger();
        if let Some(thread) = self.thread.take() {
            let _ = thread.join();
        }
        let mut account = self.account.lock();
        for vm in account.vms() {
            account.delete(vm.id);
        }
    }
}
