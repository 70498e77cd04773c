//! Requests the VM of a new claim, and tries further types while they are sold out.

use super::{CloudNodes, secrets_path};
use crate::driver::redact;
use crate::ledger::{self, Ledger, Machine, Refusal};
use crate::{Error, ErrorKind, Permission, VmSpec, enrolment, failure_reports, plan};
use api::account::account_of;
use compute_api::ProvisionError::{self, Declined};
use compute_api::pricing::{Bill, Offering, format_micros};
use compute_api::{NodeProvider as _, NodeRequest, ProvisionOptions, Secret};
use node_api::enrolment::{CONTRACT_PREFIX, Enrolment};
use node_api::size::{NodeSize, SIZE_LABEL};
use node_api::{BootConfig, LinkBoot, cloud_config, failure_report};
use runtime::BoxError;
use std::time::Duration;
use vault::Expected;

/// The time for all calls of one request. It is well below the time for which a list may be stale.
const CREATE_TIMEOUT: Duration = Duration::from_secs(90);
/// The number of types that one claim tries.
const MAX_ATTEMPTS: usize = 4;
/// The agent requires an audience, which only a bidder uses.
const UNUSED_AUDIENCE: &str = "api://cloud";

const NOT_ALLOWED: &str = "this account may not use the server's cloud. Choose another node provider (CLI: `cluster \
                           update --node-provider`), or ask the operator to allow the account (CLI: `serve \
                           --cloud-account`)";
const NO_RELAY: &str = "the server is not connected to its link relay, so a cloud node could not join";

pub(super) fn failed(error: impl std::fmt::Display) -> ProvisionError {
    ProvisionError::Failed(error.to_string())
}

/// Describes a failed call for the Events and the status of a cluster. The cloud's own words can describe the cloud
/// account, and members and tokens read the operator's clusters too, so only the cluster of `cloud check` gets them.
pub(super) fn describe(error: &Error, is_check: bool) -> String {
    if is_check {
        return error.to_string();
    }
    format!("{}; the operator's `doctor` shows the details", error.kind.summary())
}

impl CloudNodes {
    pub(super) async fn create(&self, request: &NodeRequest, options: &ProvisionOptions) -> Result<(), ProvisionError> {
        let cluster_name = options.cluster_name.clone().unwrap_or_default();
        let permission = self.environment.permission(&request.cluster, &cluster_name).await.map_err(failed)?;
        if permission == Permission::Denied {
            return Err(Declined(NOT_ALLOWED.to_owned()));
        }
        let is_check = permission == Permission::Check;
        self.environment.check_not_replaced().await.map_err(|error| Declined(error.to_string()))?;
        if !self.environment.is_reachable() {
            return Err(Declined(NO_RELAY.to_owned()));
        }
        let architecture = options.select_architecture(&self.architectures())?;
        let offerings = self.offerings(self.options.settle_time()).await;
        let offerings = offerings.map_err(|error| Declined(describe(&error, is_check)))?;
        let disk_mib = options.disk_mib.unwrap_or(0);
        let size = NodeSize { cpus: request.cpus, memory_mib: request.memory_mib, disk_mib };
        let mut fitting = plan::fitting(&offerings, size, architecture);
        let mut advice = "lower the cluster's node size (CLI: --cpus, --memory or --disk)".to_owned();
        let is_operators = account_of(&request.cluster).is_none();
        if let Some(limit) = options.size_limit {
            // The operator's clusters may exceed the limit, but not as a fallback.
            let must_exceed = !fitting.iter().any(|offering| plan::is_within(offering, limit));
            if !(is_operators && must_exceed) {
                fitting.retain(|offering| plan::is_within(offering, limit));
                advice = format!("a node of an account has at most {} CPU(s) and {} MiB", limit.cpus, limit.memory_mib);
            }
        }
        if fitting.is_empty() {
            return Err(Declined(format!(
                "the cloud has no {architecture} type with room for {} CPU(s), {} MiB of memory and {disk_mib} MiB of \
                 disk; {advice}",
                size.cpus, size.memory_mib
            )));
        }

        let mut sold_out = self.ledger.cached().sold_out.clone();
        if is_check {
            sold_out.clear();
        }
        let (candidates, too_expensive) = plan::split_by_price(&fitting);
        let is_on_sale =
            |offering: &&&Offering| sold_out.get(&offering.name).is_none_or(|until| *until <= ledger::now());
        for offering in candidates.iter().filter(is_on_sale).take(MAX_ATTEMPTS) {
            let secret = enrolment::generate_secret();
            let machine = Machine {
                cluster: request.cluster.clone(),
                cluster_name: cluster_name.clone(),
                node: request.node_name.clone(),
                bill: Bill::new(offering, ledger::now()),
                vm: None,
                seen_at: ledger::now(),
                secret_digest: Some(enrolment::digest(&secret)),
                link_key: None,
                report_digest: Some(enrolment::digest(&failure_reports::token(&secret))),
                is_check,
                has_joined: false,
                loss: None,
                is_released: false,
            };
            match self.attempt(request, machine, offering, &secret).await? {
                Ok(()) => return Ok(()),
                Err(error) if error.kind == ErrorKind::SoldOut => {}
                Err(error) => return Err(Declined(describe(&error, is_check))),
            }
        }
        let named = if candidates.is_empty() { &fitting } else { &candidates };
        let names = Vec::from_iter(named.iter().take(MAX_ATTEMPTS).map(|offering| offering.name.as_str()));
        let mut message = format!("the cloud's cheapest types that fit are sold out: {}", names.join(", "));
        if is_operators {
            message.push_str(&self.explain_shortage(too_expensive.first().copied(), is_check));
        }
        Err(Declined(message))
    }

