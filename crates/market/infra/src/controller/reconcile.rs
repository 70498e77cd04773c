//! Reconciles one object: syncs it with its record if it has one, applies the plan for its VMs, and reports both.
//!
//! A failure of the sync is only reported. The object's spec still applies, so releases and time limits do not depend
//! on reading the record.

use super::object::Object;
use super::publish::{self, Synced};
use super::repository::{SIGN_IN_REQUIRED, UNAVAILABLE};
use super::{Owner, REJECTION_RETRY_DELAY, State, nodes, secrets};
use crate::kinds::Kind;
use crate::lifecycle::{self, Effect, Permission};
use crate::nodes::Nodes;
use crate::request::Origin;
use crate::status::{EndReason, Phase, Problem, set_condition, truncate};
use controller_runtime::{Action, BoxError};
use jiff::Timestamp;
use rental::Rental;
use std::sync::Arc;
use std::time::Duration;

const NO_SECRETS_MESSAGE: &str = "the VM's secrets cannot be read; see the object's condition SecretsApplied";

pub(super) async fn reconcile(state: &State, account: &Arc<str>, kind: Kind, name: &str) -> Result<Action, BoxError> {
    let object = Object::get(state.client.cluster(account.clone()), kind, name).await?;
    // This also covers a removed finalizer and a deleted workspace.
    for rental in state.rentals.list_all().iter().filter(|rental| rental.is_active()) {
        let origin = Origin::of(rental).filter(|origin| is_at(origin, account, kind, name));
        if origin.is_some_and(|origin| object.as_ref().is_none_or(|object| object.uid() != origin.uid)) {
            state.rentals.release(&rental.id).await?;
        }
    }
    let Some(mut object) = object else { return Ok(Action::Done) };
    if object.deleted_at().is_none() {
        object.add_finalizer().await?;
    }
    let mut published_nodes = None;
    if let Some(cluster) = &object.cluster_ref {
        let nodes = nodes::read(state, object.client(), cluster).await?;
        object.declaration.contracts = nodes.contracts();
        published_nodes = Some(nodes);
    }
    Pass { state, account, owner: state.owner_of(account), object, published_nodes, wake_at: None }.run().await
}

fn is_at(origin: &Origin, account: &str, kind: Kind, name: &str) -> bool {
    origin.account == account && origin.kind == kind && origin.object == name
}

/// One reconcile of an existing object.
struct Pass<'a> {
    state: &'a State,
    account: &'a str,
    owner: Option<Owner>,
    object: Object,
    published_nodes: Option<Nodes>,
    wake_at: Option<Timestamp>,
}

