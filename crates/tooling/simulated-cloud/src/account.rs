//! The state of the account, which all APIs share.

use crate::{REGION, Request};
use serde_json::{Value, json};
use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;

/// A type of VM.
#[derive(Clone, Copy, Debug)]
pub struct MachineType {
    /// Its name in all APIs.
    pub name: &'static str,
    /// Virtual CPUs.
    pub cpus: u32,
    /// Memory, in GiB.
    pub memory_gib: u32,
    /// The price of an hour, without an address.
    pub hourly_price: f64,
    /// Whether the list of types shows it as available.
    pub is_on_sale: bool,
}

impl MachineType {
    const fn new(name: &'static str, cpus: u32, memory_gib: u32, hourly_price: f64) -> Self {
        Self { name, cpus, memory_gib, hourly_price, is_on_sale: true }
    }

    const fn sold_out(self) -> Self {
        Self { is_on_sale: false, ..self }
    }
}

/// The types that the region sells. The cheapest is not the first.
pub const TYPES: [MachineType; 4] = [
    MachineType::new("large", 4, 8, 4.0),
    MachineType::new("small", 1, 1, 1.0),
    MachineType::new("medium", 2, 4, 2.0),
    MachineType::new("huge", 16, 64, 32.0),
];
/// Hetzner's stock in September 2026, with the prices of a month. The cheap types cannot be ordered, and their
/// equivalents cost over three times as much.
pub const SCARCE_TYPES: [MachineType; 6] = [
    MachineType::new("cx23", 2, 4, 5.99).sold_out(),
    MachineType::new("cx33", 4, 8, 8.99).sold_out(),
    MachineType::new("cx43", 8, 16, 16.49).sold_out(),
    MachineType::new("cpx12", 1, 2, 11.99),
    MachineType::new("cpx22", 2, 4, 19.99),
    MachineType::new("cpx32", 4, 8, 35.99),
];
pub(crate) const DISK_GB: u32 = 40;

/// Runs the VMs.
pub trait Hypervisor: Send + Sync {
    /// Starts a VM from its user data.
    fn boot(&self, vm: &Vm);
    /// Whether the VM has not powered off.
    fn is_running(&self, id: u64) -> bool;
    /// Stops a VM. Does nothing if it is unknown.
    fn destroy(&self, id: u64);
}

/// A kind of call.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Operation {
    /// Creates a VM.
    Create,
    /// Reads a page of the VMs.
    List,
    /// Deletes a VM.
    Delete,
}

/// A fault that the simulator injects into one API call.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Fault {
    /// It takes effect, and a proxy responds with 504.
    LostReply,
    /// A proxy responds with 504, and it has no effect.
    LostRequest,
    /// It gets 429.
    RateLimit,
    /// It is accepted, but has no effect: a new VM never exists, and a deleted one stays.
    LateFailure,
    /// The VM exists, but never runs its user data.
    FailedBoot,
    /// It has no effect, and never gets a response.
    HangBefore,
    /// It takes effect, and never gets a response.
    HangAfter,
}

/// A VM.
#[derive(Clone, Debug, Default)]
pub struct Vm {
    /// The ID in all APIs.
    pub id: u64,
    /// The name.
    pub name: String,
    /// The name of its type.
    pub machine_type: String,
    /// Its user data.
    pub user_data: String,
    /// Whether a firewall without inbound rules has applied to it from the start.
    pub is_firewalled: bool,
    /// Its region.
    pub region: String,
    /// Whether it has a registered SSH key. Otherwise a vendor mails its root password.
    pub has_ssh_key: bool,
    /// Whether it is powered off.
    pub is_off: bool,
    pub(crate) labels: BTreeMap<String, String>,
    pub(crate) tags: Vec<String>,
    has_booted: bool,
}

pub(crate) const SERVER_LABEL: &str = "socialweb.computer/server";
pub(crate) const MACHINE_LABEL: &str = "socialweb.computer/machine";

impl Vm {
    /// Returns a VM with the name, the labels and the tags that the drivers set.
    pub(crate) fn labelled(server: &str, machine: &str) -> Self {
        let labels = [(SERVER_LABEL, server), (MACHINE_LABEL, machine)];
        Self {
            name: format!("socialweb-{machine}"),
            machine_type: TYPES[0].name.to_owned(),
            labels: labels.map(|(key, value)| (key.to_owned(), value.to_owned())).into(),
            tags: vec!["socialweb-computer-node".to_owned(), format!("socialweb-computer-server:{server}")],
            ..Self::default()
        }
    }

    pub(crate) fn new(name: &str, machine_type: &str, user_data: &str) -> Self {
        Self { name: name.into(), machine_type: machine_type.into(), user_data: user_data.into(), ..Self::default() }
    }
}

pub(crate) struct Firewall {
    pub(crate) name: String,
    pub(crate) tags: Vec<String>,
    pub(crate) has_inbound_rule: bool,
}

