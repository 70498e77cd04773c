//! Limits the endpoints that are connected to a relay.

use std::collections::HashMap;
use std::fmt;
use std::net::IpAddr;
use std::sync::Arc;

use iroh_relay::server::{Access, AccessControl, ClientRequest, ConnectionId};
use parking_lot::Mutex;
use runtime::{KeyedRef, KeyedRefs, RefCounts};

use crate::EndpointId;

/// The request header in which the relay's accept loop passes the client's address, which iroh does not record.
pub(super) const ADDRESS_HEADER: &str = "x-relay-client-address";

/// Recognizes the endpoints of the server that hosts a relay.
#[derive(Clone)]
pub struct OwnEndpoints(Arc<dyn Fn(EndpointId) -> bool + Send + Sync>);

impl OwnEndpoints {
    /// `is_own` is called for each connection, and must not block.
    pub fn new(is_own: impl Fn(EndpointId) -> bool + Send + Sync + 'static) -> Self {
        Self(Arc::new(is_own))
    }
}

impl fmt::Debug for OwnEndpoints {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("OwnEndpoints").finish_non_exhaustive()
    }
}

/// Admits any endpoint within the limits.
#[derive(Debug)]
pub(super) struct ClientLimit {
    max_total: usize,
    max_per_address: usize,
    /// The endpoints that are always admitted.
    exempt: Option<OwnEndpoints>,
    by_address: KeyedRefs<Option<IpAddr>>,
    admitted: Mutex<HashMap<ConnectionId, KeyedRef<Option<IpAddr>>>>,
}

impl ClientLimit {
    pub(super) fn new(max_total: usize, max_per_address: usize, exempt: Option<OwnEndpoints>) -> Self {
        Self { max_total, max_per_address, exempt, by_address: KeyedRefs::default(), admitted: Mutex::default() }
    }
}

impl AccessControl for ClientLimit {
    async fn on_connect(&self, request: &ClientRequest) -> Access {
        if self.exempt.as_ref().is_some_and(|OwnEndpoints(is_own)| is_own(request.endpoint_id())) {
            return Access::Allow;
        }
        let address = request.headers().get(ADDRESS_HEADER).and_then(|value| value.to_str().ok()?.parse().ok());
        let is_allowed = |counts: RefCounts| counts.total < self.max_total && counts.of_key < self.max_per_address;
        let Some(permit) = self.by_address.try_acquire(address, is_allowed) else {
            return Access::Deny { reason: Some("the relay has too many clients".to_owned()) };
        };
        self.admitted.lock().insert(request.connection_id(), permit);
        Access::Allow
    }

    fn on_disconnect(&self, _endpoint: EndpointId, connection: ConnectionId) {
        self.admitted.lock().remove(&connection);
    }
}
