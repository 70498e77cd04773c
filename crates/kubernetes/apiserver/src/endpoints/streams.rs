//! The Pod subresources `log`, `exec`, `attach` and `portforward`.
//!
//! Nodes have no inbound port. Each agent opens one connection to the [`TunnelHub`], and the server sends its requests
//! through that tunnel. Clients use WebSocket or SPDY/3.1.

mod command;
mod log;
mod pod;
mod port_forward;
mod spdy;
mod websocket;

pub use crate::backends::tunnel::{StreamOptions, SuspendedClusters, TunnelHub};
pub use log::{RetainedLog, RetainedLogs};
pub use node_api::tunnel::LogOptions;

use crate::connect::ConnectHandler;
use std::sync::Arc;

/// The `log` subresource of Pods. It serves the log of a finished Pod from `retained` if its node is not available.
pub fn log(hub: &Arc<TunnelHub>, retained: Arc<dyn RetainedLogs>) -> Arc<dyn ConnectHandler> {
    Arc::new(log::Log { hub: hub.clone(), retained })
}

/// The `exec` subresource of Pods.
pub fn exec(hub: &Arc<TunnelHub>) -> Arc<dyn ConnectHandler> {
    Arc::new(command::RemoteCommand { hub: hub.clone(), verb: command::Verb::Exec })
}

/// The `attach` subresource of Pods.
pub fn attach(hub: &Arc<TunnelHub>) -> Arc<dyn ConnectHandler> {
    Arc::new(command::RemoteCommand { hub: hub.clone(), verb: command::Verb::Attach })
}

/// The `portforward` subresource of Pods.
pub fn port_forward(hub: &Arc<TunnelHub>) -> Arc<dyn ConnectHandler> {
    Arc::new(port_forward::PortForward(hub.clone()))
}

/// Serves an upgraded connection in the background.
fn spawn_session(session: impl Future<Output = Result<(), runtime::BoxError>> + Send + 'static) {
    runtime::spawn(async move {
        if let Err(error) = session.await {
            tracing::debug!(error = runtime::error_chain(&*error), "a connection to a Pod failed");
        }
    });
}
