//! AT Protocol client: account lookup, HTTP API calls (XRPC), JWTs for calls between services, and OAuth.
//!
//! Every request goes through an [`HttpClient`], which refuses private addresses unless the operator allows them. The
//! crate has no default servers: a [`Resolver`] needs the URL of a PLC directory.
//!
//! `docs/glossary.md` defines the terms.

pub mod data;
pub mod datetime;
pub mod event_stream;
pub mod http;
pub mod identity;
pub mod jwt;
pub mod keys;
pub mod oauth;
pub mod rate_limit;
mod secret;
pub mod service_auth;
mod stored_messages;
mod syntax;
pub mod xrpc;

pub use self::http::{HttpClient, HttpOptions};
pub use address_guard::Network;
pub use identity::{DidDocument, HandleResolution, Identity, ResolveError, Resolver, ResolverOptions};
pub use keys::{Curve, PublicKey, SigningKey};
pub use secret::{Secret, random_bytes, random_token, sha256, sha256_base64url};
pub use syntax::{AtIdentifier, AtUri, CidString, Did, Handle, Nsid, RecordKey, SyntaxError, Tid};
pub use url::Url;
