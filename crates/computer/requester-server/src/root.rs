//! Describes the requester as a MarketRequester, and applies the operator's edits of that object.

use super::Config;
use anyhow::{Context, Result};
use apimachinery::definition::GroupResource;
use apimachinery::status::ApiError;
use apiserver::registry::{Strategy, WriteContext};
use applications::{
    ComponentHandle, MarketRequesterSpec, MarketSources, RequesterProfile, RequesterSettings, Root, Runtime, names,
};
use async_trait::async_trait;
use atproto::Did;
use rental::Rentals;
use runtime::TaskSet;
use serde_json::Value;
use server_base::requester_root::current_root;

/// The fields of the spec that apply only to a gateway, which also rents nodes.
const GATEWAY_FIELDS: [&str; 4] = ["gracePeriodSeconds", "bidderCooldownSeconds", "defaultNodeProvider", "profile"];

/// Returns the root as the flags define it. `bidders` are the DIDs of the configured bidders.
pub(super) fn declare(config: &Config, bidders: &[Did]) -> Result<Root> {
    let bid_window = market_protocol::requester::Options::default().bid_window;
    let bid_window_seconds = bid_window.as_secs().try_into().context("invalid bid window")?;
    Ok(Root::Requester(MarketRequesterSpec {
        sources: Some(MarketSources {
            relays: config.relays.clone(),
            jetstreams: config.jetstreams.clone(),
            bidders: bidders.iter().cloned().map(Into::into).collect(),
        }),
        max_vms_per_account: Some(config.rentals.max_per_account.try_into().unwrap_or(u32::MAX)),
        profile: RequesterProfile { bid_window_seconds, ..RequesterProfile::default() },
        // The kind requires a positive value, although no node uses it.
        settings: RequesterSettings { grace_period_seconds: 1, ..RequesterSettings::default() },
        ..MarketRequesterSpec::default()
    }))
}

pub(super) fn component(application: &Runtime) -> Result<ComponentHandle> {
    application.component(names::REQUESTER).context("the MarketRequester has no requester Component")
}

/// Applies the suspension and the limit on VMs now, and after each change until `tasks` shuts down.
pub(super) fn follow(application: &Runtime, rentals: Rentals, tasks: &mut TaskSet) -> Result<()> {
    let component = component(application)?;
    let application = application.clone();
    let apply = move |is_suspended: bool| {
        rentals.set_suspended(is_suspended);
        if let Some(limit) = current_root(&application).max_vms_per_account {
            rentals.set_max_per_account(limit as usize);
        }
    };
    apply(component.spec().suspend);
    component.follow(tasks, move |spec| {
        apply(spec.suspend);
        std::future::ready(Ok(()))
    });
    Ok(())
}

/// Rejects the edits of the MarketRequester that would have no effect.
#[derive(Debug)]
pub(super) struct RootRules;

#[async_trait]
impl Strategy for RootRules {
    fn applies_to(&self, resource: &GroupResource) -> bool {
        *resource == GroupResource { group: applications::GROUP.into(), resource: "marketrequesters".into() }
    }

    async fn admit_update(&self, context: &mut WriteContext<'_>, old: &Value, new: &mut Value) -> Result<(), ApiError> {
        if context.user.in_group(apiserver::GROUP_CONTROLLERS) {
            return Ok(());
        }
        for field in GATEWAY_FIELDS {
            if old["spec"][field] != new["spec"][field] {
                let reason = format!("spec.{field} can be set only on a gateway; this requester rents no nodes");
                return Err(context.forbidden(new, &reason));
            }
        }
        Ok(())
    }
}
