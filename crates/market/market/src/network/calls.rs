//! Sends HTTP requests to a peer.
//!
//! A bidder's offering lists its addresses, each a ticket, a WebRTC listener or an HTTPS URL. A requester's records name
//! its callback: a URL, or `DID#service` for a URL in a DID document.

use super::{Network, pds_url};
use crate::{Error, ErrorKind, Repository, Result, unavailable};
use atproto::http::{Request, append_path, origin};
use atproto::{Did, Secret, Url};
use axum::body::Bytes;
use axum::http::{self, header};
use futures_util::FutureExt;
use market_protocol::outbox::Call;
use market_protocol::records::Offering;
use market_protocol::{Message, MessageKind, RecordUri, rkey, webrtc};
use serde_json::Value;
use std::time::Duration;
use tokio::time::timeout;

const MAX_RESPONSE_BYTES: usize = 64 << 10;
const MAX_ADDRESSES: usize = 4;
/// A process that has just started needs a moment to connect to its link relay.
const LINK_RELAY_TIMEOUT: Duration = Duration::from_secs(3);
const JSON: &str = "application/json";

enum Address {
    Iroh(links::Client),
    WebRtc(webrtc::Address),
    Https(Url),
}

/// The content of a POST request.
struct Post<'a> {
    sender: &'a Repository,
    kind: MessageKind,
    token: Secret,
    body: String,
}

impl Post<'_> {
    fn authorization(&self) -> String {
        format!("Bearer {}", self.token.expose())
    }
}

impl Network {
    /// Notifies a peer of a new record in the `sender`'s repository. Tries each address until the peer decides.
    pub async fn deliver(&self, sender: &Repository, call: &Call) -> Result<()> {
        let Some(method) = call.message.kind.method() else { return Ok(()) };
        let (addresses, token) = tokio::join!(self.recipient_addresses(call), self.service_token(sender, call, method));
        let post = Post { sender, kind: call.message.kind, token: token?, body: call.message.body().to_string() };
        let mut failures = Vec::new();
        let mut addresses = addresses?;
        addresses.retain(|address| !matches!(address, Address::WebRtc(listener) if listener.did != call.peer));
        // An open WebRTC connection means that the link has just failed, so the call does not wait for it again.
        if self.webrtc.dialer.is_connected(sender.did(), &call.peer) {
            addresses.sort_by_key(|address| !matches!(address, Address::WebRtc(_)));
        }
        let mut has_responded = false;
        for address in addresses {
            let is_webrtc = matches!(address, Address::WebRtc(_));
            // Signalling costs writes, and the peer would repeat its response.
            if is_webrtc && has_responded {
                continue;
            }
            let response = self.send(&address, &format!("/xrpc/{method}"), Some(&post)).await;
            has_responded |= response.is_ok();
            let failure = match response.map(|(status, body)| Message::parse_response(status, &body)) {
                // The peer's own text must not pass for a failure on this side.
                Ok(Err(error)) if error.is_unsent() => error.kind.error(format!("the peer replied: {error}")),
                Ok(Err(error)) if error.is_retryable() => error,
                Ok(decision) => return decision,
                Err(_) if matches!(address, Address::Iroh(_)) && self.is_link_relay_down() => {
                    Error::unsent(self.describe_link_relay_outage())
                }
                // A final error would withdraw the accept, although the bidder may still see that record in an event
                // stream.
                Err(error) if call.message.kind == MessageKind::Accept => unavailable(error),
                Err(error) => error,
            };
            failures.push((failure, is_webrtc));
        }
        // The error of another address is more specific than a missing WebRTC answer.
        let failure = failures.into_iter().max_by_key(|(error, is_webrtc)| (error.is_retryable(), !is_webrtc));
        let failure = failure.map(|(error, _)| error);
        Err(failure
            .unwrap_or_else(|| ErrorKind::Unavailable.error(format!("{} publishes no usable address", call.peer))))
    }

