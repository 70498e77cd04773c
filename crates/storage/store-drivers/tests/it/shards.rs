//! The filtered change feed of PostgreSQL. One client writes, and another watches.

use crate::fixture::{all_keys, next_changes, open, put};
use bytes::Bytes;
use futures_util::StreamExt as _;
use std::sync::Arc;
use store::shards::{self, ShardMask};
use store::{Commit, Error, KeyRange, Op, Revision, Store, Txn, WatchItem, WatchStream};
use test_support::stores::Postgres;

const OWN_POD: &str = "r/core/pods/own/default/web";
const OTHER_POD: &str = "r/core/pods/other/default/web";
const OTHER_CLUSTER: &str = "r/example.com/clusters/other/_/web";

struct Clients {
    writer: Arc<dyn Store>,
    reader: Arc<dyn Store>,
    _postgres: Postgres,
}

impl Clients {
    async fn start() -> Self {
        assert_ne!(mask_of(OWN_POD), mask_of(OTHER_POD));
        let postgres = Postgres::start().unwrap();
        Self { writer: open(&postgres.url()).await, reader: open(&postgres.url()).await, _postgres: postgres }
    }

    async fn put(&self, key: &str) -> Revision {
        put(&*self.writer, key, "v").await
    }

    /// Returns the reader's number of received changes, after its feed has passed all commits.
    async fn received(&self) -> u64 {
        let revision = self.writer.revision();
        let mut watch = self.reader.watch(&KeyRange::key("unused"), revision).await.unwrap();
        assert_eq!(watch.next().await, Some(Ok(WatchItem::Progress(revision))));
        self.reader.received_changes().unwrap()
    }

    async fn watch_shards(&self, shards: ShardMask) -> WatchStream {
        self.reader.watch_shards(&all_keys(), self.writer.revision(), shards).await.unwrap()
    }
}

fn mask_of(key: &str) -> ShardMask {
    ShardMask(1 << shards::of_key(key.as_bytes()).unwrap())
}

#[tokio::test]
async fn a_client_receives_only_shared_and_watched_keys() {
    let clients = Clients::start().await;
    let mut own = clients.watch_shards(mask_of(OWN_POD)).await;
    let mut clusters = clients.reader.watch(&KeyRange::prefix("r/example.com/clusters/"), Revision(0)).await.unwrap();
    for key in [OWN_POD, "lc/other", "r/core/pods/root/default/web"] {
        let cluster_revision = clients.put(OTHER_CLUSTER).await;
        let revision = clients.put(key).await;
        clients.put(OTHER_POD).await;
        assert_eq!(next_changes(&mut own).await.0, revision);
        assert_eq!(next_changes(&mut clusters).await.0, cluster_revision);
    }
    assert_eq!(clients.received().await, 6);

    drop(clusters);
    // The feed may have begun a read with the wider filter.
    clients.put(OTHER_POD).await;
    clients.received().await;
    clients.put(OTHER_CLUSTER).await;
    assert_eq!(clients.received().await, 6);
}

#[tokio::test]
async fn a_new_watch_replays_the_changes_that_the_feed_omitted() {
    let clients = Clients::start().await;
    let delete = Txn { conditions: Vec::new(), ops: vec![Op::Delete { key: OTHER_POD.into() }] };
    let skip_chunks = || futures_util::future::join_all((0..600).map(|_| clients.put(OTHER_CLUSTER)));
    skip_chunks().await;
    let created = clients.put(OTHER_POD).await;
    skip_chunks().await;
    let Ok(Commit::Done { revision: deleted }) = clients.writer.commit(delete).await else { panic!("not deleted") };
    skip_chunks().await;
    assert_eq!(clients.received().await, 0);

    let pods = KeyRange::prefix("r/core/pods/");
    let mut watches = [
        clients.reader.watch(&KeyRange::key(OTHER_POD), Revision(0)).await.unwrap(),
        clients.reader.watch(&pods, Revision(0)).await.unwrap(),
        clients.reader.watch_shards(&pods, Revision(0), mask_of(OTHER_POD)).await.unwrap(),
    ];
    let mut unread = clients.reader.watch(&KeyRange::key(OTHER_POD), Revision(0)).await.unwrap();
    let recreated = clients.put(OTHER_POD).await;
    for watch in &mut watches {
        for revision in [created, deleted, recreated] {
            assert_eq!(next_changes(watch).await.0, revision);
        }
    }
    clients.writer.compact(recreated).await.unwrap();
    assert_eq!(unread.next().await, Some(Err(Error::WatchLagged)));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn watches_that_come_and_go_during_writes_have_no_gap() {
    let clients = Clients::start().await;
    let write = async {
        loop {
            clients.put(OTHER_POD).await;
        }
    };
    let read = async {
        let mut position = Revision(0);
        for prefix in ["r/core/pods/other/", "r/core/pods/", ""].repeat(20) {
            let mut watch = clients.reader.watch(&KeyRange::prefix(prefix), position).await.unwrap();
            let target = clients.writer.revision().0 + 3;
            while position.0 < target {
                position.0 += 1;
                assert_eq!(next_changes(&mut watch).await.0, position);
            }
        }
    };
    tokio::select! {
        () = write => {}
        () = read => {}
    }
}

/// Keys with every length of name, every byte, and suffixes that resemble an account ID.
fn sample_keys() -> Vec<Bytes> {
    let text = "the-0uick.brown-f0x-jumps-over-9-lazy-dogs".repeat(2);
    let mut names: Vec<Vec<u8>> = (0..70).map(|length| text.as_bytes()[..length].to_vec()).collect();
    for byte in 0..=u8::MAX {
        names.push([b"web-0123abcd-0123456789abcde", &[byte][..]].concat());
        names.push([&[byte][..], b"0123456789abcdef"].concat());
    }
    names.extend(["root", "roots", "0123456789abcdef", "-0123456789abcde"].map(Vec::from));
    let mut keys: Vec<Bytes> = names.iter().map(|name| [b"r/\xff/pods/", &name[..], b"/_/x"].concat().into()).collect();
    keys.extend(["r", "r/core/pods", "r/core/pods/web", "staged/r/core/pods/web/_/x"].map(Bytes::from));
    keys
}

#[tokio::test]
async fn the_database_and_the_client_compute_the_same_shards() {
    let clients = Clients::start().await;
    let keys = sample_keys();
    // Each mask has the shards in which one bit has one value.
    for (bit, value) in (0..6).flat_map(|bit| [(bit, 0), (bit, 1)]) {
        let mask = ShardMask((0..64).filter(|shard| (shard >> bit) & 1 == value).map(|shard| 1_u64 << shard).sum());
        let mut watch = clients.watch_shards(mask).await;
        let before = clients.received().await;
        let ops = keys.iter().map(|key| Op::Put { key: key.clone(), value: "v".into() }).collect();
        clients.writer.commit(Txn { conditions: Vec::new(), ops }).await.unwrap();
        let expected: Vec<&Bytes> = keys.iter().filter(|key| mask.selects(key)).collect();
        let (_, changes) = next_changes(&mut watch).await;
        assert_eq!(changes.iter().map(store::Change::key).collect::<Vec<_>>(), expected);
        assert_eq!(clients.received().await - before, expected.len() as u64);
    }
}
