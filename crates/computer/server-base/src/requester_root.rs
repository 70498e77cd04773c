//! Passes the live fields of the MarketRequester to the components that both a gateway and a requester run.

use applications::{MarketRequesterSpec, Root, Runtime, Setting, names};
use atproto::{AtIdentifier, Did};
use market::{Network, Sources};
use runtime::{BoxError, TaskSet, error_chain};
use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::{Mutex, watch};

/// Returns the MarketRequester with its current settings.
pub fn current_root(application: &Runtime) -> MarketRequesterSpec {
    let mut roots = application.roots().into_iter();
    roots.find_map(|root| if let Root::Requester(root) = root { Some(root) } else { None }).unwrap_or_default()
}

/// Passes `spec.sources` to `network` now, and after each change until `tasks` shuts down. The result has the cause while
/// a bidder is left out.
pub async fn follow_sources(
    application: &Runtime,
    network: &Network,
    tasks: &mut TaskSet,
) -> watch::Receiver<Option<String>> {
    let (omission, last_omission) = watch::channel(None);
    let Some(component) = application.component(names::REQUESTER) else { return last_omission };
    let updater = Arc::new(SourceUpdater {
        application: application.clone(),
        network: network.clone(),
        dids: Mutex::default(),
        omission,
    });
    // Another account's handle must not keep the server from starting. The task repeats a failure, and reports it.
    let _ = updater.update().await;
    component.follow(tasks, move |_| {
        let updater = updater.clone();
        async move { updater.update().await }
    });
    last_omission
}

struct SourceUpdater {
    application: Runtime,
    network: Network,
    /// The DID of each listed bidder. A handle is resolved once while it stays in the list.
    dids: Mutex<HashMap<AtIdentifier, Did>>,
    omission: watch::Sender<Option<String>>,
}

impl SourceUpdater {
    /// Applies the sources. Fails afterwards if a bidder was left out, because its handle could not be resolved.
    async fn update(&self) -> Result<(), BoxError> {
        let mut dids = self.dids.lock().await;
        let sources = current_root(&self.application).sources.unwrap_or_default();
        dids.retain(|account, _| sources.bidders.contains(account));
        let mut result: Result<(), BoxError> = Ok(());
        for account in &sources.bidders {
            if dids.contains_key(account) {
                continue;
            }
            match self.resolve(account).await {
                Ok(did) => drop(dids.insert(account.clone(), did)),
                Err(error) => result = Err(error),
            }
        }
        let bidders = sources.bidders.iter().filter_map(|account| dids.get(account).cloned()).collect();
        self.network.set_sources(Sources::new(sources.relays, sources.jetstreams, bidders));
        self.omission.send_replace(result.as_ref().err().map(ToString::to_string));
        result
    }

    async fn resolve(&self, account: &AtIdentifier) -> Result<Did, BoxError> {
        if let AtIdentifier::Did(did) = account {
            return Ok(did.clone());
        }
        let identity = self.network.resolver().resolve(account).await.map_err(|error| {
            let cause = error_chain(&error);
            format!("cannot resolve the bidder {account}, so it is not invited; correct it or use its DID: {cause}")
        })?;
        Ok(identity.did)
    }
}

/// Applies the Component `infra` now, and after each change until `tasks` shuts down. The controller's informers must
/// not have started yet, or it could rent a VM although it is suspended.
pub async fn follow_infra(application: &Runtime, controller: infra::Handle, tasks: &mut TaskSet) {
    let Some(component) = application.component(names::INFRA) else { return };
    controller.set_suspended(component.spec().suspend).await;
    component.follow(tasks, move |spec| {
        let controller = controller.clone();
        async move {
            controller.set_poll_interval(Setting::POLL_INTERVAL.get(&spec).map(Duration::from_secs));
            controller.set_suspended(spec.suspend).await;
            Ok(())
        }
    });
}
