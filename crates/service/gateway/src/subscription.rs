//! `subscribeClusters`: a snapshot of an account's clusters and node claims, followed by their changes.
//!
//! This API method streams events over a WebSocket, in the AT Protocol's frame format. It lists and watches the
//! caller's Cluster objects and NodeClaims (one per node's machine). `nsid` is the method's full name, which a caller's
//! JWT must be issued for.

use crate::auth::{Access, Caller};
use crate::cluster::{ClusterName, Phase, name_of, ready_condition};
use crate::kubernetes::{Change, watch};
use crate::limits::Lease;
use crate::methods::{Input, datetime, omit_nulls};
use crate::service::Gateway;
use crate::websocket::{Source, Upgrade};
use crate::{Error, ErrorKind, Result};
use api::{Cluster, NodeClaim};
use atproto::Did;
use atproto::event_stream::Frame;
use axum::extract::ws::Message;
use axum::response::Response;
use bytes::Bytes;
use controller_runtime::ListOptions;
use futures_util::{StreamExt, stream};
use http::request::Parts;
use serde::Deserialize;
use serde_json::{Value, json};
use std::sync::Arc;
use tokio::sync::mpsc;

const MAX_QUEUED_EVENTS: usize = 512;

/// A message type such as `#cluster`, and its fields.
type Event = (&'static str, Value);

#[derive(Deserialize)]
struct Filter {
    name: Option<ClusterName>,
}

impl Filter {
    fn matches(&self, cluster: &str) -> bool {
        self.name.as_deref().is_none_or(|name| name == cluster)
    }
}

pub(crate) async fn serve(gateway: &Arc<Gateway>, mut parts: Parts, nsid: Option<&str>) -> Result<Response> {
    let upgrade = Upgrade::from_request(&mut parts).await?;
    let filter = Input::query(&parts).parse()?;
    let source = match Caller::authenticate(gateway, &parts, nsid, Access::Full).await {
        Ok(caller) => {
            let limit = gateway.options.limits.subscriptions_per_account;
            let _permit = caller.lease(&gateway.subscriptions, &caller.account.did, limit, "subscriptions")?;
            Subscriber { caller, filter, _permit }.start().await
        }
        Err(error) => Err(error),
    };
    Ok(upgrade.serve(source, |error| {
        Message::binary(Frame::error(&error.kind.name(), &error.message).encode().expect("strings can be encoded"))
    }))
}

struct Subscriber {
    caller: Caller,
    filter: Filter,
    _permit: Lease<Did>,
}

impl Subscriber {
    async fn start(self) -> Result<Source> {
        let (client, all) = (self.caller.workspace(), ListOptions::default());
        let (clusters, clusters_version) = client.resource::<Cluster>().list_versioned("", &all).await?;
        let (claims, claims_version) = client.resource::<NodeClaim>().list_versioned("", &all).await?;
        let mut snapshot = Vec::new();
        snapshot.extend(clusters.iter().flat_map(|cluster| self.cluster_events(cluster, Change::Listed)));
        snapshot.extend(claims.iter().filter_map(|claim| self.claim_event(claim, Change::Listed)));
        snapshot.push(("#info", json!({"name": "SnapshotComplete"})));

        // The charge for the lists ends with the first client, so the watches get their own.
        let client = self.caller.workspace();
        let (queue, mut changes) = mpsc::channel(MAX_QUEUED_EVENTS);
        let messages = stream::iter(snapshot).chain(stream::poll_fn(move |context| changes.poll_recv(context)));
        // This future runs the watches that fill the queue. It completes only with the error that ends the stream.
        let failure = Box::pin(async move {
            let on_cluster = |cluster: &Cluster, change| enqueue(&queue, self.cluster_events(cluster, change));
            let on_claim = |claim: &NodeClaim, change| enqueue(&queue, self.claim_event(claim, change));
            tokio::select! {
                Err(error) = watch(&client, clusters_version, on_cluster) => error,
                Err(error) = watch(&client, claims_version, on_claim) => error,
                error = self.caller.wait_for_access_end() => error,
            }
        });
        Ok(Source { messages: messages.map(encode).boxed(), failure })
    }

    fn may_read(&self, cluster_uid: Option<&str>) -> bool {
        self.caller.member.as_ref().is_none_or(|member| member.reaches(cluster_uid))
    }

    fn cluster_events(&self, cluster: &Cluster, change: Change) -> Vec<Event> {
        if !self.filter.matches(name_of(cluster)) || !self.may_read(cluster.metadata.uid.as_deref()) {
            return Vec::new();
        }
        let ready = ready_condition(cluster);
        let reason = ready.map(|ready| &ready.reason);
        let mut fields = self.caller.summary(cluster);
        fields["reason"] = json!(reason);
        fields["message"] = json!(ready.map(|ready| &ready.message));
        fields["nodes"] = cluster.status.nodes.unwrap_or(0).into();
        // The protocol reports each control plane component as a `#member`. Here, the API server is the only one.
        let member =
            json!({"cluster": name_of(cluster), "member": "apiserver", "phase": Phase::of(cluster), "reason": reason});
        vec![event("#cluster", fields, change), event("#member", member, change)]
    }

    fn claim_event(&self, claim: &NodeClaim, change: Change) -> Option<Event> {
        let cluster = claim.metadata.owner_references.iter().flatten().find(|owner| owner.kind == "Cluster");
        if !self.may_read(cluster.map(|cluster| cluster.uid.as_str())) {
            return None;
        }
        let rental = claim.status.rental.as_ref();
        let fields = json!({
            "cluster": claim.spec.cluster_name,
            "name": claim.metadata.name,
            "nodeName": claim.spec.node_name,
            "phase": claim.status.phase,
            "message": claim.status.message,
            "contractPhase": rental.map(contract_phase),
            "outcome": rental.and_then(|rental| rental.outcome.as_ref()),
            "bidder": rental.and_then(|rental| rental.winner.as_ref()),
        });
        self.filter.matches(&claim.spec.cluster_name).then(|| event("#nodeClaim", fields, change))
    }
}

/// Returns the protocol's name for the state of a VM that is rented from another host (the bidder). `Held` means that
/// the host has confirmed the rental and that it has not ended.
fn contract_phase(rental: &api::market::Rental) -> &'static str {
    match rental.outcome.as_deref() {
        Some("Complete") => "Released",
        Some(_) => "Failed",
        None if rental.steps.iter().any(|step| step.name == "Confirmed") => "Held",
        None => "Requesting",
    }
}

fn event(kind: &'static str, mut fields: Value, change: Change) -> Event {
    fields["time"] = datetime(jiff::Timestamp::now()).into();
    fields["snapshot"] = (change == Change::Listed).into();
    fields["deleted"] = (change == Change::Deleted).into();
    (kind, omit_nulls(fields))
}

fn enqueue(queue: &mpsc::Sender<Event>, events: impl IntoIterator<Item = Event>) -> Result<()> {
    let queued = events.into_iter().try_for_each(|event| queue.try_send(event));
    queued.map_err(|_| ErrorKind::ConsumerTooSlow.with(format!("{MAX_QUEUED_EVENTS} events are unread; connect again")))
}

fn encode((kind, fields): Event) -> Result<Bytes> {
    Frame::message(kind, &fields).and_then(|frame| frame.encode()).map(Bytes::from).map_err(Error::internal)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_full_queue_ends_the_subscription() {
        let (queue, _unread) = mpsc::channel(MAX_QUEUED_EVENTS);
        enqueue(&queue, vec![("#cluster", json!({})); 512]).unwrap();
        assert_eq!(enqueue(&queue, [("#cluster", json!({}))]).unwrap_err().kind, ErrorKind::ConsumerTooSlow);
    }
}
