//! Tests that the other replicas reach a starting replica at its address, before it receives shards.

use anyhow::{Result, bail};
use async_trait::async_trait;
use replicas::{Admission, Member, Phase, Requirement};
use runtime::{BoxError, TaskSet, error_chain};
use serde::{Deserialize, Serialize};
use server_base::peers::Peers;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;
use tokio::time::timeout;

/// Responds with the name of the replica.
const NAME_SERVICE: &str = "name";
/// Takes a [`Target`], and responds with the cause if the replica cannot reach it.
const CALL_BACK_SERVICE: &str = "call-back";
const NAME_TIMEOUT: Duration = Duration::from_secs(5);
/// The services of a replica are closed while it hands over to its next process.
const GRACE_PERIOD: Duration = Duration::from_secs(5);
const FIX: &str = "Pass --listen or --replica-address with an address that all replicas reach, and open its port. To \
                   start nevertheless, add --skip-replica-check address";

/// A replica, and the address that should lead to it.
#[derive(Serialize, Deserialize)]
pub(super) struct Target {
    pub(super) name: String,
    pub(super) address: String,
}

impl Target {
    async fn reach(&self, peers: &Peers) -> Result<(), BoxError> {
        let name = timeout(NAME_TIMEOUT, peers.call(&self.address, NAME_SERVICE, &[])).await??;
        if name != self.name.as_bytes() {
            return Err(format!("the address leads to the replica {}", name.escape_ascii()).into());
        }
        Ok(())
    }
}

/// Answers the tests of starting replicas.
pub(super) fn serve(peers: &Peers, name: &str, tasks: &TaskSet) {
    let name = name.as_bytes().to_vec();
    peers.serve_calls(NAME_SERVICE, tasks, move |_| std::future::ready(Ok(name.clone())));
    let caller = peers.clone();
    peers.serve_calls(CALL_BACK_SERVICE, tasks, move |request| {
        let peers = caller.clone();
        async move {
            let target: Target = serde_json::from_slice(&request)?;
            let failure = target.reach(&peers).await.err().map(|error| error_chain(&*error));
            Ok(serde_json::to_vec(&failure)?)
        }
    });
}

/// Requires that one running replica reaches `own`. If none is running and `is_explicit`, this replica must reach
/// itself. A default address may be unusable on a server that never gets a second replica.
pub(super) async fn check(admission: &mut Admission, peers: &Peers, own: &Target, is_explicit: bool) -> Result<()> {
    let requirement = Reachable { peers, own, is_confirmed: AtomicBool::new(false) };
    admission.require(&requirement).await?;
    if is_explicit
        && !requirement.is_confirmed.into_inner()
        && let Err(error) = own.reach(peers).await
    {
        bail!("this replica cannot reach itself at {}: {}. {FIX}", own.address, error_chain(&*error));
    }
    Ok(())
}

struct Reachable<'a> {
    peers: &'a Peers,
    own: &'a Target,
    /// One confirmation suffices, so that a replica with a broken network cannot keep the others from starting.
    is_confirmed: AtomicBool,
}

impl Reachable<'_> {
    /// Returns the cause if `other` cannot reach this replica. Fails if this replica cannot reach `other`.
    async fn request_call(&self, other: &Target) -> Result<Option<String>, BoxError> {
        other.reach(self.peers).await?;
        let request = serde_json::to_vec(self.own)?;
        let response = self.peers.call(&other.address, CALL_BACK_SERVICE, &request).await?;
        Ok(serde_json::from_slice(&response)?)
    }
}

#[async_trait]
impl Requirement for Reachable<'_> {
    async fn violation(&self, name: &str, member: &Member) -> Option<String> {
        if member.phase != Phase::Ready || self.is_confirmed.load(Ordering::Relaxed) {
            return None;
        }
        let other = Target { name: name.to_owned(), address: member.address.clone() };
        match self.request_call(&other).await {
            Ok(None) => {
                self.is_confirmed.store(true, Ordering::Relaxed);
                None
            }
            Ok(Some(cause)) => Some(format!("it cannot reach this replica at {}: {cause}. {FIX}", self.own.address)),
            Err(error) => {
                Some(format!("this replica cannot reach it at {}: {}. {FIX}", other.address, error_chain(&*error)))
            }
        }
    }

    fn grace_period(&self) -> Duration {
        GRACE_PERIOD
    }
}
