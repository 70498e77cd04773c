//! Events for what users do through other servers of the same process.

use std::net::IpAddr;

/// A finished HTTP request to another server, such as the gateway. See [`Server::audit`](crate::Server::audit).
#[derive(Clone, Debug)]
pub struct Action {
    /// The authenticated user.
    pub user: String,
    /// The request's method.
    pub method: http::Method,
    /// The request's path, without its query.
    pub path: String,
    /// The client's address.
    pub address: Option<IpAddr>,
    /// The response's status code.
    pub code: u16,
    /// The parameters that name what the request acted on. They must hold no credential.
    pub target: Vec<(&'static str, String)>,
}

impl Action {
    /// Creates an action without an address or a target.
    pub fn new(user: String, method: http::Method, path: String, code: u16) -> Self {
        Self { user, method, path, address: None, code, target: Vec::new() }
    }
}
