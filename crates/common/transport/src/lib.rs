//! The network code that all components share. `clippy.toml` bans the raw forms that it replaces.
//!
//! | Module | Cargo feature | Content |
//! | --- | --- | --- |
//! | `blocking` | none | Deadlines and an HTTP client for programs without an async runtime |
//! | `tcp` | `tcp` | The accept loop, and copying between connections |
//! | `drain` | `tcp`, and `http1` for HTTP connections | Stopping the servers of a process without failing a request |
//! | `roots` | `tls` | The policy for trust roots |
//! | `tls` | `tls` | Client and server configurations, and handshakes |
//! | `key_pair` | `tls` | Certificates and keys that a tenant or the operator supplies |
//! | `certificates` | `tls` | Certificates that a server obtains while it runs |
//! | `http1` | `http1` | HTTP/1.1 requests over a connection that the caller has opened |
//! | `http_server` | `http1` | The limits of HTTP/1 and HTTP/2 servers, and their graceful shutdown |
//! | `proxy` | `http1` | Hop-by-hop headers, forwarding headers and protocol upgrades |
//! | `owners` | `owners` | Forwarding of requests and connections to the replica that owns a cluster |
//! | `http_client` | `reqwest` | Pooled HTTP clients |
//!
//! Outside `http_server`, the caller sets the limits and timeouts. It also decides which addresses it may connect to.
//!
//! ```no_run
//! use transport::{http_client, roots, tcp, tls};
//! # use std::{sync::Arc, time::Duration};
//! # async fn example(ca_pem: &[u8], listener: tokio::net::TcpListener, config: Arc<rustls::ServerConfig>)
//! # -> Result<(), runtime::BoxError> {
//! // A client for a public service that also trusts a private CA.
//! let mut trusted = roots::public();
//! trusted.add_parsable_certificates(tls::certificates(ca_pem)?);
//! let client = http_client::builder(tls::client(trusted)).timeout(Duration::from_secs(30)).build()?;
//!
//! // A server that handles each connection in a task.
//! let serve = tcp::Acceptor::new(&listener, "the example").serve(|stream, _peer| {
//!     tls::accept(Some(config.clone()), stream, Duration::from_secs(10))
//! });
//! match serve.await {}
//! # }
//! ```

pub mod blocking;
#[cfg(feature = "tls")]
pub mod certificates;
#[cfg(feature = "tcp")]
pub mod drain;
#[cfg(feature = "http1")]
pub mod http1;
#[cfg(feature = "reqwest")]
pub mod http_client;
#[cfg(feature = "http1")]
pub mod http_server;
#[cfg(feature = "tls")]
pub mod key_pair;
#[cfg(feature = "owners")]
pub mod owners;
#[cfg(feature = "http1")]
pub mod proxy;
#[cfg(feature = "tls")]
pub mod roots;
#[cfg(feature = "tcp")]
pub mod tcp;
#[cfg(feature = "tls")]
pub mod tls;