    /// Returns the operator's options. For a check, the cloud's own words precede them.
    fn explain_shortage(&self, next_type: Option<&Offering>, is_check: bool) -> String {
        let mut text = String::new();
        let ledger = self.ledger.cached();
        if is_check
            && let Some(refusal) = &ledger.refusal
            && refusal.error.kind == ErrorKind::SoldOut
        {
            text.push_str(&format!(" ({})", refusal.error.message));
        }
        text.push_str(". The operator can choose another region (CLI: --cloud-region)");
        if let Some(Offering { name, price, .. }) = next_type {
            let amount = format_micros(price.micros_per_hour);
            text.push_str(&format!(
                ", or the type {name} for {amount} {} per hour (CLI: --cloud-type)",
                price.currency
            ));
        }
        text
    }

    /// Stores the record, and requests its VM. After the inner error, the cloud has refused, and neither exists.
    async fn attempt(
        &self,
        request: &NodeRequest,
        machine: Machine,
        offering: &Offering,
        secret: &str,
    ) -> Result<Result<(), Error>, ProvisionError> {
        let id = request.id.0.as_str();
        let spec = self.vm_spec(id, offering, secret).map_err(failed)?;
        let admit = |ledger: &mut Ledger| ledger.admit(id, machine.clone(), self.options.limits, self.settle_seconds());
        let admission = self.ledger.update(admit).await.map_err(failed)?;
        admission.map_err(Declined)?;
        if let Err(error) = self.prepare_join(request, offering).await {
            self.discard(id, None).await;
            return Err(failed(error));
        }

        let created = tokio::time::timeout(CREATE_TIMEOUT, self.cloud.create(&spec)).await;
        let created = created.unwrap_or_else(|_| Err(Error::new(ErrorKind::Unknown, "the request has timed out")));
        // The lists so far have preceded the VM.
        self.sightings.lock().remove(id);
        let node = &request.node_name;
        match created.map_err(|error| Error::new(error.kind, redact(&error.message, [secret]))) {
            Ok(vm) => {
                tracing::info!(node, vm, machine_type = offering.name, "created a cloud VM");
                let record = |ledger: &mut Ledger| {
                    ledger.refusal = None;
                    if let Some(machine) = ledger.machines.get_mut(id) {
                        machine.vm = Some(vm.clone());
                    }
                };
                // The next list also shows the ID.
                if let Err(error) = self.ledger.update(record).await {
                    tracing::warn!(node, %error, "cannot store the ID of a cloud VM");
                }
                Ok(Ok(()))
            }
            Err(error) if error.kind == ErrorKind::Unknown => {
                tracing::warn!(node, %error, "waiting until the cloud lists a VM that it may have created");
                let refusal = Refusal { error, time: ledger::now() };
                if let Err(error) = self.ledger.update(|ledger| ledger.refusal = Some(refusal.clone())).await {
                    tracing::warn!(node, %error, "cannot store the cloud's error");
                }
                Ok(Ok(()))
            }
            Err(error) => {
                tracing::warn!(node, machine_type = offering.name, %error, "cannot create a cloud VM");
                self.discard(id, Some((&offering.name, &error))).await;
                Ok(Err(error))
            }
        }
    }

