//! Routes one HTTP request, forwards it to a Pod, and streams the response back. Bodies are never buffered.

mod headers;
mod http_route;
mod https;
mod pool;
mod private;
mod replicas;

pub(crate) use headers::authority_of;
pub(crate) use https::SUPPORTED_ANNOTATIONS;
pub(crate) use pool::Pool;
pub(crate) use replicas::request_choice;

use crate::access::{self, Grant, Visit};
use crate::annotations;
use crate::backend::{Backend, Balancer, CONNECTION_LOST};
use crate::context::Context;
use crate::error::{Error, Recipient};
use crate::limits::Permit;
use crate::listener::Connection;
use crate::private_routes::Destination;
use crate::request_log::RequestRecord;
use crate::routes::Route;
use crate::timeouts::{self, Timer};
use api::access::USER_HEADER;
use bytes::Bytes;
use futures_util::future::{BoxFuture, OptionFuture};
use headers::Target;
use http::request::Parts;
use http::{HeaderValue, Request, Response, StatusCode, Version};
use http_body_util::{Either, Empty, Full};
use http_route::Changes;
use hyper::body::{Body, Frame, Incoming, SizeHint};
use hyper::upgrade::OnUpgrade;
use pool::Sender;
use runtime::BoxError;
use std::ops::ControlFlow;
use std::pin::Pin;
use std::sync::Arc;
use std::task::Poll;
use tokio::time::{Instant, Sleep};

/// How often an idempotent request is sent again after a Pod has closed the connection without a response.
const MAX_REPLAYS: usize = 3;

/// The application's response, or one of the proxy itself.
type ProxyResponse = Response<Either<ResponseBody, Full<Bytes>>>;

/// Returns the application's response, a redirect or an error page.
pub(crate) async fn handle(
    context: &Context,
    connection: Arc<Connection>,
    request: Request<Incoming>,
) -> ProxyResponse {
    let mut record = RequestRecord::new(context);
    let recipient = Recipient::of(request.uri(), request.headers());
    let result = route(context, connection, request, &mut record).await;
    let response = result.unwrap_or_else(|error| error.into_response(&recipient).map(Either::Right));
    record.finish(response.status());
    response
}

