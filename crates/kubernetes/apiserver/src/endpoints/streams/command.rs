//! The `exec` and `attach` subresources of Pods, over WebSocket or SPDY.

mod over_spdy;
mod over_websocket;
mod process;

use super::pod::{Target, flag};
use super::websocket::{self, Handshake};
use super::{spawn_session, spdy};
use crate::backends::tunnel::TunnelHub;
use crate::connect::ConnectHandler;
use crate::request::RequestContext;
use apimachinery::status::ApiError;
use async_trait::async_trait;
use controller_runtime::Body;
use futures_util::FutureExt;
use http::{Request, Response};
use node_api::tunnel::ExecOptions;
use process::NodeRequest;
use serde_json::Value;
use std::sync::Arc;

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Verb {
    Exec,
    Attach,
}

/// Serves `exec` and `attach`.
pub(super) struct RemoteCommand {
    /// The connections through which the server reaches nodes.
    pub(super) hub: Arc<TunnelHub>,
    pub(super) verb: Verb,
}

#[async_trait]
impl ConnectHandler for RemoteCommand {
    async fn connect(
        &self,
        context: &RequestContext,
        pod: Value,
        mut request: Request<Body>,
    ) -> Result<Response<Body>, ApiError> {
        let target = Target::new(context, &pod)?;
        let options = parse_options(context, self.verb)?;
        let container = target.container(context.info.query("container"))?;
        let verb = if self.verb == Verb::Exec { "exec" } else { "attach" };
        let node_request = NodeRequest {
            hub: self.hub.clone(),
            cluster: target.cluster.to_owned(),
            node: target.node()?.to_owned(),
            path: target.path(verb, Some(&container), &options),
        };
        // The cluster counts as having an open stream until this guard is dropped.
        let stream_guard = self.hub.begin_stream(target.cluster);
        let read_guard =
            if target.is_daemon() { None } else { self.hub.begin_read(target.cluster, &node_request.node) };
        let guards = (stream_guard, read_guard);
        // The upgrade completes without waiting for the node, whose errors are sent on the error channel. After a failed
        // upgrade, kubectl would retry with SPDY and could run the command twice.
        if websocket::is_requested(request.headers()) {
            let handshake = Handshake::new(&mut request, over_websocket::PROTOCOLS)?;
            let response = handshake.response();
            spawn_session(over_websocket::serve(handshake, node_request).inspect(|_| drop(guards)));
            return Ok(response);
        }
        let (protocol, response) = spdy::negotiate(request.headers(), over_spdy::PROTOCOLS)?;
        let session = over_spdy::serve(hyper::upgrade::on(&mut request), protocol, options, node_request);
        spawn_session(session.inspect(|_| drop(guards)));
        Ok(response)
    }
}

/// Reads `PodExecOptions` or `PodAttachOptions` from the query.
fn parse_options(context: &RequestContext, verb: Verb) -> Result<ExecOptions, ApiError> {
    let command: Vec<String> =
        context.info.query.iter().filter(|(name, _)| name == "command").map(|(_, value)| value.clone()).collect();
    let options = ExecOptions {
        stdin: flag(context, "stdin"),
        stdout: flag(context, "stdout"),
        // A terminal merges standard error into standard output.
        stderr: flag(context, "stderr") && !flag(context, "tty"),
        tty: flag(context, "tty"),
        command: if verb == Verb::Exec { command } else { Vec::new() },
    };
    if verb == Verb::Exec && options.command.is_empty() {
        return Err(ApiError::bad_request("you must specify at least one command for the container"));
    }
    if !(options.stdin || options.stdout || options.stderr) {
        return Err(ApiError::bad_request("you must specify at least 1 of stdin, stdout, stderr"));
    }
    Ok(options)
}
