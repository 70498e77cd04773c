//! The load shedding filter: refuses excess requests of tenants during an overload, before they read the store.
//!
//! It runs before authentication, so it attributes a request to the user who first authenticated on its connection.

use super::{Caller, FilterChain};
use crate::auth::authentication::Peer;
use crate::auth::authorization::node::USER_PREFIX;
use crate::concurrency::limiter::{FlowKey, tenant_of};
use crate::concurrency::shedding::Admitted;
use crate::endpoints::paths::is_health;
use crate::request::{ParsedRequest, ROOT_CLUSTER};
use apimachinery::status::ApiError;
use std::time::Instant;

const RETRY_AFTER_SECONDS: u32 = 2;

impl FilterChain {
    /// Returns a guard if the request counts toward a limit. A connection's first request never does, because its user
    /// may be exempt.
    ///
    /// # Errors
    /// 429 if the server is overloaded and has no room for the request.
    pub(super) fn shed_load(
        &self,
        caller: Caller<'_>,
        parsed: &ParsedRequest,
    ) -> Result<Option<Admitted<'_>>, ApiError> {
        let Some(flow) = caller.peer().and_then(Peer::flow) else { return Ok(None) };
        let shedder = self.storage().shedder();
        let Some(limit) = shedder.limit(Instant::now()) else { return Ok(None) };
        if is_exempt(flow, &parsed.clone().resolve(ROOT_CLUSTER).path) {
            return Ok(None);
        }
        match shedder.admit(limit, tenant_of(&flow.cluster)) {
            Some(admitted) => Ok(Some(admitted)),
            None => Err(ApiError::too_many_requests("the server is overloaded; try again later", RETRY_AFTER_SECONDS)),
        }
    }
}

/// The operator, nodes, health checks and metrics are never refused.
fn is_exempt(flow: &FlowKey, path: &str) -> bool {
    flow.cluster == ROOT_CLUSTER || flow.user.starts_with(USER_PREFIX) || is_health(path) || path == "/metrics"
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_ordinary_requests_of_tenants_are_shed() {
        let flow = |cluster: &str, user: &str| FlowKey { cluster: cluster.to_owned(), user: user.to_owned() };
        assert!(!is_exempt(&flow("shop", "admin"), "/api/v1/pods"));
        assert!(is_exempt(&flow(ROOT_CLUSTER, "admin"), "/api/v1/pods"));
        assert!(is_exempt(&flow("shop", "system:node:a"), "/api/v1/pods"));
        assert!(is_exempt(&flow("shop", "admin"), "/readyz"));
        assert!(is_exempt(&flow("shop", "admin"), "/metrics"));
    }
}
