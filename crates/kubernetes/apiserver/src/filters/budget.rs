//! The budget filter: makes the account that a request addresses pay for the request's memory and for its response.
//!
//! Handlers charge the budget, so a request that is not authorized costs the account nothing.

use super::FilterChain;
use super::flow_control::is_long_running;
use crate::codec::Encoding;
use crate::concurrency::budget::request::RequestBudget;
use crate::endpoints::paths;
use crate::http_util::delivery::{self, Verb};
use crate::http_util::respond;
use crate::request::{ClusterScope, RequestInfo};
use apimachinery::status::ApiError;
use controller_runtime::{Body, CallBudget};
use http::Response;
use std::pin::Pin;

/// How a request is charged.
pub(super) struct Payer {
    budget: RequestBudget,
    verb: Verb,
    /// The encoding of an error response.
    encoding: Encoding,
}

impl FilterChain {
    /// Returns `None` for a request to a cluster without an account or to a public path, and for a stream from a Pod.
    /// `call` is set if another component has sent the request for one of its own calls.
    pub(super) async fn payer(
        &self,
        info: &RequestInfo,
        encoding: Encoding,
        call: Option<CallBudget>,
    ) -> Result<Option<Payer>, ApiError> {
        let verb = Verb::of(&info.verb);
        let is_exempt = paths::is_public(&info.path) || is_long_running(info) && verb != Verb::Watch;
        let budget = match &info.cluster {
            ClusterScope::One(cluster) if !is_exempt => self.storage().budget(cluster).await?,
            _ => None,
        };
        let budget = budget.map(|budget| RequestBudget::within_call(budget, verb == Verb::Delete, call));
        Ok(budget.map(|budget| Payer { budget, verb, encoding }))
    }
}

/// Runs a request with the budget of `payer`, and charges its response.
pub(super) async fn run(
    payer: Option<Payer>,
    request: Pin<&mut impl Future<Output = Result<Response<Body>, ApiError>>>,
) -> Result<Response<Body>, ApiError> {
    let Some(Payer { budget, verb, encoding }) = payer else { return request.await };
    let response = match budget.clone().scope(request).await {
        // An error can quote a large part of the request.
        Err(error) if delivery::is_charged_error(&error) => respond::status_error_in(encoding, &error),
        result => result?,
    };
    delivery::charge(&budget, verb, response)
}