async fn route(
    context: &Context,
    connection: Arc<Connection>,
    request: Request<Incoming>,
    record: &mut RequestRecord<'_>,
) -> Result<ProxyResponse, Error> {
    let request = match &connection.upstreams {
        Some(upstreams) => match Box::pin(replicas::route(context, &connection, upstreams, request)).await? {
            ControlFlow::Continue(request) => request,
            ControlFlow::Break(response) => return Ok(response),
        },
        None => request,
    };
    // Routing needs the caches and may wake a cluster, so a draining server keeps its state until it is done.
    let routing = context.drain.request();
    let (mut head, body) = request.into_parts();
    let target = Target::parse(&head)?;
    let is_trusted = context.options.trusted_proxies.contains(&connection.peer);
    if is_trusted && https::is_host_check(&head.headers, &target) {
        return Ok(https::check_host(context, &target).await?.map(Either::Right));
    }
    let is_plain = https::is_plain(&head.headers, &connection, is_trusted);
    let owner = context.resolve(&target.host);
    match connection.tls_cluster.get() {
        // One cluster's TLS key must never protect other traffic. With a wildcard certificate, a browser may send that
        // over this connection, and repeats it on a new one after this error.
        Some(tls_cluster) if Some(tls_cluster) != owner.as_ref() => return Err(Error::Misdirected),
        Some(_) => {}
        None => {
            let redirect = || https::redirect_server_host(context, &target).filter(|_| is_plain);
            if let Some(response) = https::challenge(context, &target).or_else(redirect) {
                return Ok(response.map(Either::Right));
            }
        }
    }
    record.start(owner.as_ref(), connection.peer, &head, &target.host);
    context.takedowns.check_site(&target.host, owner.as_deref())?;
    let cluster = owner.ok_or(Error::NotFound)?;
    // Routing can wait for the caches and for the account's threads, and the request holds its headers meanwhile.
    let mut guard = RequestGuard::acquire(context, &connection, &cluster)?;
    // Only the routes of a public cluster show whether a request needs a credential.
    let mut site = context.access.private_site(&cluster, false)?;
    let mut found_route = None;
    if site.is_none() {
        let route = find_route(context, &cluster, &head, &target, &connection).await?;
        let destination = Destination::new(&cluster, &target.host, route.as_ref());
        let routes = &context.private_routes;
        let is_sign_in = private::is_sign_in_path(&target.path) && routes.exist_in(&cluster);
        site = context.access.private_site(&cluster, is_sign_in || routes.covers(&destination))?;
        found_route = Some(route);
    }
    let visit = match private::admit(context, &connection, site, &mut head, &target, is_plain).await? {
        ControlFlow::Continue(visit) => visit,
        ControlFlow::Break(response) => return Ok(response.map(Either::Right)),
    };
    let is_private = !matches!(visit.grant, Grant::Public);
    let finish = move |mut response: ProxyResponse| {
        if is_private {
            access::headers::mark_private(response.headers_mut());
        }
        response
    };
    guard.visit = Some(visit);
    let route = match found_route {
        Some(route) => route,
        None => find_route(context, &cluster, &head, &target, &connection).await?,
    };
    guard.destination = Some(Destination::new(&cluster, &target.host, route.as_ref()));
    drop(routing);
    let (ingress, backend) = match route {
        Some(Route::Ingress(ingress, backend)) => (ingress, backend),
        Some(Route::Http(rule)) => {
            let request = Request::from_parts(head, body);
            return http_route::serve(context, guard, &cluster, &rule, target, request).await.map(finish);
        }
        None if context.routes.has_gateway(&cluster) => return Err(context.absence_error(&cluster, Error::NoRoute)),
        None => return Err(context.absence_error(&cluster, Error::NotFound)),
    };
    if context.routes.ingresses.store().get(&ingress).is_none_or(|ingress| annotations::is_restricted(&ingress)) {
        return Err(context.absence_error(&cluster, Error::Restricted));
    }
    if is_plain && let Some(response) = https::redirect_ingress(context, &ingress, &target, is_trusted).await {
        return Ok(response.map(Either::Right));
    }
    let backend = Backend::of_ingress(context, &ingress, &backend)?;
    let request = Request::from_parts(head, body);
    let response = forward(context, guard, &cluster, backend, target, request, &Changes::default()).await?;
    Ok(finish(response.map(Either::Left)))
}

/// Loads a cluster, and finds the rule for a request.
async fn find_route(
    context: &Context,
    cluster: &Arc<str>,
    head: &Parts,
    target: &Target,
    connection: &Connection,
) -> Result<Option<Route>, Error> {
    context.check_monthly_limits(cluster)?;
    context.load(cluster).await?;
    let is_trusted = context.options.trusted_proxies.contains(&connection.peer);
    let describe = |host| http_route::describe(host, head, target, connection, is_trusted);
    Ok(context.routes.find(cluster, &target.host, &target.path, describe).await)
}

