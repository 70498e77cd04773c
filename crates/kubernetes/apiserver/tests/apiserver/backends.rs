//! Requests that the API server forwards to workloads: aggregated APIs, proxies and webhooks.

mod aggregation;
pub(crate) mod fixture;
mod proxies;
mod webhooks;
