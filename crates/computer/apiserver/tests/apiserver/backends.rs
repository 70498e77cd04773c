//! Requests that the API server forwards to workloads: aggregated APIs and proxies.

mod aggregation;
mod fixture;
mod proxies;
