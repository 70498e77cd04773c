//! The etcd driver. It uses the v3 API of etcd 3.4 or later.

mod changes;
mod client;
mod layout;
mod txn;

use crate::Options;
use crate::backend::{Backend, Status, not_initialized};
use crate::failover::{Failover, Failure, Kind};
use crate::url::StoreUrl;
use async_trait::async_trait;
use client::{EtcdConnector, classify, is_out_of_range};
use etcd_client::{Compare, CompareOp, DeleteOptions, GetOptions, GetResponse, ResponseHeader, TxnOp};
use futures_util::stream::BoxStream;
use layout::Layout;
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
                let mut kv = session.connection.kv.clone();
                let found = kv.get(key.clone(), None).await.map_err(classify)?;
                if !found.kvs().is_empty() || !create {
                    return Ok(found);
                }
                let txn = etcd_client::Txn::new()
                    .when([Compare::create_revision(key.clone(), CompareOp::Equal, 0)])
                    .and_then([TxnOp::put(key.clone(), layout::encode_marker(Revision(0)), None)]);
                kv.txn(txn).await.map_err(classify)?;
                kv.get(key.clone(), None).await.map_err(classify)
            })
        });
        let response = response.await?;
        failover
            .call(Kind::Idempotent, |session| Box::pin(async move { session.connection.check_access().await }))
            .await?;
        let marker = response.kvs().first().ok_or_else(not_initialized)?;
        let layout = Layout::new(&url.namespace, marker.value(), marker.mod_revision())?;
        Ok(Self { failover, compacted: AtomicU64::new(layout.first_revision.0), layout })
    }

    /// Sends a range request. Returns `None` if etcd cannot serve the revision that `options` selects.
    async fn try_get(&self, kind: Kind, key: &[u8], options: &GetOptions) -> Result<Option<GetResponse>, Error> {
        let response = self.failover.call(kind, |session| {
            Box::pin(async move {
                match session.connection.kv.clone().get(key, Some(options.clone())).await {
                    Err(error) if is_out_of_range(&error) => Ok(None),
                    result => result.map(Some).map_err(classify),
                }
            })
        });
        response.await
    }

    async fn get(&self, range: &KeyRange, at: Option<Revision>, options: GetOptions) -> Result<GetResponse, Error> {
        let (start, end) = self.layout.range(range);
        let options = options.with_range(end);
        let Some(at) = at else {
            return self.try_get(Kind::Idempotent, &start, &options).await?.ok_or_else(no_revision);
        };
        let options = options.with_revision(self.layout.etcd_revision(at));
        if at >= self.layout.first_revision
            && let Some(response) = self.try_get(Kind::Idempotent, &start, &options).await?
        {
            return Ok(response);
        }
        self.status().await?.resolve(Some(at))?;
        // The store reached the revision after the first request.
        self.try_get(Kind::Idempotent, &start, &options).await?.ok_or_else(no_revision)
    }

    /// Returns the current revision, or `None` if etcd cannot serve a read `at`.
    async fn probe(&self, at: Option<Revision>) -> Result<Option<Revision>, Error> {
        let options =
            GetOptions::new().with_count_only().with_revision(at.map_or(0, |at| self.layout.etcd_revision(at)));
        let response = self.try_get(Kind::HealthCheck, &self.layout.marker_key, &options).await?;
        Ok(response.map(|response| self.header_revision(response.header())))
    }

    fn header_revision(&self, header: Option<&ResponseHeader>) -> Revision {
        self.layout.revision(header.map_or(0, ResponseHeader::revision))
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
        let response = self.get(range, at, GetOptions::new().with_limit(limit.try_into().unwrap_or(i64::MAX))).await?;
        Ok(RangeResult {
            entries: response.kvs().iter().filter_map(|found| self.layout.entry(found)).collect(),
            revision: at.unwrap_or_else(|| self.header_revision(response.header())),
            more: response.more(),
        })
    }

    async fn count(&self, range: &KeyRange, at: Option<Revision>) -> Result<usize, Error> {
        Ok(self.get(range, at, GetOptions::new().with_count_only()).await?.count().try_into().unwrap_or_default())
    }

    async fn commit(&self, txn: Txn, bytes: usize) -> Result<Commit, Error> {
        let response = self.failover.call(Kind::Commit, |session| {
            let request = txn::encode(&self.layout, &txn);
            Box::pin(async move {
                session.connection.kv.clone().txn(request).await.map_err(|error| client::classify_commit(error, bytes))
            })
        });
        let response = response.await?;
        if response.succeeded() {
            Ok(Commit::Done { revision: self.header_revision(response.header()) })
        } else {
            txn::conflict(&self.layout, &txn, &response)
        }
    }

    async fn compact(&self, revision: Revision) -> Result<(), Error> {
        let etcd_revision = self.layout.etcd_revision(revision);
        let response = self.failover.call(Kind::Idempotent, |session| {
            Box::pin(async move {
                match session.connection.kv.clone().compact(etcd_revision, None).await {
                    // Another process has compacted at least as far.
                    Err(error) if is_out_of_range(&error) => Ok(()),
                    result => result.map(drop).map_err(classify),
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
            let request = etcd_client::Txn::new().and_then([
                TxnOp::delete(start, Some(DeleteOptions::new().with_range(end))),
                TxnOp::put(self.layout.marker_key.clone(), layout::encode_marker(revision), None),
            ]);
            Box::pin(async move {
                session.connection.kv.clone().txn(request).await.map_err(classify)?;
                Ok::<_, Failure>(())
            })
        });
        response.await
    }
}
