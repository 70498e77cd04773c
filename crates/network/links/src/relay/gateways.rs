//! The nodes that gateways have announced to a relay.

use std::collections::HashMap;
use std::time::{Duration, Instant};

use http::{Request, StatusCode};
use http_body_util::{BodyExt as _, Limited};
use hyper::body::Incoming;
use parking_lot::Mutex;

use super::announcement::{self, Claims, HEADER, MAX_BODY_BYTES};
use crate::EndpointId;
use crate::admission::ExpectedNodes;

/// How long an announcement is valid. Its sender repeats it much sooner.
const LIFETIME: Duration = Duration::from_secs(120);

#[derive(Debug, Default)]
pub(super) struct Gateways {
    /// The endpoints that the operator has admitted. A bidder among them announces nothing.
    ids: Vec<EndpointId>,
    /// By gateway and session. A replica that has just started, or has lost its store, cannot remove what the others expect.
    announcements: Mutex<HashMap<(EndpointId, u128), Announced>>,
}

#[derive(Debug)]
struct Announced {
    sender: EndpointId,
    sequence: u64,
    received: Instant,
    nodes: ExpectedNodes,
}

impl Gateways {
    pub(super) fn new(ids: Vec<EndpointId>) -> Self {
        Self { ids, announcements: Mutex::default() }
    }

    /// Whether `key` is admitted, or that of a replica or a node. `pass` is what its endpoint has presented.
    pub(super) fn expects(&self, key: EndpointId, pass: Option<&str>, now: Instant) -> bool {
        let pass = pass.map(announcement::listed_pass);
        let mut announcements = self.announcements.lock();
        announcements.retain(|_, announced| announced.is_valid(now));
        let mut is_expected = self.ids.contains(&key);
        for announced in announcements.values_mut() {
            if let Some(pass) = &pass {
                announced.nodes.use_pass(pass, key);
            }
            is_expected |= announced.sender == key || announced.nodes.contains(key);
        }
        is_expected
    }

    /// Handles an announcement, and returns the status of the response.
    pub(super) async fn receive(&self, request: Request<Incoming>) -> StatusCode {
        let (head, body) = request.into_parts();
        let mut body = Limited::new(body, MAX_BODY_BYTES);
        let header = head.headers.get(HEADER).and_then(|value| value.to_str().ok());
        let claims = match self.authorize(header.unwrap_or_default(), Instant::now()) {
            Ok(claims) => claims,
            Err(status) => {
                // With unread data, the close would reset the connection before the sender has the status.
                while let Some(Ok(_)) = body.frame().await {}
                return status;
            }
        };
        let Ok(body) = body.collect().await else { return StatusCode::BAD_REQUEST };
        let body = body.to_bytes();
        if !claims.covers(&body) {
            return StatusCode::BAD_REQUEST;
        }
        // Parsing a key takes a square root on the curve.
        match runtime::spawn_blocking(move || announcement::decode(&body)).await {
            Ok(nodes) => self.store(&claims, nodes, Instant::now()),
            Err(_) => return StatusCode::INTERNAL_SERVER_ERROR,
        }
        StatusCode::NO_CONTENT
    }

    /// Accepts each header once, so that an observer cannot repeat it.
    fn authorize(&self, header: &str, now: Instant) -> Result<Claims, StatusCode> {
        let claims = Claims::verify(header).map_err(|_| StatusCode::BAD_REQUEST)?;
        if !self.ids.contains(&claims.gateway) {
            return Err(StatusCode::FORBIDDEN);
        }
        let mut announcements = self.announcements.lock();
        announcements.retain(|_, announced| announced.is_valid(now));
        let new = || Announced { sender: claims.sender, sequence: 0, received: now, nodes: ExpectedNodes::default() };
        let announced = announcements.entry((claims.gateway, claims.session)).or_insert_with(new);
        if claims.sequence <= announced.sequence {
            return Err(StatusCode::CONFLICT);
        }
        announced.sequence = claims.sequence;
        Ok(claims)
    }

    /// Does nothing if the sender has begun a later announcement.
    fn store(&self, claims: &Claims, nodes: ExpectedNodes, now: Instant) {
        if let Some(announced) = self.announcements.lock().get_mut(&(claims.gateway, claims.session))
            && announced.sequence == claims.sequence
        {
            announced.received = now;
            announced.nodes.replace(nodes);
        }
    }
}

impl Announced {
    fn is_valid(&self, now: Instant) -> bool {
        now.saturating_duration_since(self.received) < LIFETIME
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::SecretKey;

    struct Fixture {
        key: SecretKey,
        gateways: Gateways,
        now: Instant,
    }

    impl Fixture {
        fn new() -> Self {
            let key = SecretKey::generate();
            Self { gateways: Gateways::new(vec![key.public()]), key, now: Instant::now() }
        }

        fn announce(&self, sender: EndpointId, session: u128, sequence: u64, body: &str) -> Result<(), StatusCode> {
            let header = Claims::new(self.key.public(), sender, session, sequence, body.as_bytes()).sign(&self.key);
            let claims = self.gateways.authorize(&header, self.now)?;
            self.gateways.store(&claims, announcement::decode(body.as_bytes()), self.now);
            Ok(())
        }

        fn expects(&self, key: EndpointId) -> bool {
            self.gateways.expects(key, None, self.now)
        }
    }

    fn new_ids<const COUNT: usize>() -> [EndpointId; COUNT] {
        [(); COUNT].map(|()| SecretKey::generate().public())
    }

    #[test]
    fn a_node_is_expected_while_any_replica_lists_it() {
        let mut fixture = Fixture::new();
        let [first, second, node, stranger] = new_ids();
        let with_node = format!("key {node}\n");
        fixture.announce(first, 1, 5, &with_node).unwrap();
        fixture.announce(second, 2, 1, "").unwrap();
        // A replica that has restarted knows no nodes at first.
        fixture.announce(first, 3, 1, "").unwrap();
        assert_eq!([first, second, node, stranger].map(|key| fixture.expects(key)), [true, true, true, false]);

        fixture.announce(first, 1, 6, "").unwrap();
        assert_eq!(fixture.announce(first, 1, 5, &with_node), Err(StatusCode::CONFLICT));
        assert!(!fixture.expects(node));

        fixture.now += LIFETIME;
        assert_eq!([first, fixture.key.public()].map(|key| fixture.expects(key)), [false, true]);
        fixture.announce(first, 1, 7, &with_node).unwrap();
        assert!(fixture.expects(node));
    }

    #[test]
    fn a_pass_admits_only_its_first_holder() {
        let fixture = Fixture::new();
        let [replica, node, observer] = new_ids();
        let listed = announcement::listed_pass("pass");
        let presents = |key, pass| fixture.gateways.expects(key, Some(pass), fixture.now);
        fixture.announce(replica, 1, 1, &format!("pass {listed}\n")).unwrap();
        assert!(!presents(observer, &listed));
        assert!(presents(node, "pass"));
        fixture.announce(replica, 1, 2, &format!("pass {listed}\n")).unwrap();
        assert_eq!([observer, node].map(|key| presents(key, "pass")), [false, true]);
    }

    #[test]
    fn another_gateway_announces_nothing() {
        let other = Fixture { key: SecretKey::generate(), ..Fixture::new() };
        let [replica] = new_ids();
        assert_eq!(other.announce(replica, 1, 1, ""), Err(StatusCode::FORBIDDEN));
        assert!(!other.expects(replica));
    }
}
