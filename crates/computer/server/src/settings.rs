//! Passes the live fields of the root objects to the components, on every replica.
//!
//! The fields of the Gateway last as long as the process, and reach the components through channels. Those of the other
//! roots are followed by the task set of the component that uses them.

pub(crate) mod renting;
pub(crate) mod replicas;
pub(crate) mod ssh;

use crate::config::Config;
use anyhow::{Context, Result};
use api::account::Resources;
use apiserver::Server;
use apiserver::registry::Registry;
use applications::{AccountLimits, GatewayRoot, RootSpec, Runtime, Scaling, SignIn, names};
use gateway::{AccessRules, SignInPolicy};
use runtime::TaskSet;
use std::sync::Arc;
use tokio::sync::watch;

/// The current settings of the Gateway. Clones share the same state.
#[derive(Clone)]
pub(crate) struct LiveSettings {
    gateway_access: watch::Sender<Arc<AccessRules>>,
    cluster_defaults: watch::Sender<clusters::Defaults>,
    account_limits: watch::Sender<Resources>,
}

impl LiveSettings {
    /// Reads the stored roots, applies them to `server`, and follows them until `tasks` shuts down.
    pub(crate) async fn start(
        config: &Config,
        application: &Runtime,
        server: &Server,
        tasks: &mut TaskSet,
    ) -> Result<Self> {
        let root = server_base::api_profile::root_client(server);
        let is_replica = config.storage.url.is_some();
        let read = if is_replica { application.observe(root, tasks).await } else { application.load(root).await };
        read.context("cannot read the Gateway object")?;
        let settings = Self {
            gateway_access: watch::Sender::default(),
            cluster_defaults: watch::Sender::new(clusters::Defaults::of(&config.clusters)),
            account_limits: watch::Sender::new(config.api.account_limits),
        };
        let apply = {
            let (settings, application, registry) = (settings.clone(), application.clone(), server.registry());
            move || {
                for root in application.roots() {
                    if let RootSpec::Gateway(gateway) = root {
                        settings.apply(gateway, &registry);
                    }
                }
            }
        };
        apply();
        let component = application.component(names::API_SERVER).context("the roots do not include a Gateway")?;
        component.follow(tasks, move |_| {
            apply();
            std::future::ready(Ok(()))
        });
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

    fn apply(&self, root: GatewayRoot, registry: &Registry) {
        let mut defaults = *self.cluster_defaults.borrow();
        if let Some(limits) = root.account_limits {
            defaults.account_limits = resources(limits);
            // The API server comes first, because it must accept the NodeClaims that the scaler then creates.
            registry.set_account_limits(defaults.account_limits);
            registry.set_account_memory_limit(bytes(limits.memory_mib));
            send_if_changed(&self.account_limits, defaults.account_limits);
        }
        if let Some(scaling) = root.scaling {
            defaults.hold_seconds = scaling.hold_seconds.into();
            defaults.max_node_cpus = scaling.max_node_cpus;
            defaults.max_node_memory_mib = scaling.max_node_memory_mib;
            defaults.max_node_disk_mib = scaling.max_node_disk_mib;
        }
        send_if_changed(&self.cluster_defaults, defaults);
        if let Some(sign_in) = root.sign_in {
            send_if_changed(&self.gateway_access, Arc::new(access_rules(sign_in, defaults)));
        }
    }
}

fn send_if_changed<T: Clone + PartialEq>(sender: &watch::Sender<T>, value: T) {
    sender.send_if_modified(|current| std::mem::replace(current, value.clone()) != value);
}

fn resources(limits: AccountLimits) -> Resources {
    Resources {
        clusters: limits.clusters,
        nodes: limits.nodes,
        volume_bytes: bytes(limits.volume_mib),
        stored_bytes: bytes(limits.stored_mib),
    }
}

fn access_rules(sign_in: SignIn, defaults: clusters::Defaults) -> AccessRules {
    let mut rules = AccessRules::default();
    rules.policy = SignInPolicy { anyone: sign_in.anyone, accounts: sign_in.accounts, vouchers: sign_in.vouched_by };
    rules.operators = sign_in.operators;
    rules.max_accounts = sign_in.max_accounts.try_into().unwrap_or(usize::MAX);
    rules.max_node_cpus = defaults.max_node_cpus;
    rules.max_node_memory_mib = defaults.max_node_memory_mib;
    rules
}

/// Sets the live fields of a Gateway to the values of the flags.
pub(crate) fn declare(config: &Config, root: &mut GatewayRoot) {
    root.sign_in = config.gateway.as_ref().map(|gateway| {
        let mut sign_in = SignIn::default();
        sign_in.anyone = gateway.policy.anyone;
        sign_in.accounts.clone_from(&gateway.policy.accounts);
        sign_in.vouched_by.clone_from(&gateway.policy.vouchers);
        sign_in.operators.clone_from(&gateway.operators);
        sign_in.max_accounts = count(gateway.limits.accounts as u64);
        sign_in
    });

    let limits = root.account_limits.insert(AccountLimits::default());
    limits.clusters = count(config.api.account_limits.clusters);
    limits.nodes = count(config.api.account_limits.nodes);
    limits.volume_mib = mebibytes(config.api.account_limits.volume_bytes);
    limits.stored_mib = mebibytes(config.api.account_limits.stored_bytes);
    limits.memory_mib = mebibytes(config.api.account_memory_bytes);

    let scaling = root.scaling.insert(Scaling::default());
    scaling.hold_seconds = config.clusters.scale.hold.try_into().unwrap_or(u32::MAX);
    scaling.max_node_cpus = config.clusters.max_node_cpus;
    scaling.max_node_memory_mib = config.clusters.max_node_memory_mib;
    scaling.max_node_disk_mib = config.clusters.max_node_disk_mib;
}

/// The integers of an API object are signed.
fn count(value: u64) -> u64 {
    value.min(i64::MAX.cast_unsigned())
}

fn bytes(mebibytes: u32) -> u64 {
    u64::from(mebibytes) << 20
}

fn mebibytes(bytes: u64) -> u32 {
    (bytes >> 20).try_into().unwrap_or(u32::MAX)
}
