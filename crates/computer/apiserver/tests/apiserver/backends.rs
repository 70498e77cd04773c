//! What runs in a cluster, called through the server.

mod aggregation;
mod proxies;
mod stage;
