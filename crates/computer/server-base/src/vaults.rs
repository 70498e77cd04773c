//! Selects the vault in which a server or a bidder keeps its secrets: the embedded one, which is part of the store, or
//! OpenBao.
//!
//! At startup, the key file is unwrapped first, then the store is opened, and then the vault. OpenBao therefore must not
//! depend on the store: its settings are in the configuration, and the OpenBaoServer or RemoteOpenBao object is written afterwards.

use crate::stores;
use crate::tasks::spawn_until_shutdown;
use anyhow::{Context, Result, bail, ensure};
use apimachinery::definition::ResourceDefinition;
use applications::{Health, Runtime, names};
use backup::server::ExternalVault;
use controller_runtime::Client;
use runtime::{BackoffOptions, TaskPolicy, TaskSet};
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;
use store::Store;
use tokio::task::JoinHandle;
use vault::Vault;
use vault_openbao::{EnginePath, KvVault, OpenBao, Source, controller, migration};

/// The vault driver of this process. Clones share the same state.
#[derive(Clone)]
pub struct Vaults {
    openbao: Option<(OpenBao, KvVault)>,
}

/// Keeps OpenBao usable. Dropping it stops an OpenBao server that this process runs.
pub struct VaultGuard(Option<(OpenBao, JoinHandle<()>)>);

impl Drop for VaultGuard {
    fn drop(&mut self) {
        if let Some((backend, monitor)) = &self.0 {
            monitor.abort();
            backend.stop();
        }
    }
}

impl Vaults {
    /// Returns the process's vault. Only the embedded driver uses `store`; a replica passes its fenced store.
    pub fn vault(&self, store: &Arc<dyn Store>) -> Arc<dyn Vault> {
        match &self.openbao {
            Some((_, vault)) => Arc::new(vault.clone()),
            None => Arc::new(vault::Embedded::new(store.clone())),
        }
    }

    /// Returns the kind that describes the vault. The embedded vault has none.
    pub fn definition(&self) -> Option<ResourceDefinition> {
        self.openbao.as_ref().map(|(backend, _)| controller::definition(backend.source()))
    }

    /// Returns the vault whose secrets a backup must add to the store's entries.
    pub fn for_backup(&self) -> Option<ExternalVault> {
        self.openbao.as_ref().map(|(_, vault)| ExternalVault::new(Arc::new(vault.clone()), migration::PLACEMENT_KEY))
    }

    /// Keeps the health of the `vault` Component up to date. The embedded vault is always available.
    pub fn report_health(&self, application: &Runtime, tasks: &mut TaskSet) {
        let Some(((backend, _), component)) = self.openbao.clone().zip(application.component(names::VAULT)) else {
            return;
        };
        spawn_until_shutdown(tasks, "vault health", move || {
            let (backend, component) = (backend.clone(), component.clone());
            async move {
                let observe = backend.observe_health(|error| {
                    component.report_health(error.map_or(Health::Running, |error| Health::Degraded(error.to_string())));
                });
                observe.await;
                Ok(())
            }
        });
    }

    /// Maintains the vault's object in the root workspace. Only one process per store may do so. `role` is
    /// `gateway` or `bidder`.
    pub fn spawn_controller(&self, client: &Client, role: &'static str, tasks: &mut TaskSet) {
        let (openbao, root, shutdown) =
            (self.openbao.clone(), client.cluster(api::account::ROOT), tasks.shutdown().clone());
        tasks.spawn("vault", TaskPolicy::Restart(BackoffOptions::default()), move || {
            let (openbao, root, shutdown) = (openbao.clone(), root.clone(), shutdown.clone());
            async move {
                // The HostProcess of an earlier OpenBao server remains after a change of `--vault` or a restore.
                if !openbao.as_ref().is_some_and(|(backend, _)| matches!(backend.source(), Source::Server(_))) {
                    controller::delete_host_process(&root).await?;
                }
                if let Some((backend, vault)) = openbao {
                    shutdown.unless_triggered(Box::pin(controller::run(backend, vault, root, role))).await;
                }
                Ok(())
            }
        });
    }
}

/// The configuration of the vault.
pub struct VaultConfig {
    /// The OpenBao server that holds the secrets. The default is the embedded vault.
    pub openbao: Option<Source>,
    /// The vault from which to move the secrets at startup.
    pub previous: Option<PreviousVault>,
    /// The KV engine of a remote OpenBao server, and the path in it.
    pub kv_path: EnginePath,
    /// How long to wait at startup for an OpenBao server that is unreachable or sealed.
    pub startup_timeout: Duration,
}