async fn forward(
    context: &Context,
    mut guard: RequestGuard,
    cluster: &Arc<str>,
    backend: Backend,
    mut target: Target,
    request: Request<Incoming>,
    changes: &Changes<'_>,
) -> Result<Response<ResponseBody>, Error> {
    let (mut head, body) = request.into_parts();
    let connection = guard.connection.clone();
    connection.assign(context, cluster)?;
    guard.keep_awake(context, cluster, &head)?;

    let is_trusted = context.options.trusted_proxies.contains(&connection.peer);
    let is_upgrade = headers::remove_hop_by_hop(&mut head.headers);
    let client_upgrade = head.extensions.remove::<OnUpgrade>().filter(|_| is_upgrade);
    headers::set_forwarding_headers(&mut head.headers, &target, &connection, is_trusted)?;
    if let Some(user) = guard.visit.as_ref().and_then(|visit| visit.visitor.user.as_deref())
        && let Ok(value) = HeaderValue::from_str(user)
    {
        head.headers.insert(USER_HEADER, value);
    }
    changes.apply_to_request(&mut head.headers, &mut target)?;
    let mut balancer = Balancer::new(context, backend, connection.peer);
    balancer.timer = Timer::start(changes.timeouts);
    let (mut response, deadline) = send(&context.pool, cluster, balancer, &head, &target, body).await?;

    *response.version_mut() = Version::HTTP_11;
    headers::remove_hop_by_hop(response.headers_mut());
    if response.status() != StatusCode::SWITCHING_PROTOCOLS {
        let timeout = deadline.map(|deadline| Box::pin(tokio::time::sleep_until(deadline)));
        let is_stream = response.body().size_hint().exact().is_none();
        let access_end = if is_stream { guard.access_end(context, cluster) } else { None };
        return Ok(response.map(|body| ResponseBody { body, timeout, access_end, _guard: Some(guard) }));
    }
    let unexpected = || Error::BadGateway("it switched protocols without an upgrade request");
    spawn_relay(context, cluster, client_upgrade.ok_or_else(unexpected)?, hyper::upgrade::on(&mut response), guard);
    Ok(response.map(|body| ResponseBody { body, timeout: None, access_end: None, _guard: None }))
}

/// Sends the request to an endpoint. Tries another one if nothing was sent, or if the request is safe to repeat.
/// Returns the response, and the deadline for its body.
async fn send(
    pool: &Arc<Pool>,
    cluster: &Arc<str>,
    mut balancer: Balancer<'_>,
    head: &Parts,
    target: &Target,
    body: Incoming,
) -> Result<(Response<Incoming>, Option<Instant>), Error> {
    let mut replays_left = if head.method.is_idempotent() && body.is_end_stream() { MAX_REPLAYS } else { 0 };
    let mut body = Either::Left(body);
    loop {
        let endpoint = balancer.next_endpoint().await?;
        // A request that has waited for a wake is sent at most once, so it avoids connections from before the sleep.
        let waited_since = balancer.waited_since();
        let mut sender = match pool.take(cluster, &endpoint, waited_since) {
            Some(sender) => {
                balancer.record_connection();
                sender
            }
            None => {
                let deadline = balancer.timer.deadline();
                let Some(stream) = timeouts::until(deadline, balancer.connect(&endpoint)).await? else { continue };
                Sender::handshake(stream, &endpoint).await.map_err(|error| lost_connection(&error))?
            }
        };
        let mut request = Request::new(body);
        *request.method_mut() = head.method.clone();
        *request.uri_mut() = if endpoint.uses_http2 { target.absolute_uri()? } else { target.relative_uri() };
        *request.headers_mut() = head.headers.clone();
        balancer.timer.check()?;
        let deadline = balancer.timer.start_attempt();
        let mut failure = match timeouts::until(deadline, sender.send(request)).await? {
            Ok(response) => {
                pool.put_when_ready(cluster.clone(), endpoint, sender);
                return Ok((response, deadline));
            }
            Err(failure) => failure,
        };
        pool.remove(cluster, &endpoint);
        body = match failure.take_message() {
            Some(request) => request.into_body(),
            None if replays_left > 0 && waited_since.is_none() => {
                replays_left -= 1;
                Either::Right(Empty::new())
            }
            None => return Err(lost_connection(&failure.into_error())),
        };
        balancer.record_failure(&endpoint);
    }
}

fn lost_connection(error: &dyn std::fmt::Display) -> Error {
    tracing::debug!(%error, "a connection to a Pod has failed");
    CONNECTION_LOST
}

