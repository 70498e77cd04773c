//! Runs a session on the transport that the browser chooses.

use super::pty::Login;
use super::shell::{self, Channel};
use futures_util::future::select_ok;
use runtime::BoxError;
use std::time::Duration;
use tokio::task::JoinSet;

/// How long the browser has to start the shell.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(90);

/// The transports that one session offers.
#[derive(Default)]
pub(super) struct Transports(Vec<(Channel, JoinSet<()>)>);

impl Transports {
    /// Starts a transport. It must pass on only the messages of an authenticated peer.
    pub(super) fn add<F>(&mut self, name: &'static str, run: impl FnOnce(Channel) -> F)
    where
        F: Future<Output = Result<(), BoxError>> + Send + 'static,
    {
        let (shell_end, transport_end) = Channel::pair();
        let transport = run(transport_end);
        let mut task = JoinSet::new();
        task.spawn(async move {
            if let Err(error) = transport.await {
                tracing::warn!(%error, transport = name, "a terminal's connection failed");
            }
        });
        self.0.push((shell_end, task));
    }

    /// Runs a shell on the first transport that delivers a message, and stops the others.
    pub(super) async fn serve(self, login: &Login) {
        if self.0.is_empty() {
            return;
        }
        let attempts = self.0.into_iter().map(|(mut channel, task)| {
            Box::pin(async move { channel.receiver.recv().await.map(|first| (first, channel, task)).ok_or(()) })
        });
        let Ok(Ok(((first, channel, _task), others))) =
            tokio::time::timeout(CONNECT_TIMEOUT, select_ok(attempts)).await
        else {
            return;
        };
        drop(others);
        shell::serve(login, &first, channel).await;
    }
}
