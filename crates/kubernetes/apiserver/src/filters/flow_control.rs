//! The flow control filter: limits concurrency so that one account, cluster or user cannot starve the others.
//!
//! As in Kubernetes API Priority and Fairness, a request needs a *seat* to run, and is queued by its *flow* (its
//! cluster and user). Watches and streams hold a permit from a separate limiter for as long as they are open.

use super::audit::AuditDetails;
use super::forwarding::RouteEnded;
use super::{FilterChain, deadline};
use crate::concurrency::limiter::{self, FlowKey};
use crate::concurrency::offload::{self, Task};
use crate::endpoints::paths;
use crate::http_util::long_running::LongRunning;
use crate::http_util::respond::GuardedBody;
use crate::http_util::streaming::StreamingBodyGuard;
use crate::request::{ClusterScope, ROOT_CLUSTER, RequestContext, RequestInfo};
use apimachinery::auth::{GROUP_MASTERS, UserInfo};
use apimachinery::status::ApiError;
use controller_runtime::Body;
use http::{Request, Response};
use std::pin::pin;

/// How many bytes of input a byte of the query counts as. Its selectors are matched against every object of a list.
const QUERY_WEIGHT: usize = 16;

/// Subresources whose responses last as long as the client wants.
const STREAMING_SUBRESOURCES: [&str; 5] = ["log", "exec", "attach", "portforward", "proxy"];

impl FilterChain {
    /// Serves a network request once it has the permits that it needs.
    pub(super) async fn with_flow_control(
        &self,
        context: RequestContext,
        request: Request<Body>,
        audit_details: &mut AuditDetails,
    ) -> Result<Response<Body>, ApiError> {
        let flow = FlowKey::from_request(&context.info, &context.user);
        let exempt = is_exempt(&context.info, &context.user);
        let long_running = is_long_running(&context.info);
        // Boxed, so that the futures of other requests stay small.
        let response_kind = long_running.then(|| {
            let route_ended = request.extensions().get::<RouteEnded>().map(|route| route.0.clone());
            Box::new(LongRunning::of_verb(&context.info.verb, route_ended))
        });
        // A watch needs a seat while it starts; other streams need none.
        let needs_seat = !exempt && (!long_running || context.info.verb == "watch");
        let timeout = deadline::from_request(&context.info, self.options.request_timeout);
        // Both futures are pinned, because each async function that takes one by value would hold two copies of it.
        let work = pin!(async {
            let handler = pin!(self.serve_offloadable(Task::Own, context, request, audit_details));
            if !needs_seat {
                return handler.await;
            }
            let (response, seat) =
                limiter::run_seated(&self.request_limiter, &self.blocked_limiter, flow.clone(), handler).await?;
            if let Some(streaming) = response.extensions().get::<StreamingBodyGuard>() {
                streaming.hold(seat);
            }
            Ok(response)
        });
        let Some(response_kind) = response_kind else { return deadline::with_timeout(timeout?, work).await };
        let stream_permit = self.stream_limiter.acquire(flow.clone()).await?;
        let response = response_kind.mark(work.await?);
        Ok(response.map(|body| GuardedBody::wrap(body, stream_permit, &self.stopping)))
    }

    /// Authorizes and serves a request, which leaves its worker if it is expensive. Watches, streams and transfers do
    /// not, because they would keep their permit for as long as the client wants.
    pub(super) async fn serve_offloadable(
        &self,
        task: Task,
        context: RequestContext,
        request: Request<Body>,
        audit_details: &mut AuditDetails,
    ) -> Result<Response<Body>, ApiError> {
        let cluster = match &context.info.cluster {
            _ if is_long_running(&context.info) => None,
            // Anyone can name a cluster in an anonymous request.
            ClusterScope::One(_) => Some(FlowKey::from_request(&context.info, &context.user).cluster),
            _ => None,
        };
        let query_bytes: usize = context.info.query.iter().map(|(_, value)| value.len()).sum();
        let handler = self.authorize_and_serve(context, request, audit_details);
        let Some(cluster) = cluster else { return handler.await };
        let handler = pin!(async {
            offload::expect_input(query_bytes * QUERY_WEIGHT).await?;
            handler.await
        });
        self.storage().executor().serve(cluster, task, handler).await
    }
}

/// Whether a request bypasses the queue. Health checks do, and so do the server's operators, who are the administrators
/// of the cluster `root`. Administrators of other clusters do not.
fn is_exempt(info: &RequestInfo, user: &UserInfo) -> bool {
    let is_operator = info.cluster == ClusterScope::One(ROOT_CLUSTER.to_owned()) && user.in_group(GROUP_MASTERS);
    is_operator || paths::is_health(&info.path)
}

/// Whether a request is a watch or a stream, which has no deadline.
pub(super) fn is_long_running(info: &RequestInfo) -> bool {
    info.verb == "watch"
        || info.is_transfer()
        || info
            .resource
            .as_ref()
            .and_then(|resource| resource.subresource.as_deref())
            .is_some_and(|s| STREAMING_SUBRESOURCES.contains(&s))
}