impl Pass<'_> {
    async fn run(mut self) -> Result<Action, BoxError> {
        let synced = self.sync().await;
        let problem = synced.as_ref().map_or_else(|problem| Some(problem.clone()), |synced| synced.problem.clone());
        let contracts_message = self.apply_plan(problem.as_ref()).await?;
        let problem = match synced {
            Ok(synced) => self.publish(&synced).await.err().or(problem),
            Err(_) => problem,
        };
        self.report(problem.as_ref(), contracts_message).await?;
        if self.remove_if_due().await? {
            return Ok(Action::Done);
        }
        match problem {
            Some(Problem { reason: UNAVAILABLE, message }) => return Err(message.into()),
            Some(Problem { reason: SIGN_IN_REQUIRED, .. }) => self.wake_after(Timestamp::now(), REJECTION_RETRY_DELAY),
            _ => {}
        }
        let delay = |time: Timestamp| Timestamp::now().duration_until(time).try_into().unwrap_or_default();
        Ok(self.wake_at.map_or(Action::Done, |time| Action::After(delay(time))))
    }

    async fn sync(&mut self) -> Result<Synced, Problem> {
        if self.object.status.record.as_ref().is_some_and(|binding| binding.closed) {
            return Ok(Synced::default());
        }
        let Some(owner) = &self.owner else {
            return Err(Problem::new("NoOwner", "this workspace does not belong to an account that has signed in"));
        };
        if owner.is_suspended {
            return Err(Problem::new("Suspended", "the account is suspended"));
        }
        if !self.object.kind.has_record() {
            return Ok(Synced::default());
        }
        let repository = self.state.repository(self.account, &owner.did);
        publish::bind_imported(&repository, &mut self.object)?;
        if self.object.deleted_at().is_some() || self.object.status.end_reason.is_some() {
            return Ok(Synced::default());
        }
        let has_vms = self.state.rentals.list(&owner.did).iter().any(|rental| {
            rental.is_active() && Origin::of(rental).is_some_and(|origin| origin.uid == self.object.uid())
        });
        publish::sync(&repository, &mut self.object, has_vms).await
    }

    /// Stores the planned status, and then performs the effects. Returns the first problem of a contract.
    async fn apply_plan(&mut self, problem: Option<&Problem>) -> Result<Option<String>, BoxError> {
        let all = self.owner.as_ref().map(|owner| self.state.rentals.list(&owner.did)).unwrap_or_default();
        let with_origins = all.iter().filter_map(|rental| Some((Origin::of(rental)?, rental.clone())));
        let rentals: Vec<_> = with_origins.filter(|(origin, _)| origin.uid == self.object.uid()).collect();
        let status = &self.object.status;
        let permission = match &self.owner {
            Some(owner) if owner.is_signed_out => Permission::Keep,
            Some(owner) if owner.is_suspended => Permission::Suspended,
            Some(_) if status.record.as_ref().is_some_and(|binding| binding.claimed) => Permission::Rent,
            Some(_) if !self.object.kind.has_record() && problem.is_none() => Permission::Rent,
            _ => Permission::Keep,
        };
        let input = lifecycle::Input {
            declaration: &self.object.declaration,
            status,
            rentals: &rentals,
            started_at: status.started_at.unwrap_or(self.object.created_at()),
            is_deleted: self.object.deleted_at().is_some(),
            permission,
            now: Timestamp::now(),
        };
        if let Some(nodes) = &self.published_nodes {
            self.object.status = nodes.status(input);
            return Ok(self.object.status.message.clone());
        }
        let plan = lifecycle::plan(input);
        let mut message = plan.status.message.clone();
        self.object.status = plan.status;
        self.wake_at = plan.wake_at;
        let secrets_due_at = secrets::sync(self.state, &mut self.object, &rentals).await;
        if let Some(due_at) = secrets_due_at {
            self.wake_after(due_at, Duration::ZERO);
        }
        self.report(problem, message.clone()).await?;
        for effect in plan.effects {
            if let Some((contract, rejection)) = self.perform(effect, &all).await? {
                lifecycle::report_rejection(&mut self.object.status, &contract, rejection);
                message.clone_from(&self.object.status.message);
                self.wake_after(Timestamp::now(), REJECTION_RETRY_DELAY);
            }
        }
        Ok(message)
    }

    /// Returns the contract's name and the reason if the rental service rejects a request.
    async fn perform(&self, effect: Effect, all: &[Rental]) -> Result<Option<(String, String)>, BoxError> {
        let rentals = &self.state.rentals;
        let object = &self.object;
        match effect {
            Effect::StartService(id, service) => rentals.start_service(&id, service).await?,
            Effect::Release(id) => rentals.release(&id).await?,
            Effect::SetExpiry(id, expires_at) => rentals.set_expiry(&id, Some(expires_at)).await?,
            Effect::Request { contract, attempt, mut request } => {
                let Some(owner) = &self.owner else { return Ok(None) };
                rentals.reassign_relay_tunnels(&mut request).await;
                let account = self.account.into();
                let uid = object.uid().into();
                let origin =
                    Origin { account, kind: object.kind, object: object.name().into(), uid, contract, attempt };
                request.name =
                    origin.rental_name(|name| all.iter().any(|other| other.is_active() && other.name == name));
                request.labels = origin.labels();
                let mut files = Vec::new();
                if let Some(entry) = object.secrets.iter().find(|entry| entry.contract == origin.contract) {
                    let bundle = match secrets::read(self.state, object.client(), &entry.secrets_ref).await {
                        Ok(bundle) => bundle,
                        Err(_) if object.kind.has_record() => {
                            return Ok(Some((origin.contract, NO_SECRETS_MESSAGE.into())));
                        }
                        Err(problem) => return Ok(Some((origin.contract, problem.message))),
                    };
                    request.sealed_secrets = entry.secrets_ref.allows_sealed();
                    files = bundle.files;
                }
                let result = self.state.request_vm(&owner.did, *request, files).await;
                return Ok(result.err().map(|error| (origin.contract, truncate(&error.message))));
            }
        }
        Ok(None)
    }

    /// Writes the status to the record, which is final once the object has ended.
    async fn publish(&mut self, synced: &Synced) -> Result<(), Problem> {
        if !self.object.kind.has_record() {
            return Ok(());
        }
        let Some(owner) = &self.owner else { return Ok(()) };
        let repository = self.state.repository(self.account, &owner.did);
        if self.object.status.ended_at.is_some() {
            return publish::close(&repository, &mut self.object).await;
        }
        if let Some(due_at) = publish::write_status(&repository, &mut self.object, synced).await? {
            self.wake_after(due_at, Duration::ZERO);
        }
        Ok(())
    }

    /// Stores the status with its conditions. A `problem` of the sync precedes the contracts' message.
    async fn report(&mut self, problem: Option<&Problem>, contracts_message: Option<String>) -> Result<(), BoxError> {
        let status = &mut self.object.status;
        let now = Timestamp::now();
        status.observed_generation = self.object.metadata.generation;
        status.message = problem.map(|problem| problem.message.clone()).or(contracts_message);
        let not_ready = Problem::new("NotDeployed", status.message.as_deref().unwrap_or_default());
        set_condition(&mut status.conditions, "Ready", (status.phase != Phase::Deployed).then_some(&not_ready), now);
        if self.object.kind.has_record() {
            set_condition(&mut status.conditions, "Synced", problem, now);
        }
        Ok(self.object.save_status().await?)
    }

    /// Deletes the object or removes its finalizer when that is due. Returns whether it did.
    async fn remove_if_due(&mut self) -> Result<bool, BoxError> {
        let status = &self.object.status;
        let options = &self.state.options;
        let has_open_record = publish::open_key(&self.object).is_some();
        let ended_at = if has_open_record { None } else { status.ended_at };
        let (since, delay) = match (self.object.deleted_at(), ended_at) {
            (Some(deleted_at), Some(_)) => (deleted_at, Duration::ZERO),
            (Some(deleted_at), None) => (deleted_at, options.finalizer_timeout),
            // The record has vanished, or belongs to another gateway.
            (None, _) if status.end_reason == Some(EndReason::Deleted) => (Timestamp::UNIX_EPOCH, Duration::ZERO),
            (None, Some(ended_at)) if self.object.imported_from().is_some() => (ended_at, options.ended_retention),
            (None, _) => return Ok(false),
        };
        if since.checked_add(delay).is_ok_and(|due_at| Timestamp::now() < due_at) {
            self.wake_after(since, delay);
            return Ok(false);
        }
        match self.object.deleted_at() {
            Some(_) => self.object.remove_finalizer().await?,
            None => self.object.delete().await?,
        }
        Ok(true)
    }

    fn wake_after(&mut self, time: Timestamp, delay: Duration) {
        self.wake_at = self.wake_at.into_iter().chain(time.checked_add(delay).ok()).min();
    }
}
