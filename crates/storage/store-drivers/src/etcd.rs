//! The etcd driver. It uses the v3 API of etcd 3.4 or later.

mod changes;
mod client;
mod connection;
mod layout;
mod messages;
mod txn;

use crate::Options;
use crate::backend::{Backend, Status, not_initialized};
use crate::failover::{Failover, Failure, Kind};
use crate::url::StoreUrl;
use async_trait::async_trait;
use client::{EtcdConnector, classify, is_out_of_range};
use futures_util::stream::BoxStream;
use layout::Layout;
use messages::{Compare, RangeRequest, RangeResponse, RequestOp, ResponseHeader, TxnRequest};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use store::driver::Chunk;
use store::{Commit, Error, KeyRange, RangeResult, Revision, Txn};

pub(crate) struct Etcd {
    failover: Failover<EtcdConnector>,
    layout: Layout,
    /// A lower bound of the compacted revision.
    compacted: AtomicU64,
}

impl Etcd {
    pub(crate) async fn connect(url: &StoreUrl, options: &Options) -> Result<Self, Error> {
        let marker_key = layout::marker_key(&url.namespace);
        let failover = Failover::new(EtcdConnector::new(url, marker_key.clone())?, url.endpoints.clone(), options);
        let (key, create) = (&marker_key, options.create);
        let response = failover.call(Kind::Idempotent, |session| {
            Box::pin(async move {
                let connection = &session.connection;
                let found = connection.range(RangeRequest::key(key.clone())).await.map_err(classify)?;
                if !found.kvs.is_empty() || !create {
                    return Ok(found);
                }
                let txn = TxnRequest {
                    compare: vec![Compare::absent(key.clone())],
                    success: vec![RequestOp::put(key.clone(), layout::encode_marker(Revision(0)))],
                    failure: Vec::new(),
                };
                connection.txn(txn).await.map_err(classify)?;
                connection.range(RangeRequest::key(key.clone())).await.map_err(classify)
            })
        });
        let response = response.await?;
        failover
            .call(Kind::Idempotent, |session| Box::pin(async move { client::check_access(&session.connection).await }))
            .await?;
        let marker = response.kvs.first().ok_or_else(not_initialized)?;
        let layout = Layout::new(&url.namespace, &marker.value, marker.mod_revision)?;
        Ok(Self { failover, compacted: AtomicU64::new(layout.first_revision.0), layout })
    }

    /// Sends a range request. Returns `None` if etcd cannot serve the revision that it selects.
    async fn try_get(&self, kind: Kind, request: &RangeRequest) -> Result<Option<RangeResponse>, Error> {
        let response = self.failover.call(kind, |session| {
            Box::pin(async move {
                match session.connection.range(request.clone()).await {
                    Err(error) if is_out_of_range(&error) => Ok(None),
                    result => result.map(Some).map_err(classify),
                }
            })
        });
        response.await
    }

    async fn get(
        &self,
        range: &KeyRange,
        at: Option<Revision>,
        mut request: RangeRequest,
    ) -> Result<RangeResponse, Error> {
        (request.key, request.range_end) = self.layout.range(range);
        let Some(at) = at else {
            return self.try_get(Kind::Idempotent, &request).await?.ok_or_else(no_revision);
        };
        request.revision = self.layout.etcd_revision(at);
        if at >= self.layout.first_revision
            && let Some(response) = self.try_get(Kind::Idempotent, &request).await?
        {
            return Ok(response);
        }
        self.status().await?.resolve(Some(at))?;
        // The store reached the revision after the first request.
        self.try_get(Kind::Idempotent, &request).await?.ok_or_else(no_revision)
    }

    /// Returns the current revision, or `None` if etcd cannot serve a read `at`.
    async fn probe(&self, at: Option<Revision>) -> Result<Option<Revision>, Error> {
        let revision = at.map_or(0, |at| self.layout.etcd_revision(at));
        let request = RangeRequest { revision, count_only: true, ..RangeRequest::key(self.layout.marker_key.clone()) };
        let response = self.try_get(Kind::HealthCheck, &request).await?;
        Ok(response.map(|response| self.header_revision(response.header.as_ref())))
    }

