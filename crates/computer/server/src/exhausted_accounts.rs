//! Keeps the proxy's traffic from the accounts that have reached a monthly limit, which their Workspaces record.

use api::Workspace;
use api::account::{LimitState, MonthlyResource, ROOT, account_of};
use controller_runtime::Informers;
use ingress::Stream;
use parking_lot::RwLock;
use std::collections::BTreeMap;
use std::io::{self, IoSlice};
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};

const NO_TRAFFIC: &str = "this site is unavailable, because its account has reached its monthly limit on traffic";
const NO_NODE_HOURS: &str = "this site is unavailable, because its account has reached its monthly limit on node-hours";

/// The exhausted resource of each such account ID, and traffic if both are. Clones share the same state.
#[derive(Clone, Default)]
pub(crate) struct ExhaustedAccounts(Arc<RwLock<BTreeMap<String, MonthlyResource>>>);

impl ExhaustedAccounts {
    /// Creates a table that the informer keeps up to date.
    pub(crate) fn new(informers: &Informers) -> Self {
        let accounts = Self::default();
        let table = accounts.0.clone();
        informers.of::<Workspace>().store().on_change(move |change| {
            if &*change.key.cluster != ROOT {
                return;
            }
            let mut table = table.write();
            if let Some(account) = change.before.as_ref().and_then(|workspace| workspace.spec.cluster.as_ref()) {
                table.remove(account);
            }
            if let Some(workspace) = &change.after
                && let Some(account) = &workspace.spec.cluster
                && let Some(resource) = exhausted_resource(workspace)
            {
                table.insert(account.clone(), resource);
            }
        });
        accounts
    }

    /// Returns the text for the clients of a logical cluster, if they must be refused.
    pub(crate) fn refusal(&self, cluster: &str) -> Option<&'static str> {
        match self.0.read().get(account_of(cluster)?)? {
            MonthlyResource::TrafficBytes => Some(NO_TRAFFIC),
            _ => Some(NO_NODE_HOURS),
        }
    }

    /// Makes a connection to a Pod fail at its next use after the account has reached its limit on traffic.
    pub(crate) fn end_at_limit(&self, cluster: &str, stream: impl Stream) -> Box<dyn Stream> {
        match account_of(cluster) {
            Some(account) => Box::new(LimitedStream { stream, accounts: self.clone(), account: account.to_owned() }),
            None => Box::new(stream),
        }
    }
}

fn exhausted_resource(workspace: &Workspace) -> Option<MonthlyResource> {
    [MonthlyResource::TrafficBytes, MonthlyResource::NodeSeconds]
        .into_iter()
        .find(|resource| workspace.limit_state(*resource) == LimitState::Exhausted)
}

struct LimitedStream<S> {
    stream: S,
    accounts: ExhaustedAccounts,
    account: String,
}

impl<S: Stream> LimitedStream<S> {
    fn checked(&mut self) -> io::Result<Pin<&mut S>> {
        if self.accounts.0.read().get(&self.account) == Some(&MonthlyResource::TrafficBytes) {
            return Err(io::Error::other(NO_TRAFFIC));
        }
        Ok(Pin::new(&mut self.stream))
    }
}

impl<S: Stream> AsyncRead for LimitedStream<S> {
    fn poll_read(mut self: Pin<&mut Self>, cx: &mut Context<'_>, buffer: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        self.checked()?.poll_read(cx, buffer)
    }
}

impl<S: Stream> AsyncWrite for LimitedStream<S> {
    fn poll_write(mut self: Pin<&mut Self>, cx: &mut Context<'_>, data: &[u8]) -> Poll<io::Result<usize>> {
        self.checked()?.poll_write(cx, data)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        slices: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        self.checked()?.poll_write_vectored(cx, slices)
    }

    fn is_write_vectored(&self) -> bool {
        self.stream.is_write_vectored()
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_shutdown(cx)
    }
}
