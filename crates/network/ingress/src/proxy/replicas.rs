//! Forwards requests to the replica that owns their cluster.
//!
//! The replica that accepts a connection terminates its TLS, and applies the limits on connections. The owner routes
//! each request as if the client had connected to it. A forwarded request carries a [`Note`].

use super::headers::Target;
use super::{ProxyResponse, RequestGuard, ResponseBody, https, spawn_relay};
use crate::context::Context;
use crate::error::{Error, text_response};
use crate::listener::Connection;
use crate::tls::{self, CertificateChoice};
use api::account::ROOT;
use http::{Request, Response, StatusCode, Uri};
use http_body_util::{BodyExt as _, Either, Limited};
use hyper::body::Incoming;
use hyper::upgrade::OnUpgrade;
use runtime::BoxError;
use std::fmt;
use std::ops::ControlFlow;
use std::sync::Arc;
use transport::owners::{Forwarded, Outcome, Upstreams};

const MAX_CHOICE_BYTES: usize = 4 << 10;

/// The owner's response, or the request if this replica must serve it.
type Routed = ControlFlow<ProxyResponse, Request<Incoming>>;

/// The meaning of a request from another replica.
#[derive(Debug, PartialEq, Eq)]
enum Note {
    /// A client has sent it over plain HTTP.
    Plain,
    /// A client has sent it over a TLS connection that was opened for this cluster.
    Tls(Arc<str>),
    /// The replica needs the [`CertificateChoice`] of this cluster for the request's host.
    Certificate(Arc<str>),
    /// The replica needs the leader's response to an HTTP-01 challenge.
    Challenge,
}

impl Note {
    fn parse(text: &str) -> Self {
        match text.split_once(' ') {
            Some(("tls", cluster)) => Self::Tls(cluster.into()),
            Some(("certificate", cluster)) => Self::Certificate(cluster.into()),
            None if text == "challenge" => Self::Challenge,
            _ => Self::Plain,
        }
    }
}

impl fmt::Display for Note {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Plain => f.write_str("plain"),
            Self::Tls(cluster) => write!(f, "tls {cluster}"),
            Self::Certificate(cluster) => write!(f, "certificate {cluster}"),
            Self::Challenge => f.write_str("challenge"),
        }
    }
}

/// Forwards a request unless this replica owns its cluster, or can reject it.
pub(super) async fn route(
    context: &Context,
    connection: &Arc<Connection>,
    upstreams: &Upstreams<Incoming>,
    request: Request<Incoming>,
) -> Result<Routed, Error> {
    let (head, body) = request.into_parts();
    let target = Target::parse(&head)?;
    let note = head.extensions.get::<Forwarded>().map(|forwarded| Note::parse(forwarded.note()));
    let is_trusted = context.options.trusted_proxies.contains(&connection.peer);
    let is_host_check = is_trusted && https::is_host_check(&head.headers, &target);
    let request = Request::from_parts(head, body);
    match note {
        Some(Note::Challenge) => {
            return Ok(ControlFlow::Break(
                https::challenge(context, &target).ok_or(Error::NotFound)?.map(Either::Right),
            ));
        }
        Some(Note::Certificate(cluster)) => {
            return serve_choice(context, connection, upstreams, cluster, &target, request)
                .await
                .map(ControlFlow::Break);
        }
        Some(Note::Tls(cluster)) => drop(connection.tls_cluster.get_or_init(|| cluster)),
        Some(Note::Plain) => {}
        None => {
            if connection.tls_cluster.get().is_none()
                && let Some(response) = leaders_challenge(context, upstreams, &target).await
            {
                return Ok(ControlFlow::Break(response));
            }
        }
    }

    let host = if is_host_check { https::checked_host(&target)? } else { target.host };
    let tls_cluster = connection.tls_cluster.get();
    let Some(cluster) = context.hosts.owner(&host).filter(|cluster| !context.is_local(cluster)) else {
        return Ok(ControlFlow::Continue(request));
    };
    if !is_host_check && tls_cluster.is_some_and(|tls_cluster| *tls_cluster != cluster) {
        return Err(Error::Misdirected);
    }
    connection.assign(context, &cluster)?;
    let guard = RequestGuard::acquire(context, connection, &cluster)?;
    let client_upgrade = request.extensions().get::<OnUpgrade>().cloned();
    let note = tls_cluster.cloned().map_or(Note::Plain, Note::Tls).to_string();
    let mut response = match upstreams.forward(&cluster, &note, request).await? {
        Outcome::Local(request) => return Ok(ControlFlow::Continue(request)),
        Outcome::Response(response) => response,
    };
    if response.status() == StatusCode::SWITCHING_PROTOCOLS
        && let Some(client) = client_upgrade
    {
        spawn_relay(context, &cluster, client, hyper::upgrade::on(&mut response), guard);
        return Ok(ControlFlow::Break(pass_on(response, None)));
    }
    Ok(ControlFlow::Break(pass_on(response, Some(guard))))
}

