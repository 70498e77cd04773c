//! Reads the public data of AT Protocol accounts.
//!
//! Peers choose the URLs, so every request goes through the resolver's HTTP client, which refuses private addresses.

mod account_status;
mod calls;
mod discovery;
mod invitations;
mod probes;
mod reads;
mod relays;
mod sources;
pub(crate) mod traffic;

pub use account_status::AccountStatus;
pub(crate) use discovery::Search;
pub use probes::BidderProbe;
pub(crate) use reads::Reads;
pub use relays::RelayRegistration;
pub use sources::Sources;

use crate::call_error::CallError;
use crate::{ErrorKind, Result, unavailable};
use atproto::xrpc::{self, Call};
use atproto::{Did, DidDocument, ResolveError, Resolver, http};
use market_protocol::records::{Accept, Association};
use market_protocol::{Facts, Record, RecordUri};
use serde::Deserialize;
use std::ops::ControlFlow;
use std::sync::Arc;
use tokio::sync::watch;

/// Exceeds the largest valid record, with room for a less compact JSON encoding.
const MAX_RECORD_RESPONSE_BYTES: usize = 256 << 10;
const RECORDS_PER_PAGE: usize = 100;
const MAX_PAGE_BYTES: usize = 4 << 20;
const MAX_PAGES: usize = 100;

/// A client for other accounts' records and for the market's peers. Clones share connections.
#[derive(Clone)]
pub struct Network {
    resolver: Resolver,
    own_relay: Option<Arc<(atproto::Url, atproto::HttpClient)>>,
    endpoint: Option<links::Endpoint>,
    pub(crate) webrtc: Arc<crate::webrtc::WebRtc>,
    directory: Arc<discovery::Directory>,
    invitations: Arc<invitations::InvitationCache>,
    pub(crate) traffic: Arc<traffic::Traffic>,
    sources: watch::Sender<Option<Sources>>,
}

impl Network {
    /// Creates a client. Without a link `endpoint`, it can call peers only over WebRTC and HTTPS.
    pub fn new(resolver: Resolver, endpoint: Option<links::Endpoint>) -> Self {
        Self {
            resolver,
            own_relay: None,
            endpoint,
            webrtc: Arc::default(),
            directory: Arc::default(),
            invitations: Arc::default(),
            traffic: Arc::default(),
            sources: watch::Sender::default(),
        }
    }

    /// Returns the ticket of the link endpoint, if there is one.
    pub fn link_ticket(&self) -> Option<links::Ticket> {
        self.endpoint.as_ref().map(links::Endpoint::ticket)
    }

    /// Returns the resolver.
    pub fn resolver(&self) -> &Resolver {
        &self.resolver
    }

    /// Returns the private networks that WebRTC connections may reach: those in the guard of the link endpoint.
    pub fn allowed_networks(&self) -> Vec<atproto::Network> {
        self.endpoint.as_ref().and_then(|endpoint| endpoint.options().guard.clone()).unwrap_or_default()
    }

    /// Reads a record, without a cache. Returns `None` only if the PDS confirms its absence or the DID was deleted.
    ///
    /// Fails with `Forbidden` if the account is deactivated, taken down or deleted.
    pub async fn record(&self, uri: &RecordUri) -> Result<Option<Record>> {
        Box::pin(self.read_record(uri)).await.map_err(CallError::into_error)
    }

    /// Returns whether a read of the record gets no response from its PDS.
    pub async fn is_unreachable(&self, uri: &RecordUri) -> bool {
        Box::pin(self.read_record(uri)).await.is_err_and(|failure| failure.is_unreachable())
    }

    async fn read_record(&self, uri: &RecordUri) -> Result<Option<Record>, CallError> {
        let pds = match pds_url(&self.resolver, &uri.repo).await {
            Err(ResolveError::Tombstoned(_)) => return Ok(None),
            result => result.map_err(unavailable)?,
        };
        let mut response = self.get_record(pds, uri).await;
        if response.as_ref().is_err_and(|error| needs_account_status(uri, error)) {
            match self.read_account_status(&uri.repo).await? {
                AccountStatus::Tombstoned => return Ok(None),
                status => status.check(&uri.repo)?,
            }
            // The account may have moved, or become active since the first read.
            response = self.get_record(pds_url(&self.resolver, &uri.repo).await.map_err(unavailable)?, uri).await;
        }
        match response {
            Ok(record) if record.uri == *uri => Ok(Some(record)),
            Ok(_) => Err(ErrorKind::Unavailable.error(format!("the PDS returned another record for {uri}")).into()),
            Err(error) if error.name() == Some("RecordNotFound") => Ok(None),
            Err(xrpc::Error::Http(http::Error { kind: http::ErrorKind::TooLarge(limit), .. })) => {
                Err(ErrorKind::InvalidRequest.error(format!("{uri} is larger than {limit} bytes")).into())
            }
            Err(error) => {
                Err(CallError::new(error, |error| ErrorKind::Unavailable.error(format!("cannot read {uri}: {error}"))))
            }
        }
    }