/// Relays an upgraded connection, such as a WebSocket, in a new task.
fn spawn_relay(context: &Context, cluster: &Arc<str>, client: OnUpgrade, backend: OnUpgrade, guard: RequestGuard) {
    let (shutdown, idle_timeout) = (context.shutdown.clone(), context.options.idle_timeout);
    let (drain, hold) = (context.drain.clone(), context.drain.stream());
    let access_end = OptionFuture::from(guard.access_end(context, cluster));
    let relaying = async move {
        let _guards = (guard, hold);
        tokio::select! {
            result = transport::proxy::copy_upgraded_with_resets(client, backend, idle_timeout) => result,
            Some(()) = access_end => Err(BoxError::from(Error::AccessEnded)),
        }
    };
    runtime::spawn(async move {
        if let Some(Err(error)) = drain.unless_stopped(&shutdown, relaying).await {
            tracing::debug!(%error, "an upgraded ingress connection failed");
        }
    });
}

/// Counts an open request against the limits, and keeps its connection open. It can also keep its cluster awake.
struct RequestGuard {
    connection: Arc<Connection>,
    /// Set once the cluster's owner has admitted the request.
    visit: Option<Visit>,
    destination: Option<Destination>,
    _permit: Permit,
    _keep_awake: Option<Box<dyn Send + Sync>>,
}

impl RequestGuard {
    fn acquire(context: &Context, connection: &Arc<Connection>, cluster: &str) -> Result<Self, Error> {
        let _permit = context.request_limiter.try_acquire(cluster, connection.peer)?;
        connection.open_requests.send_modify(|count| *count += 1);
        Ok(Self { connection: connection.clone(), visit: None, destination: None, _permit, _keep_awake: None })
    }

    /// Returns a future that completes when the visitor has lost access, also because a public route became private.
    fn access_end(&self, context: &Context, cluster: &Arc<str>) -> Option<BoxFuture<'static, ()>> {
        let grant = &self.visit.as_ref()?.grant;
        let destination = self.destination.clone()?;
        let host = destination.host.clone();
        let routes = context.private_routes.clone();
        // A stream outlasts the deletion of the object that has made it private.
        let was_private = !matches!(grant, Grant::Public) && routes.covers(&destination);
        Some(context.access.wait_for_end(cluster, host, grant, move || was_private || routes.covers(&destination)))
    }

    fn keep_awake(&mut self, context: &Context, cluster: &str, head: &Parts) -> Result<(), Error> {
        self._keep_awake = crate::sleep::keep_awake(context, cluster, head)?;
        Ok(())
    }
}

impl Drop for RequestGuard {
    fn drop(&mut self) {
        self.connection.open_requests.send_modify(|count| *count -= 1);
    }
}

/// The application's response body. The request counts as open until it has been sent.
pub(crate) struct ResponseBody {
    body: Incoming,
    /// Expires at the deadline of an HTTPRoute.
    timeout: Option<Pin<Box<Sleep>>>,
    /// Set for a body without a length, which may never end.
    access_end: Option<BoxFuture<'static, ()>>,
    _guard: Option<RequestGuard>,
}

impl Body for ResponseBody {
    type Data = Bytes;
    type Error = BoxError;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        cx: &mut std::task::Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, BoxError>>> {
        if let Some(timeout) = &mut self.timeout
            && timeout.as_mut().poll(cx).is_ready()
        {
            return Poll::Ready(Some(Err(Error::Timeout.into())));
        }
        if let Some(access_end) = &mut self.access_end
            && access_end.as_mut().poll(cx).is_ready()
        {
            self.access_end = None;
            return Poll::Ready(Some(Err(Error::AccessEnded.into())));
        }
        Pin::new(&mut self.body).poll_frame(cx).map_err(BoxError::from)
    }

    fn is_end_stream(&self) -> bool {
        self.body.is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        self.body.size_hint()
    }
}
