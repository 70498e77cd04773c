//! The controller: its keys, its dependencies and its start.
//!
//! One controller serves all accounts, and reconciles one key per account at a time. The objects of an account
//! therefore never race with each other, or with the import of its records.

mod controls;
mod import;
mod nodes;
mod object;
mod publish;
mod reconcile;
mod repository;
mod secrets;
mod triggers;
mod watched;

use crate::Options;
use crate::index::Writer;
use crate::kinds::Kind;
use crate::records::Records;
use api::Workspace;
use api::account::{ROOT, workspace_name};
use async_trait::async_trait;
use atproto::Did;
use controller_runtime::{
    Action, BoxError, Client, Controller, ControllerOptions, Informer, Informers, ObjectKey, Queue, QueueOptions,
    Reconciler,
};
use controls::Controls;
use market::Contracts;
use market_protocol::RecordUri;
use rental::Rentals;
use repository::Repository;
use runtime::{BackoffOptions, TaskSet};
use std::sync::Arc;
use std::time::Duration;
use vault::clusters::ClusterVaults;
use watched::Caches;

/// The name of the index of Workspaces by their logical cluster.
const ACCOUNT_INDEX: &str = "infra-account";
/// The time until a request is repeated that only the user or the operator can make succeed.
const REJECTION_RETRY_DELAY: Duration = Duration::from_secs(15);

/// The parts of the server that the controller uses.
pub struct Dependencies<'a> {
    /// A privileged client for all logical clusters.
    pub client: &'a Client,
    /// The shared informers. The caller starts them afterwards.
    pub informers: &'a Informers,
    /// Rents the VMs. Its contracts also provide access to the owners' repositories.
    pub rentals: Rentals,
    /// The gateway's public URL, which identifies it to people in the owners' index records.
    pub public_url: String,
}

/// Queries and configures a running controller.
#[derive(Clone)]
pub struct Handle(Arc<State>, Arc<Records>);

impl Handle {
    /// Returns whether the controller may have to write the account's records, and so needs its OAuth tokens.
    pub fn needs_repository(&self, did: &Did) -> bool {
        let state = &self.0;
        let has_synced = state.workspaces.has_synced() && state.caches.has_synced();
        !has_synced
            || state.account_of(did).is_some_and(|account| {
                !state.caches.syncing_keys(&account).is_empty() || self.1.needs_repository(&account)
            })
    }
}

/// Starts the controller, which runs until `tasks` shuts down. Stopping it releases no VM. With `vaults`, a VM can also take
/// its secrets from the vault of one of its owner's clusters.
pub fn start(
    dependencies: Dependencies<'_>,
    vaults: Option<ClusterVaults>,
    options: Options,
    tasks: &mut TaskSet,
) -> Handle {
    let Dependencies { client, informers, rentals, public_url } = dependencies;
    let workspaces = informers.of::<Workspace>();
    workspaces.store().add_index(ACCOUNT_INDEX, |workspace| workspace.spec.cluster.iter().cloned().collect());
    let caches = Caches::new(informers);
    let backoff =
        BackoffOptions { initial: Duration::from_millis(250), max: Duration::from_secs(60), ..Default::default() };
    let queue = QueueOptions { per_cluster: 1, backoff, ..QueueOptions::default() };
    let controller = Controller::new("infra", ControllerOptions { workers: 2, queue, ..ControllerOptions::default() });
    let controller = caches.watch(controller.ignoring_own_writes(), &workspaces);
    let controller = caches.watch_nodes(controller, informers);
    let controller = caches.watch_secrets(controller, &informers.of());
    let queue = controller.queue().clone();
    let controls = Controls::new(&options);
    let state = Arc::new(State {
        client: client.clone(),
        rentals,
        vaults,
        workspaces,
        caches,
        queue,
        public_url,
        options,
        controls,
    });
    controller.spawn(tasks, state.clone());
    triggers::spawn(&state, tasks);
    let accounts = state.clone();
    let find_owner = Box::new(move |account: &str| accounts.owner_of(account));
    let records = Records::start(client, informers, &state.rentals, find_owner, tasks);
    Handle(state, records)
}

/// A unit of work.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
struct Key {
    /// The logical cluster of the account's workspace.
    account: Arc<str>,
    target: Target,
}

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
enum Target {
    /// The object with this name, which may no longer exist.
    Object(Kind, Arc<str>),
    /// A record that may have no object.
    Record(RecordUri),
    /// The InfraCollection, and all records that have no object.
    Collection,
}

impl controller_runtime::Key for Key {
    fn cluster(&self) -> &Arc<str> {
        &self.account
    }
}

/// The user to whom an account belongs.
pub(crate) struct Owner {
    pub(crate) did: Did,
    /// Whether the account is suspended, signed out everywhere or being deleted.
    pub(crate) is_suspended: bool,
    /// Whether the only cause of that is a sign-out everywhere, which releases no VM.
    pub(crate) is_signed_out: bool,
}

struct State {
    client: Client,
    rentals: Rentals,
    vaults: Option<ClusterVaults>,
    workspaces: Informer<Workspace>,
    caches: Caches,
    queue: Queue<Key>,
    public_url: String,
    options: Options,
    controls: Controls,
}

impl State {
    /// Returns `None` if the account has been deleted, or if its Workspace names no DID.
    fn owner_of(&self, account: &str) -> Option<Owner> {
        let (_, workspace) = self.workspaces.store().indexed(ACCOUNT_INDEX, &ROOT.into(), account).pop()?;
        let is_deleted = workspace.metadata.deletion_timestamp.is_some();
        let is_suspended = workspace.denial().is_some() || is_deleted;
        let is_signed_out = workspace.denial() == Some(api::account::Denial::User) && !is_deleted;
        Some(Owner { did: workspace.did()?.parse().ok()?, is_suspended, is_signed_out })
    }

    fn account_of(&self, did: &Did) -> Option<Arc<str>> {
        let workspace = self.workspaces.store().get(&ObjectKey::new(ROOT, "", workspace_name(did.as_str())))?;
        workspace.spec.cluster.as_deref().map(Into::into)
    }

    fn contracts(&self) -> &Contracts {
        self.rentals.contracts()
    }

    fn repository(&self, account: &str, did: &Did) -> Repository<'_> {
        let writer = Writer { url: self.public_url.clone(), account: account.into() };
        Repository { contracts: self.contracts(), did: did.clone(), writer }
    }
}

#[async_trait]
impl Reconciler<Key> for State {
    async fn reconcile(&self, Key { account, target }: &Key) -> Result<Action, BoxError> {
        match target {
            Target::Object(kind, name) => reconcile::reconcile(self, account, *kind, name).await,
            Target::Record(uri) => import::reconcile_record(self, account, uri).await,
            Target::Collection => import::reconcile_collection(self, account).await,
        }
    }
}
