//! The HTTP transport for pulls by the node itself. It uses hyper directly to keep the agent small.

mod http;
mod resolver;

#[cfg(test)]
mod tests;

pub(super) use http::HttpTransport;