/// The vault that held the secrets before.
pub enum PreviousVault {
    /// The vault no longer exists, and the server starts without its secrets.
    Lost,
    /// An OpenBao server.
    OpenBao(Box<Source>),
}

/// A vault's configuration for one kind of store.
pub struct Selection<'a> {
    /// The configuration.
    pub config: &'a VaultConfig,
    /// Whether the store is etcd or PostgreSQL, which other replicas may use.
    pub is_store_shared: bool,
}

impl Selection<'_> {
    /// Reads no file and sends no request.
    pub fn validate(&self) -> Result<()> {
        let target = self.config.openbao.as_ref();
        if let Some(PreviousVault::OpenBao(previous)) = &self.config.previous {
            ensure!(target != Some(&**previous), "--previous-vault must differ from --vault");
        }
        ensure!(
            !(self.is_store_shared && matches!(target, Some(Source::Server(_)))),
            "--vault=openbao keeps the secrets on this host, where other replicas cannot read them. With --store, pass \
             the URL of an OpenBao server"
        );
        Ok(())
    }

    /// Waits until a wrapped key file can be read.
    pub async fn wait_for_key(&self, state_dir: &Path, key_file: Option<&Path>) -> Result<()> {
        Box::pin(crate::encryption::prefetch_key(state_dir, key_file, self.config.startup_timeout)).await
    }

    /// Opens the selected vault, and moves the secrets of `store` to it if they are elsewhere.
    pub async fn open(&self, store: &Arc<dyn Store>) -> Result<(Vaults, VaultGuard)> {
        let openbao = match &self.config.openbao {
            Some(source) => Some(Box::pin(self.open_openbao(source, store)).await?),
            None => {
                if let Some(location) = migration::location(&**store).await?
                    && !Box::pin(self.leave_previous(store)).await?
                {
                    bail!(
                        "this server's secrets are in OpenBao. Pass `{location}` as before, or move them to the \
                         embedded vault with `{}`",
                        location.replacen("--vault", "--previous-vault", 1)
                    );
                }
                None
            }
        };
        let guard =
            VaultGuard(openbao.clone().map(|(backend, vault)| {
                (backend.clone(), runtime::spawn(async move { backend.monitor(vault).await }))
            }));
        Ok((Vaults { openbao }, guard))
    }

    async fn open_openbao(&self, source: &Source, store: &Arc<dyn Store>) -> Result<(OpenBao, KvVault)> {
        let backend = self.connect(source).await?;
        let (target, context) = (backend.vault(self.kv_path(source)), || format!("cannot use {source}"));
        if migration::location(&**store).await?.is_some()
            && !migration::holds_secrets(&**store, &target).await.with_context(context)?
        {
            self.leave_previous(store).await?;
        }
        // A running replica always has a secret in its vault.
        if migration::location(&**store).await?.is_none()
            && !vault::Embedded::new(store.clone()).list("").await?.is_empty()
        {
            self.require_exclusive(store).await?;
        }
        let location = match source {
            Source::Remote(options) => {
                format!("--vault={} --openbao-kv-path={}", options.address, self.kv_path(source))
            }
            _ => "--vault=openbao".to_owned(),
        };
        let vault = migration::attach(store, &target, &location).await.with_context(context)?;
        Ok((backend, vault))
    }

    /// Moves the secrets from `--previous-vault` to the embedded vault. Returns `false` if that flag is not set.
    async fn leave_previous(&self, store: &Arc<dyn Store>) -> Result<bool> {
        match &self.config.previous {
            None => return Ok(false),
            Some(PreviousVault::Lost) => {
                self.require_exclusive(store).await?;
                tracing::warn!("starting without the previous secrets; remove --previous-vault=lost now");
                migration::abandon(&**store).await?;
            }
            Some(PreviousVault::OpenBao(source)) => {
                self.require_exclusive(store).await?;
                let backend = self.connect(source).await?;
                let moved = migration::detach(store, &backend.vault(self.kv_path(source))).await;
                backend.stop();
                moved.with_context(|| format!("cannot move the secrets out of {source}"))?;
            }
        }
        Ok(true)
    }

    async fn connect(&self, source: &Source) -> Result<OpenBao> {
        let backend = OpenBao::connect_exclusively(source, self.config.startup_timeout).await;
        backend.with_context(|| format!("cannot use {source}"))
    }

    async fn require_exclusive(&self, store: &Arc<dyn Store>) -> Result<()> {
        if self.is_store_shared {
            stores::require_unused(&**store).await.context("cannot move the secrets to another vault")?;
        }
        Ok(())
    }

    fn kv_path(&self, source: &Source) -> EnginePath {
        match source {
            Source::Server(_) => migration::server_kv_path(),
            _ => self.config.kv_path.clone(),
        }
    }
}
