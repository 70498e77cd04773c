//! One connection of a front: waits for an instance that listens, then passes bytes until an end or the drain's.

use super::Limits;
use std::net::SocketAddr;
use std::time::Duration;
use tokio::io::copy_bidirectional;
use tokio::net::TcpStream;
use tokio::sync::watch;

/// Between tries to reach an instance that does not listen.
const PAUSE: Duration = Duration::from_millis(20);

/// Where connections are led.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Lead(Option<SocketAddr>);

impl Lead {
    pub(super) fn to(backend: SocketAddr) -> Self {
        Self(Some(backend))
    }

    pub(super) fn address(self) -> Option<SocketAddr> {
        self.0
    }

    /// There is no route any more.
    pub(super) fn nowhere() -> Self {
        Self(None)
    }
}

/// Serves one client.
pub(super) async fn pass(mut client: TcpStream, mut lead: watch::Receiver<Lead>, limits: Limits) {
    let Ok(Some((mut instance, address))) = tokio::time::timeout(limits.wait, reach(&mut lead)).await else { return };
    // Small messages are not held back; where that cannot be had, they are only slower.
    let _ = (client.set_nodelay(true), instance.set_nodelay(true));
    tokio::select! {
        _ = copy_bidirectional(&mut client, &mut instance) => {}
        () = left(lead, address, limits.drain) => {}
    }
}

/// A connection to wherever the route leads once somebody listens there.
async fn reach(lead: &mut watch::Receiver<Lead>) -> Option<(TcpStream, SocketAddr)> {
    loop {
        let Lead(Some(address)) = *lead.borrow_and_update() else { return None };
        tokio::select! {
            connected = TcpStream::connect(address) => match connected {
                Ok(instance) => return Some((instance, address)),
                Err(_) => tokio::time::sleep(PAUSE).await,
            },
            changed = lead.changed() => changed.ok()?,
        }
    }
}

/// Returns when the route has led elsewhere for as long as the drain, without a break.
async fn left(mut lead: watch::Receiver<Lead>, address: SocketAddr, drain: Duration) {
    let here = Lead::to(address);
    loop {
        if lead.wait_for(|lead| *lead != here).await.is_err() {
            return; // The front itself is ending, after its own drain.
        }
        match tokio::time::timeout(drain, lead.wait_for(|lead| *lead == here)).await {
            Ok(Ok(_)) => {}
            _ => return,
        }
    }
}