    /// Returns whether this host has link relays, and is connected to none of them.
    pub fn is_link_relay_down(&self) -> bool {
        let has_relays = |endpoint: &&links::Endpoint| !endpoint.options().relays.is_empty();
        self.endpoint.as_ref().filter(has_relays).is_some_and(|endpoint| endpoint.offline().now_or_never().is_some())
    }

    /// Fails unless this host is connected to one of its link relays, or has none.
    pub(super) async fn check_link_relay(&self) -> Result<()> {
        let Some(endpoint) = &self.endpoint else { return Ok(()) };
        let connected = timeout(LINK_RELAY_TIMEOUT, endpoint.online()).await;
        connected.map_err(|_| ErrorKind::Unavailable.error(self.describe_link_relay_outage()))
    }

    fn describe_link_relay_outage(&self) -> String {
        let relays = self.endpoint.iter().flat_map(|endpoint| &endpoint.options().relays);
        let relays: Vec<_> = relays.map(|relay| origin(relay)).collect();
        format!("this host cannot reach its own link relay {}", relays.join(", "))
    }

    /// Only the peer can reject a message, so a failure of the sender's own PDS is always retryable.
    async fn service_token(&self, sender: &Repository, call: &Call, method: &str) -> Result<Secret> {
        let audience = call.audience();
        let fetch = Box::pin(sender.service_token(&audience, method));
        let result = match call.message.kind {
            MessageKind::Rfp => self.invitations.tokens.get(format!("{} {audience}", sender.did()), fetch).await,
            _ => fetch.await,
        };
        let Err(error) = result else { return result };
        let pds = pds_url(&self.resolver, sender.did()).await.map(|url| format!(" {}", origin(&url)));
        Err(Error::unsent(format!("the account's own PDS{} issued no service token: {error}", pds.unwrap_or_default())))
    }

    /// Fetches the JSON Web Keys of a bidder's token issuer: over iroh if the bidder serves them there, else by URL.
    pub(crate) async fn issuer_keys(&self, bidder: &Did, issuer: &str) -> Result<Vec<Value>> {
        let offered = self.offered_addresses(&self.offering(bidder).await.unwrap_or_default());
        let mut locations = Vec::new();
        for address in offered.into_iter().filter(|address| matches!(address, Address::Iroh(_))) {
            locations.push((address, crate::TOKEN_KEYS_PATH));
        }
        locations.extend(issuer.parse().map(|url| (Address::Https(url), "/.well-known/keys")));
        let mut failures = Vec::new();
        for (address, path) in locations {
            match self.send(&address, path, None).await {
                Ok((status, mut body)) => match body.get_mut("keys").map(Value::take) {
                    Some(Value::Array(keys)) => return Ok(keys),
                    _ => failures.push(format!("the response (HTTP {status}) has no keys")),
                },
                Err(error) => failures.push(error.message),
            }
        }
        Err(ErrorKind::Unavailable.error(format!("cannot fetch the token keys of {bidder}: {}", failures.join("; "))))
    }

    /// Sends a request without effects to the first link of an offering. Any response is a success. Returns `None` if the
    /// offering has no link.
    pub(super) async fn call_over_link(&self, offering: &Offering) -> Option<Result<()>> {
        let link = self.offered_addresses(offering).into_iter().find(|address| matches!(address, Address::Iroh(_)))?;
        Some(match self.send(&link, crate::TOKEN_KEYS_PATH, None).await {
            Ok(_) => Ok(()),
            Err(_) if self.is_link_relay_down() => Err(ErrorKind::Unavailable.error(self.describe_link_relay_outage())),
            Err(error) => Err(error),
        })
    }

