//! Requests that the API server forwards to workloads: aggregated APIs and proxies.

mod aggregation;
pub(crate) mod fixture;
mod proxies;
