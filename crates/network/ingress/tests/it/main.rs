//! Tests the proxy over real sockets, with an in-memory API server and in-process applications in place of Pods.

mod copies;
mod fixture;
mod http_routes;
mod https;
mod private;
mod protocols;
mod replicas;
mod restrictions;
mod routing;
mod tenants;
mod waking;