    fn header_revision(&self, header: Option<&ResponseHeader>) -> Revision {
        self.layout.revision(header.map_or(0, |header| header.revision))
    }
}

fn no_revision() -> Error {
    Error::Unavailable("etcd cannot serve a revision that it has just reported".to_owned())
}

#[async_trait]
impl Backend for Etcd {
    async fn status(&self) -> Result<Status, Error> {
        let known = Revision(self.compacted.load(Ordering::Acquire));
        if let Some(revision) = self.probe(Some(known)).await? {
            return Ok(Status { revision, compacted: known });
        }
        // etcd has no request that returns its compacted revision, so bisect. This happens once per compaction.
        let mut revision = self.probe(None).await?.ok_or_else(no_revision)?;
        let (mut unreadable, mut readable) = (known.0, revision.0);
        while unreadable + 1 < readable {
            let middle = unreadable.midpoint(readable);
            match self.probe(Some(Revision(middle))).await? {
                Some(current) => (readable, revision) = (middle, current),
                None => unreadable = middle,
            }
        }
        self.compacted.fetch_max(readable, Ordering::AcqRel);
        Ok(Status { revision, compacted: Revision(readable) })
    }

    async fn page(&self, range: &KeyRange, at: Option<Revision>, limit: usize) -> Result<RangeResult, Error> {
        let request = RangeRequest { limit: limit.try_into().unwrap_or(i64::MAX), ..RangeRequest::default() };
        let response = self.get(range, at, request).await?;
        Ok(RangeResult {
            entries: response.kvs.iter().filter_map(|found| self.layout.entry(found)).collect(),
            revision: at.unwrap_or_else(|| self.header_revision(response.header.as_ref())),
            more: response.more,
        })
    }

    async fn count(&self, range: &KeyRange, at: Option<Revision>) -> Result<usize, Error> {
        let request = RangeRequest { count_only: true, ..RangeRequest::default() };
        Ok(self.get(range, at, request).await?.count.try_into().unwrap_or_default())
    }

    async fn commit(&self, txn: Txn, bytes: usize) -> Result<Commit, Error> {
        let response = self.failover.call(Kind::Commit, |session| {
            let request = txn::encode(&self.layout, &txn);
            Box::pin(async move {
                session.connection.txn(request).await.map_err(|error| client::classify_commit(error, bytes))
            })
        });
        let response = response.await?;
        if response.succeeded {
            Ok(Commit::Done { revision: self.header_revision(response.header.as_ref()) })
        } else {
            txn::conflict(&self.layout, &txn, &response)
        }
    }

    async fn compact(&self, revision: Revision) -> Result<(), Error> {
        let etcd_revision = self.layout.etcd_revision(revision);
        let response = self.failover.call(Kind::Idempotent, |session| {
            Box::pin(async move {
                match session.connection.compact(etcd_revision).await {
                    // Another process has compacted at least as far.
                    Err(error) if is_out_of_range(&error) => Ok(()),
                    result => result.map_err(classify),
                }
            })
        });
        response.await?;
        self.compacted.fetch_max(revision.0, Ordering::AcqRel);
        Ok(())
    }

    fn changes(self: Arc<Self>, after: Revision) -> BoxStream<'static, Result<Chunk, Error>> {
        changes::stream(self, after)
    }

    async fn reset(&self, revision: Revision) -> Result<(), Error> {
        let response = self.failover.call(Kind::Commit, |session| {
            let (start, end) = self.layout.range(&KeyRange::prefix(""));
            let request = TxnRequest {
                success: vec![
                    RequestOp::delete_range(start, end),
                    RequestOp::put(self.layout.marker_key.clone(), layout::encode_marker(revision)),
                ],
                ..TxnRequest::default()
            };
            Box::pin(async move {
                session.connection.txn(request).await.map_err(classify)?;
                Ok::<_, Failure>(())
            })
        });
        response.await
    }
}
