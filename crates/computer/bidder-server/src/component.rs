//! Connects the bidder, which rents out this host's VMs, to its MarketBidder object and the Component rendered from it.

use super::{Account, Config};
use anyhow::{Context, Result};
use applications::{
    BidderIdentity, BidderProfile, BidderSettings, ComponentHandle, ComponentSpec, Health, MarketBidderSpec, Root,
    Setting,
};
use bidder::{Bidder, IDENTITY_NAME, Phase, Status, Tuning};
use controller_runtime::Client;
use market::{Kind, Table};
use market_protocol::records::{Policy, Resources};
use runtime::{BackoffOptions, TaskPolicy, TaskSet};
use std::sync::Arc;
use std::time::Duration;

/// Returns the MarketBidder that `config` defines.
pub(super) async fn root(config: &Config, client: &Client) -> Result<Root> {
    let (identity, listen) = match &config.identity.account {
        Account::Local(local) => (BidderIdentity::LocalRepository, Some(local.listen.to_string())),
        Account::Password { .. } => (BidderIdentity::Password, None),
        Account::OAuth { sign_in_port, .. } => {
            (BidderIdentity::OAuth, sign_in_port.map(|port| format!("127.0.0.1:{port}")))
        }
    };
    // Older versions stored a suspension only in the MarketIdentity. It matters only if no MarketBidder exists yet.
    let stored = Table::<Status>::new(client.clone(), Kind::MarketIdentity).get(IDENTITY_NAME).await?;
    Ok(Root::Bidder(MarketBidderSpec {
        suspend: stored.is_some_and(|stored| stored.state.suspended),
        disabled_links: Vec::new(),
        settings: BidderSettings { capacity: config.capacity.into(), policy: (&config.policy).into() },
        profile: BidderProfile { identity, listen },
    }))
}

/// Returns the options with which to start the bidder.
pub(super) fn options(spec: &ComponentSpec, guest_url: String) -> Result<bidder::Options> {
    let (capacity, policy) = settings(spec)?;
    let mut options = bidder::Options::new(capacity, guest_url);
    options.policy = policy;
    options.suspended = Some(spec.suspend);
    Ok(options)
}

fn settings(spec: &ComponentSpec) -> Result<(Resources, Policy)> {
    let settings = spec.bidder.as_ref().context("the Component has no bidder settings")?;
    Ok((settings.capacity.into(), settings.policy.load().context("invalid spec.policy of the MarketBidder")?))
}

fn tuning(spec: &ComponentSpec) -> Tuning {
    Tuning {
        heartbeat_interval: Setting::HEARTBEAT_INTERVAL.get(spec).map(Duration::from_secs),
        max_open_bids: Setting::MAX_OPEN_BIDS.get(spec).and_then(|count| count.try_into().ok()),
    }
}

/// Applies each change of the Component to the bidder, and reports the bidder's health.
pub(super) fn connect(component: &ComponentHandle, bidder: &Arc<Bidder>, tasks: &mut TaskSet) {
    let task_bidder = bidder.clone();
    component.follow(tasks, move |spec| {
        let bidder = task_bidder.clone();
        async move {
            let (capacity, policy) = settings(&spec)?;
            bidder.tune(tuning(&spec)).await;
            Ok(bidder.configure(capacity, policy, spec.suspend).await?)
        }
    });
    component.report_health(Health::Starting);
    let (component, status, shutdown) = (component.clone(), bidder.watch_status(), tasks.shutdown().clone());
    tasks.spawn("bidder health", TaskPolicy::Restart(BackoffOptions::default()), move || {
        let (component, mut status, shutdown) = (component.clone(), status.clone(), shutdown.clone());
        async move {
            loop {
                let health = health(&status.borrow_and_update());
                component.report_health(health);
                let Some(Ok(())) = shutdown.unless_triggered(status.changed()).await else { return Ok(()) };
            }
        }
    });
}

fn health(status: &Status) -> Health {
    match status.phase {
        Phase::Starting => Health::Starting,
        Phase::Ready | Phase::Suspended => Health::Running,
        Phase::SignInRequired | Phase::Unavailable => Health::Degraded(status.message.clone()),
    }
}