/// The reason for which the simulator refuses to create a VM.
pub(crate) enum Refusal {
    Invalid(&'static str),
    SoldOut,
    RegionClosed,
    Quota,
}

pub(crate) struct Account {
    hypervisor: Option<Arc<dyn Hypervisor>>,
    vms: BTreeMap<u64, Vm>,
    next_id: u64,
    pub(crate) firewalls: Vec<Firewall>,
    pub(crate) tags: Vec<String>,
    /// The names of the keys. A key's ID is its index plus one.
    pub(crate) ssh_keys: Vec<String>,
    pub(crate) has_ssh_key_scope: bool,
    pub(crate) types: Vec<MachineType>,
    pub(crate) regions: Vec<&'static str>,
    pub(crate) closed_regions: Vec<&'static str>,
    pub(crate) history: Vec<Vm>,
    pub(crate) peak_count: usize,
    pub(crate) requests: VecDeque<Request>,
    pub(crate) faults: Vec<(Operation, Fault)>,
    pub(crate) sold_out: Vec<&'static str>,
    pub(crate) quota: usize,
    pub(crate) stale_list: Option<Vec<Vm>>,
}

impl Account {
    pub(crate) fn new(hypervisor: Option<Arc<dyn Hypervisor>>) -> Self {
        Self {
            hypervisor,
            vms: BTreeMap::new(),
            next_id: 1001,
            firewalls: Vec::new(),
            tags: Vec::new(),
            ssh_keys: Vec::new(),
            has_ssh_key_scope: true,
            types: TYPES.to_vec(),
            regions: vec![REGION],
            closed_regions: Vec::new(),
            history: Vec::new(),
            peak_count: 0,
            requests: VecDeque::new(),
            faults: Vec::new(),
            sold_out: Vec::new(),
            quota: 1000,
            stale_list: None,
        }
    }

    /// Returns the ID of the new key, or `None` unless it is an Ed25519 key in OpenSSH's format.
    pub(crate) fn register_ssh_key(&mut self, name: &str, public_key: &str) -> Option<usize> {
        let is_valid = public_key.starts_with("ssh-ed25519 AAAAC3NzaC1lZDI1NTE5AAAAI") && public_key.len() == 80;
        if !is_valid {
            return None;
        }
        self.ssh_keys.push(name.to_owned());
        Some(self.ssh_keys.len())
    }

    /// The keys as both vendors list them.
    pub(crate) fn listed_ssh_keys(&self) -> Vec<Value> {
        self.ssh_keys.iter().enumerate().map(|(index, name)| json!({"id": index + 1, "name": name})).collect()
    }

    pub(crate) fn has_ssh_key(&self, id: &Value) -> bool {
        self.listed_ssh_keys().iter().any(|key| key["id"] == *id)
    }

    pub(crate) fn take_fault(&mut self, operation: Operation) -> Option<Fault> {
        let index = self.faults.iter().position(|(faulty, _)| *faulty == operation)?;
        Some(self.faults.remove(index).1)
    }

    pub(crate) fn vms(&self) -> Vec<Vm> {
        let mut vms = Vec::from_iter(self.vms.values().cloned());
        if let Some(hypervisor) = &self.hypervisor {
            for vm in vms.iter_mut().filter(|vm| vm.has_booted) {
                vm.is_off |= !hypervisor.is_running(vm.id);
            }
        }
        vms
    }

    /// The VMs that a list shows.
    pub(crate) fn listed(&self) -> Vec<Vm> {
        self.stale_list.clone().unwrap_or_else(|| self.vms())
    }

    pub(crate) fn create(&mut self, mut vm: Vm, region: &str, fault: Option<Fault>) -> Result<Vm, Refusal> {
        if !self.regions.contains(&region) {
            return Err(Refusal::Invalid("the region does not exist"));
        }
        let Some(machine_type) = self.types.iter().find(|known| known.name == vm.machine_type) else {
            return Err(Refusal::Invalid("the type does not exist"));
        };
        if self.vms.len() >= self.quota {
            return Err(Refusal::Quota);
        }
        if self.closed_regions.contains(&region) {
            return Err(Refusal::RegionClosed);
        }
        if !machine_type.is_on_sale || self.sold_out.contains(&vm.machine_type.as_str()) {
            return Err(Refusal::SoldOut);
        }
        region.clone_into(&mut vm.region);
        if fault == Some(Fault::LateFailure) {
            vm.id = self.take_id();
            return Ok(vm);
        }
        vm.has_booted = fault != Some(Fault::FailedBoot);
        vm.id = self.insert(vm.clone());
        if !vm.has_booted {
            return Ok(vm);
        }
        if let Some(hypervisor) = &self.hypervisor {
            hypervisor.boot(&vm);
        }
        Ok(vm)
    }

    fn take_id(&mut self) -> u64 {
        self.next_id += 1;
        self.next_id - 1
    }

    pub(crate) fn insert(&mut self, mut vm: Vm) -> u64 {
        let id = self.take_id();
        vm.id = id;
        self.history.push(vm.clone());
        self.vms.insert(id, vm);
        self.peak_count = self.peak_count.max(self.vms.len());
        id
    }

    pub(crate) fn power_off(&mut self, id: u64) {
        if let Some(hypervisor) = &self.hypervisor {
            hypervisor.destroy(id);
        }
        if let Some(vm) = self.vms.get_mut(&id) {
            vm.is_off = true;
        }
    }

    /// Like [`Self::delete`], for a call that can have a fault.
    pub(crate) fn accept_deletion(&mut self, id: u64, fault: Option<Fault>) -> bool {
        if fault == Some(Fault::LateFailure) {
            return self.vms.contains_key(&id);
        }
        self.delete(id)
    }

    /// Returns whether the VM has existed.
    pub(crate) fn delete(&mut self, id: u64) -> bool {
        self.power_off(id);
        self.vms.remove(&id).is_some()
    }
}
