//! Runs nodes on the VMs of the operator's cloud account.
//!
//! A [`Cloud`] is the driver of one vendor's API. [`CloudNodes`] is the `NodeProvider` on top of it. Each VM costs
//! money, so the provider follows these rules:
//!
//! - The *ledger*, one key of the store, has a record of each VM before the cloud gets the request.
//! - A claim gets at most one VM. A request whose outcome is unknown is never repeated.
//! - A list can be stale, so one that lacks a VM proves nothing until it has done so for minutes.
//! - The *sweep* deletes the VMs that have this server's ID and no record.
//! - A restored server has the ID of the original, so a server that has been replaced creates and deletes nothing.

pub mod conformance;
pub mod costs;
mod deletions;
mod driver;
mod drivers;
mod enrolment;
mod failure_reports;
mod health;
mod ledger;
mod options;
mod plan;
mod provider;
mod sweep;

pub use driver::{Cloud, Error, ErrorKind, Quota, Vm, VmSpec, VmState};
pub use drivers::{Driver, DriverOptions, parse_token};
pub use health::Health;
pub use ledger::{
    Inventory, LedgerError, ListedVm, Stranded, check_token_change, has_record, inventory, prepare, stranded,
};
pub use options::{Agent, Environment, Limits, MAX_NODES, Options, Permission};
pub use provider::CloudNodes;