fn pass_on(response: Response<Incoming>, guard: Option<RequestGuard>) -> ProxyResponse {
    response.map(|body| Either::Left(ResponseBody { body, timeout: None, access_end: None, _guard: guard }))
}

/// Returns the response to an HTTP-01 challenge of the leader, which runs the orders. Any other challenge may be one of
/// a tenant's own ACME client.
async fn leaders_challenge(
    context: &Context,
    upstreams: &Upstreams<Incoming>,
    target: &Target,
) -> Option<ProxyResponse> {
    if context.certificate_source.is_none() || !https::is_challenge(target) {
        return None;
    }
    match upstreams.get(ROOT, &Note::Challenge.to_string(), target.absolute_uri().ok()?).await.ok()? {
        Some(response) => (response.status() == StatusCode::OK).then(|| pass_on(response, None)),
        None => https::challenge(context, target).map(|response| response.map(Either::Right)),
    }
}

/// Asks the cluster's owner which certificate a host name has. Returns `None` if this replica is the owner.
#[expect(clippy::disallowed_methods, reason = "the response is a replica's, and has a limit")]
pub(crate) async fn request_choice(
    upstreams: &Upstreams<Incoming>,
    cluster: &Arc<str>,
    host: &str,
) -> Result<Option<CertificateChoice>, BoxError> {
    let uri = Uri::builder().scheme("http").authority(host).path_and_query("/").build()?;
    let note = Note::Certificate(cluster.clone()).to_string();
    let Some(response) = upstreams.get(cluster, &note, uri).await? else { return Ok(None) };
    if response.status() != StatusCode::OK {
        return Err(format!("the cluster's owner has responded with {}", response.status()).into());
    }
    let json = Limited::new(response.into_body(), MAX_CHOICE_BYTES).collect().await?.to_bytes();
    Ok(Some(serde_json::from_slice(&json)?))
}

async fn serve_choice(
    context: &Context,
    connection: &Connection,
    upstreams: &Upstreams<Incoming>,
    cluster: Arc<str>,
    target: &Target,
    request: Request<Incoming>,
) -> Result<ProxyResponse, Error> {
    let note = Note::Certificate(cluster.clone()).to_string();
    if let Outcome::Response(response) = upstreams.forward(&cluster, &note, request).await? {
        return Ok(pass_on(response, None));
    }
    let choice =
        tls::choose(context, &cluster, &target.host).await.and_then(|choice| Ok(serde_json::to_string(&choice)?));
    let json = choice.map_err(|error| {
        tracing::debug!(peer = %connection.peer, %error, "cannot choose a certificate for another replica");
        Error::Unavailable("the certificate cannot be read".to_owned())
    })?;
    Ok(text_response(StatusCode::OK, json).map(Either::Right))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_note_survives_its_encoding() {
        for note in [Note::Plain, Note::Tls("a".into()), Note::Certificate("b".into()), Note::Challenge] {
            assert_eq!(Note::parse(&note.to_string()), note);
        }
    }
}
