//! The AT Protocol relays, event streams and bidders of a requester, which can change while it runs.

use crate::{Network, Source};
use atproto::{Did, Url};
use futures_util::StreamExt;
use futures_util::future::{AbortHandle, BoxFuture, abortable};
use futures_util::stream::FuturesUnordered;

/// The servers and accounts through which a requester finds bidders and their records.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Sources {
    /// The AT Protocol relays on which to search for bidders.
    pub relays: Vec<Url>,
    /// The Jetstream servers to stream records from, instead of the relays.
    pub jetstreams: Vec<Url>,
    /// Bidders to consider even if no relay lists them.
    pub bidders: Vec<Did>,
}

impl Sources {
    /// Creates a set of sources.
    pub fn new(relays: Vec<Url>, jetstreams: Vec<Url>, bidders: Vec<Did>) -> Self {
        Self { relays, jetstreams, bidders }
    }

    /// Returns the event streams on which bidders' records arrive. A Jetstream filters them by type, so it has far less
    /// traffic than a relay's full stream (firehose).
    pub fn streams(&self) -> Vec<Source> {
        if self.jetstreams.is_empty() {
            self.relays.iter().cloned().map(Source::Firehose).collect()
        } else {
            self.jetstreams.iter().cloned().map(Source::Jetstream).collect()
        }
    }
}

impl Network {
    /// Replaces the relays, streams and bidders that the users of this client were configured with. Existing contracts
    /// continue, and a stream that stays keeps its connection.
    pub fn set_sources(&self, sources: Sources) {
        self.sources.send_if_modified(|current| current.replace(sources.clone()) != Some(sources));
    }

    /// Returns the last value that was passed to [`set_sources`](Self::set_sources).
    pub fn sources(&self) -> Option<Sources> {
        self.sources.borrow().clone()
    }

    /// Returns the current event streams, which are `configured` unless they have been replaced.
    pub(crate) fn streams(&self, configured: &[Source]) -> Vec<Source> {
        self.sources.borrow().as_ref().map_or_else(|| configured.to_vec(), Sources::streams)
    }

    /// Runs `follow` for each event stream, and cancels it when the stream is removed. The streams are `configured`
    /// unless they have been replaced. It never returns.
    pub async fn follow_each_stream(&self, configured: &[Source], follow: impl Fn(Source) -> BoxFuture<'static, ()>) {
        let mut updates = self.sources.subscribe();
        let mut followed: Vec<(Source, AbortHandle)> = Vec::new();
        let mut running = FuturesUnordered::new();
        loop {
            let streams = self.streams(configured);
            for (_, handle) in followed.extract_if(.., |(source, _)| !streams.contains(source)) {
                handle.abort();
            }
            for source in streams {
                if followed.iter().all(|(other, _)| *other != source) {
                    let (task, handle) = abortable(follow(source.clone()));
                    running.push(task);
                    followed.push((source, handle));
                }
            }
            tokio::select! {
                // The channel cannot close, because `self` holds its sender.
                _ = updates.changed() => {}
                Some(_) = running.next() => {}
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use atproto::{HandleResolution, HttpClient, HttpOptions, Resolver, ResolverOptions};
    use futures_util::FutureExt;
    use parking_lot::Mutex;
    use std::sync::{Arc, Weak};

    #[tokio::test]
    async fn only_added_and_removed_streams_are_started_and_cancelled() {
        let url = |host: &str| format!("https://{host}.test").parse::<Url>().unwrap();
        let options = ResolverOptions::new(url("plc"), HandleResolution::DnsAndHttps);
        let network = Network::new(Resolver::new(HttpClient::new(HttpOptions::default()), options), None);
        let started = Mutex::new(Vec::<Weak<Source>>::new());
        let follow = |source| {
            let source = Arc::new(source);
            started.lock().push(Arc::downgrade(&source));
            std::future::pending::<()>().map(move |()| drop(source)).boxed()
        };
        let configured = [Source::Firehose(url("a")), Source::Firehose(url("b"))];
        let mut following = Box::pin(network.follow_each_stream(&configured, follow));
        let mut running = || {
            assert!((&mut following).now_or_never().is_none());
            started
                .lock()
                .iter()
                .map(|source| source.upgrade().map(|source| Source::clone(&source)))
                .collect::<Vec<_>>()
        };
        assert_eq!(running(), configured.clone().map(Some));

        network.set_sources(Sources::new(vec![url("b"), url("c")], Vec::new(), Vec::new()));
        assert_eq!(running(), [None, Some(Source::Firehose(url("b"))), Some(Source::Firehose(url("c")))]);
    }
}