    async fn recipient_addresses(&self, call: &Call) -> Result<Vec<Address>> {
        let Some(callback) = &call.callback else {
            let fetch = Box::pin(self.offering(&call.peer));
            let offering = if call.message.kind == MessageKind::Rfp {
                self.invitations.offerings.get(format!("{} {}", call.message.reference.uri, call.peer), fetch).await
            } else {
                fetch.await
            };
            return Ok(self.offered_addresses(&offering?));
        };
        let url = match callback.split_once('#').and_then(|(did, name)| Some((did.parse::<Did>().ok()?, name))) {
            Some((did, name)) => {
                let document = self.resolver.resolve_did(&did).await.map_err(unavailable)?;
                // These are the service types that the market protocol defines for DID documents.
                ["PDRTempMarket", "PDRTempComputeEvent"].iter().find_map(|kind| document.service_endpoint(name, kind))
            }
            None => callback.parse().ok(),
        };
        Ok(url.map(Address::Https).into_iter().collect())
    }

    async fn offering(&self, bidder: &Did) -> Result<Offering> {
        let record = self.record(&RecordUri::new::<Offering>(bidder, rkey::singleton())).await?;
        Ok(record.and_then(|record| record.parse().ok()).unwrap_or_default())
    }

    fn offered_addresses(&self, offering: &Offering) -> Vec<Address> {
        let addresses = offering.preferred_endpoints().into_iter().filter_map(|offered| match offered.kind.as_str() {
            "iroh" => Some(Address::Iroh(self.endpoint.as_ref()?.client(offered.address.parse().ok()?))),
            "webrtc" => webrtc::Address::parse(&offered.address).map(Address::WebRtc),
            "https" => offered.address.parse().ok().map(Address::Https),
            _ => None,
        });
        addresses.take(MAX_ADDRESSES).collect()
    }

    /// Sends a GET or POST request. Returns the status and the body, which is null unless it is JSON.
    async fn send(&self, address: &Address, path: &str, post: Option<&Post<'_>>) -> Result<(u16, Value)> {
        let (status, body) = match address {
            Address::Iroh(client) => {
                let sending =
                    links::http::send(client, links::dumbpipe::ALPN, stream_request(path, post)?, MAX_RESPONSE_BYTES);
                let response = Box::pin(sending).await.map_err(unavailable)?;
                (response.status(), response.into_body())
            }
            Address::WebRtc(listener) => {
                let Some(&Post { sender, kind, .. }) = post else {
                    return Err(ErrorKind::InvalidRequest.error("a call over WebRTC needs an account"));
                };
                let sending =
                    self.send_over_webrtc(sender, listener, kind, stream_request(path, post)?, MAX_RESPONSE_BYTES);
                let response = sending.boxed().await?;
                (response.status(), response.into_body())
            }
            Address::Https(base) => {
                // A callback may already include the method's path.
                let url = if base.path().ends_with(path) { base.clone() } else { append_path(base, path) };
                let request = match post {
                    Some(post) => {
                        Request::post(url, JSON, post.body.clone()).header(header::AUTHORIZATION, post.authorization())
                    }
                    None => Request::get(url),
                };
                let request = request.max_response_bytes(MAX_RESPONSE_BYTES);
                let response = self.resolver.http().send(request).await.map_err(http_error)?;
                (response.status, response.body)
            }
        };
        Ok((status.as_u16(), serde_json::from_slice(&body).unwrap_or_default()))
    }
}

/// Builds the request for a link or a data channel.
fn stream_request(path: &str, post: Option<&Post<'_>>) -> Result<http::Request<Bytes>> {
    let request = match post {
        Some(post) => http::Request::post(path)
            .header(header::CONTENT_TYPE, JSON)
            .header(header::AUTHORIZATION, post.authorization())
            .body(Bytes::from(post.body.clone())),
        None => http::Request::get(path).body(Bytes::new()),
    };
    request.map_err(unavailable)
}

/// Converts a failed request. It is not retried if the HTTP client refused the URL, for example for a private address.
fn http_error(error: atproto::http::Error) -> Error {
    use atproto::http::ErrorKind::{Forbidden, UnsupportedUrl};
    if matches!(error.kind, Forbidden | UnsupportedUrl) {
        ErrorKind::InvalidRequest.error(error)
    } else {
        unavailable(error)
    }
}