    fn vm_spec(&self, id: &str, offering: &Offering, secret: &str) -> Result<VmSpec, BoxError> {
        let architecture = offering.architecture;
        let agent = self.options.agents.iter().find(|agent| agent.architecture == architecture).expect("it is offered");
        let boot = LinkBoot {
            version: LinkBoot::VERSION,
            ticket: self.options.ticket.clone(),
            relay_ca_pem: self.options.relay_ca_pem.clone(),
            contract: format!("{CONTRACT_PREFIX}{id}"),
            audience: UNUSED_AUDIENCE.to_owned(),
            agent_url: agent.url.clone(),
            agent_sha256: agent.sha256.clone(),
        };
        let enrolment = Enrolment::new(secret.to_owned(), self.options.blocked_ranges.clone());
        let user_data = cloud_config::render_for_cloud(&boot, architecture, &enrolment)?;
        Ok(VmSpec {
            server: self.ledger.cached().server_id.clone(),
            machine: id.to_owned(),
            machine_type: offering.name.clone(),
            architecture,
            user_data: Secret::new(failure_report::add_to_user_data(&user_data, &failure_reports::token(secret))),
        })
    }

    /// Stores the node's join credential, and checks that this replica may still request the VM.
    async fn prepare_join(&self, request: &NodeRequest, offering: &Offering) -> Result<(), BoxError> {
        let mut config: BootConfig = serde_json::from_str(&request.boot_config)?;
        // A fallback can be larger than the claim.
        config.labels.insert(SIZE_LABEL.to_owned(), offering.node_size().to_label());
        let files = node_api::rented::secret_files(&serde_json::to_string(&config)?, request.join_secret.expose());
        self.vault.put(&secrets_path(&request.id.0), &serde_json::to_vec(&files)?, Expected::Any).await?;
        self.environment.confirm_lease().await
    }

    /// Removes the record of a VM that was not created, and stores the cloud's refusal of a type. After a failure, the
    /// claim's release removes the record.
    async fn discard(&self, id: &str, refusal: Option<(&str, &Error)>) {
        let now = ledger::now();
        let remove = |ledger: &mut Ledger| {
            ledger.remove(id, now);
            if let Some((machine_type, error)) = refusal {
                if error.kind == ErrorKind::SoldOut {
                    ledger.sold_out.insert(machine_type.to_owned(), now + self.settle_seconds());
                }
                ledger.refusal = Some(Refusal { error: error.clone(), time: now });
            }
        };
        if let Err(error) = self.vault.delete(&secrets_path(id), Expected::Any).await {
            tracing::warn!(id, %error, "cannot delete an unused join credential");
        }
        if let Err(error) = self.ledger.update(remove).await {
            tracing::warn!(id, %error, "cannot remove the record of a cloud VM that was not created");
        }
    }
}