    async fn get_record(&self, pds: atproto::Url, uri: &RecordUri) -> Result<Record, xrpc::Error> {
        xrpc::Client::new(self.resolver.http().clone(), pds).call(&get_record_call(uri)).await
    }

    /// Runs `operation` repeatedly, until all the data that it reads has been fetched.
    pub async fn evaluate<T>(&self, operation: impl Fn(&dyn Facts) -> T + Send + Sync) -> T {
        Reads::new(self).evaluate(operation).await
    }

    /// Visits an account's records of one type until `visit` breaks. Returns whether it did.
    pub async fn scan(
        &self,
        did: &Did,
        collection: &str,
        visit: impl FnMut(Record) -> ControlFlow<()>,
    ) -> Result<bool> {
        self.scan_within(did, collection, MAX_PAGE_BYTES, visit).await
    }

    /// Like [`Self::scan`], but fails if a page of 100 records is larger than `max_page_bytes`.
    pub async fn scan_within(
        &self,
        did: &Did,
        collection: &str,
        max_page_bytes: usize,
        mut visit: impl FnMut(Record) -> ControlFlow<()>,
    ) -> Result<bool> {
        #[derive(Deserialize)]
        struct Page {
            records: Vec<Record>,
            cursor: Option<String>,
        }
        let pds = pds_client(&self.resolver, did).await.map_err(unavailable)?;
        let first_page = Call::query("com.atproto.repo.listRecords")
            .param("repo", did)
            .param("collection", collection)
            .param("limit", RECORDS_PER_PAGE)
            .max_response_bytes(max_page_bytes);
        let mut call = first_page.clone();
        for _ in 0..MAX_PAGES {
            let Page { records, cursor } = pds.call(&call).await.map_err(unavailable)?;
            if records.is_empty() {
                return Ok(false);
            }
            if records.into_iter().take(RECORDS_PER_PAGE).try_for_each(&mut visit).is_break() {
                return Ok(true);
            }
            let Some(cursor) = cursor else { return Ok(false) };
            call = first_page.clone().param("cursor", cursor);
        }
        let limit = MAX_PAGES * RECORDS_PER_PAGE;
        Err(ErrorKind::InvalidRequest.error(format!("{did} has more than {limit} {collection} records")))
    }

    /// Returns whether the account has been permanently deleted.
    pub(crate) async fn is_deleted(&self, did: &Did) -> bool {
        matches!(self.resolver.resolve_did(did).await, Err(ResolveError::Tombstoned(_)))
    }

    async fn document(&self, did: &Did) -> Result<Option<DidDocument>> {
        match self.resolver.resolve_did(did).await {
            Ok(document) => Ok(Some(DidDocument::clone(&document))),
            Err(error @ ResolveError::Unavailable { .. }) => Err(unavailable(error)),
            Err(_) => Ok(None),
        }
    }

    /// Returns whether one account follows another on Bluesky. The keys of follow records are not predictable.
    async fn follows(&self, follower: &Did, subject: &Did) -> Result<bool> {
        let stop_at_subject = |follow: Record| {
            if follow.value["subject"] == subject.as_str() { ControlFlow::Break(()) } else { ControlFlow::Continue(()) }
        };
        self.scan(follower, "app.bsky.graph.follow", stop_at_subject).await
    }
}

/// Returns whether a failed read could mean that the account has moved or is not active.
fn needs_account_status(uri: &RecordUri, error: &xrpc::Error) -> bool {
    if error.name() == Some("RecordNotFound") {
        // Polling finds most records absent, but only the absence of these ends a VM.
        return uri.is::<Accept>() || uri.is::<Association>();
    }
    matches!(error, xrpc::Error::Status { status, .. } if matches!(status.as_u16(), 400 | 404))
}

/// Builds the request for a record.
pub(crate) fn get_record_call(uri: &RecordUri) -> Call {
    Call::query("com.atproto.repo.getRecord")
        .param("repo", &uri.repo)
        .param("collection", &uri.collection)
        .param("rkey", &uri.rkey)
        .max_response_bytes(MAX_RECORD_RESPONSE_BYTES)
}

/// Returns an anonymous client for an account's PDS.
pub(crate) async fn pds_client(resolver: &Resolver, did: &Did) -> Result<xrpc::Client, ResolveError> {
    Ok(xrpc::Client::new(resolver.http().clone(), pds_url(resolver, did).await?))
}

async fn pds_url(resolver: &Resolver, did: &Did) -> Result<atproto::Url, ResolveError> {
    let no_pds = || ResolveError::Invalid { name: did.to_string(), reason: "its DID document names no PDS".into() };
    resolver.resolve_did(did).await?.pds().ok_or_else(no_pds)
}
