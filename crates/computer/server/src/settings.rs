//! Passes the live fields of the root objects to the components, on every replica.
//!
//! The fields of the Gateway last as long as the process, and reach the components through channels. Those of the other
//! roots are followed by the task set of the component that uses them.

pub(crate) mod renting;
pub(crate) mod replicas;
pub(crate) mod ssh;

use crate::config::Config;
use crate::config::gateway::check_confinement;
use anyhow::{Context, Result};
use api::account::Resources;
use apiserver::Server;
use apiserver::audit::WriteLog;
use apiserver::registry::Registry;
use applications::{GatewaySpec, Root, Runtime, SignIn, names};
use gateway::{AccessRules, SignInPolicy};
use runtime::{BoxError, TaskSet};
use std::sync::Arc;
use tokio::sync::watch;

/// The current settings of the Gateway. Clones share the same state.
#[derive(Clone)]
pub(crate) struct LiveSettings {
    gateway_access: watch::Sender<Arc<AccessRules>>,
    cluster_defaults: watch::Sender<clusters::Defaults>,
    account_limits: watch::Sender<Resources>,
    reason_to_refuse_strangers: Option<String>,
    confines_accounts: bool,
    audit_log: Option<WriteLog>,
}

impl LiveSettings {
    /// Reads the stored roots, applies them to `server`, and follows them until `tasks` shuts down.
    pub(crate) async fn start(
        config: &Config,
        application: &Runtime,
        server: &Server,
        audit_log: Option<WriteLog>,
        tasks: &mut TaskSet,
    ) -> Result<Self> {
        let root = server_base::api_profile::root_client(server);
        let is_replica = config.storage.url.is_some();
        let read = if is_replica { application.observe(root, tasks).await } else { application.load(root).await };
        read.context("cannot read the Gateway object")?;
        let account_limits = config.api.account_limits.resources();
        let settings = Self {
            gateway_access: watch::Sender::default(),
            cluster_defaults: watch::Sender::new(clusters::Defaults {
                scaling: config.clusters.scaling,
                account_limits,
            }),
            account_limits: watch::Sender::new(account_limits),
            reason_to_refuse_strangers: config.reason_to_refuse_strangers(),
            confines_accounts: config.confines_accounts(),
            audit_log,
        };
        // The clusters of the accounts that an earlier run has admitted would start their nodes without a sign-in.
        for root in application.roots() {
            if let Root::Gateway(GatewaySpec { sign_in: Some(sign_in), .. }) = root {
                settings.prepare_for(&sign_in).context("spec.signIn of the Gateway admits accounts")?;
            }
        }
        let apply = {
            let (settings, application, registry) = (settings.clone(), application.clone(), server.registry());
            move || -> Result<(), BoxError> {
                for root in application.roots() {
                    if let Root::Gateway(gateway) = root {
                        settings.apply(gateway, &registry)?;
                    }
                }
                Ok(())
            }
        };
        // The server starts with a refused setting, so that the operator can correct it.
        if let Err(error) = apply() {
            tracing::error!(%error, "cannot apply a setting of the Gateway");
        }
        let component = application.component(names::API_SERVER).context("the roots do not include a Gateway")?;
        component.follow(tasks, move |_| std::future::ready(apply()));
        Ok(settings)
    }

    /// The sign-in policy, and the other rules that the gateway enforces.
    pub(crate) fn gateway_access(&self) -> watch::Receiver<Arc<AccessRules>> {
        self.gateway_access.subscribe()
    }

    pub(crate) fn cluster_defaults(&self) -> watch::Receiver<clusters::Defaults> {
        self.cluster_defaults.subscribe()
    }

    pub(crate) fn account_limits(&self) -> watch::Receiver<Resources> {
        self.account_limits.subscribe()
    }

    /// If `sign_in` admits accounts, checks that this host confines their VMs, and starts the audit log.
    fn prepare_for(&self, sign_in: &SignIn) -> Result<()> {
        if !sign_in.admits_accounts() {
            return Ok(());
        }
        if self.confines_accounts {
            check_confinement()?;
        }
        self.audit_log.as_ref().map_or(Ok(()), crate::audit::start)
    }

    /// Applies the other fields even if it refuses one.
    fn apply(&self, root: GatewaySpec, registry: &Registry) -> Result<(), BoxError> {
        let mut defaults = *self.cluster_defaults.borrow();
        if let Some(limits) = root.account_limits {
            defaults.account_limits = limits.resources();
            // The API server comes first, because it must accept the NodeClaims that the scaler then creates.
            registry.set_account_limits(defaults.account_limits);
            registry.set_account_memory_limit(u64::from(limits.memory_mib) << 20);
            send_if_changed(&self.account_limits, defaults.account_limits);
        }
        if let Some(scaling) = root.scaling {
            defaults.scaling = scaling;
        }
        send_if_changed(&self.cluster_defaults, defaults);
        let Some(mut sign_in) = root.sign_in else { return Ok(()) };
        let mut result = Ok(());
        if sign_in.anyone
            && let Some(reason) = &self.reason_to_refuse_strangers
        {
            sign_in.anyone = false;
            result = Err(format!("spec.signIn.anyone has no effect, because {reason}").into());
        }
        if let Err(error) = self.prepare_for(&sign_in) {
            sign_in = SignIn { max_accounts: sign_in.max_accounts, ..SignIn::default() };
            result = Err(format!("spec.signIn has no effect: {error:#}").into());
        }
        send_if_changed(&self.gateway_access, Arc::new(access_rules(sign_in, defaults)));
        result
    }
}

fn send_if_changed<T: Clone + PartialEq>(sender: &watch::Sender<T>, value: T) {
    sender.send_if_modified(|current| std::mem::replace(current, value.clone()) != value);
}

fn access_rules(sign_in: SignIn, defaults: clusters::Defaults) -> AccessRules {
    AccessRules {
        policy: SignInPolicy { anyone: sign_in.anyone, accounts: sign_in.accounts, vouchers: sign_in.vouched_by },
        operators: sign_in.operators,
        max_accounts: sign_in.max_accounts.try_into().unwrap_or(usize::MAX),
        max_node_cpus: defaults.scaling.max_node_cpus,
        max_node_memory_mib: defaults.scaling.max_node_memory_mib,
    }
}
