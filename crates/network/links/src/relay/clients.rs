//! Limits the endpoints that are connected to a relay.

use std::collections::HashMap;
use std::fmt;
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Instant;

use iroh_relay::server::{Access, AccessControl, ClientRequest, ConnectionId};
use parking_lot::Mutex;
use runtime::{KeyedRef, KeyedRefs, RefCounts};

use super::gateways::Gateways;
use crate::EndpointId;
use crate::admission::Admission;

/// The request header in which the relay's accept loop passes the client's address, which iroh does not record.
pub(super) const ADDRESS_HEADER: &str = "x-relay-client-address";
/// A node that reconnects may still have its former connection.
const EXTRA_CONNECTIONS_PER_NODE: usize = 2;
/// A public address with this many endpoints gets none of the reserved slots.
const MAX_CLIENTS_FOR_RESERVE: usize = 64;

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
    /// The last slots, which one stranger cannot fill.
    reserve: usize,
    /// The endpoints that are always admitted.
    exempt: Option<OwnEndpoints>,
    by_address: KeyedRefs<Option<IpAddr>>,
    admitted: Mutex<HashMap<ConnectionId, KeyedRef<Option<IpAddr>>>>,
    /// These two know the nodes that are admitted above the limits.
    admission: Option<Admission>,
    gateways: Arc<Gateways>,
    extra_by_node: KeyedRefs<EndpointId>,
    extra_connections: Mutex<HashMap<ConnectionId, KeyedRef<EndpointId>>>,
}

impl ClientLimit {
    pub(super) fn new(max_total: usize, max_per_address: usize, exempt: Option<OwnEndpoints>) -> Self {
        Self {
            max_total,
            max_per_address,
            reserve: 0,
            exempt,
            by_address: KeyedRefs::default(),
            admitted: Mutex::default(),
            admission: None,
            gateways: Arc::default(),
            extra_by_node: KeyedRefs::default(),
            extra_connections: Mutex::default(),
        }
    }

    pub(super) fn with_admission(self, admission: Option<Admission>) -> Self {
        Self { admission, ..self }
    }

    pub(super) fn with_gateways(self, gateways: Arc<Gateways>) -> Self {
        Self { gateways, ..self }
    }

    pub(super) fn with_reserve(self, reserve: usize) -> Self {
        Self { reserve, ..self }
    }

    fn is_expected(&self, key: EndpointId, pass: Option<&str>) -> bool {
        if let (Some(admission), Some(pass)) = (&self.admission, pass) {
            admission.use_pass(pass, key);
        }
        let is_announced = self.gateways.expects(key, pass, Instant::now());
        is_announced || self.admission.as_ref().is_some_and(|admission| admission.is_expected(key))
    }

    fn has_room(&self, address: Option<IpAddr>, of_address: usize, total: usize) -> bool {
        let may_use_reserve = of_address < MAX_CLIENTS_FOR_RESERVE || address.is_none_or(is_private);
        let max_total = if may_use_reserve { self.max_total } else { self.max_total - self.reserve };
        total < max_total && of_address < self.max_per_address
    }
}

/// Whether an address may be that of the operator's own host or proxy.
fn is_private(address: IpAddr) -> bool {
    match address {
        IpAddr::V4(_) => !address_guard::is_public(address),
        // Only the /64 is left, so the loopback address is `::`. Teredo, 6to4 and NAT64 clients are on the internet.
        IpAddr::V6(address) => address.is_unspecified() || address.is_unique_local() || address.is_unicast_link_local(),
    }
}

impl AccessControl for ClientLimit {
    async fn on_connect(&self, request: &ClientRequest) -> Access {
        if self.exempt.as_ref().is_some_and(|OwnEndpoints(is_own)| is_own(request.endpoint_id())) {
            return Access::Allow;
        }
        let address: Option<IpAddr> =
            request.headers().get(ADDRESS_HEADER).and_then(|value| value.to_str().ok()?.parse().ok());
        let is_allowed = |counts: RefCounts| self.has_room(address, counts.of_key, counts.total);
        if let Some(permit) = self.by_address.try_acquire(address, is_allowed) {
            self.admitted.lock().insert(request.connection_id(), permit);
            return Access::Allow;
        }
        let key = request.endpoint_id();
        if self.is_expected(key, request.auth_token().as_deref())
            && let Some(permit) =
                self.extra_by_node.try_acquire(key, |counts| counts.of_key < EXTRA_CONNECTIONS_PER_NODE)
        {
            self.extra_connections.lock().insert(request.connection_id(), permit);
            return Access::Allow;
        }
        Access::Deny { reason: Some("the relay has too many clients".to_owned()) }
    }

    fn on_disconnect(&self, _endpoint: EndpointId, connection: ConnectionId) {
        self.admitted.lock().remove(&connection);
        self.extra_connections.lock().remove(&connection);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn one_public_address_cannot_fill_the_reserve() {
        let limit = ClientLimit::new(400, usize::MAX, None).with_reserve(100);
        for (address, of_address, total, expected) in [
            ("192.0.2.1", 299, 299, true),
            ("192.0.2.1", 300, 300, false),
            ("2001:db8::", 64, 300, false),
            ("2001:0:c000:201::", 64, 300, false),
            ("2002:c000:201::", 64, 300, false),
            ("64:ff9b::", 64, 300, false),
            ("::", 399, 399, true),
            ("fd00::", 399, 399, true),
            ("192.0.2.2", 63, 399, true),
            ("192.0.2.2", 0, 400, false),
            ("127.0.0.1", 399, 399, true),
            ("10.0.0.1", 399, 399, true),
            ("10.0.0.1", 400, 400, false),
        ] {
            let has_room = limit.has_room(Some(address.parse().unwrap()), of_address, total);
            assert_eq!(has_room, expected, "{address} with {of_address} of {total}");
        }
    }
}
