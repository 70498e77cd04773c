//! The protobuf messages of etcd's v3 API, with only the fields that the driver uses.

use prost::{Enumeration, Message, Oneof};

/// As both the key and the end of a range, selects every key.
pub(super) const ALL_KEYS: &[u8] = b"\0";

#[derive(Clone, Message)]
pub(super) struct ResponseHeader {
    #[prost(int64, tag = "3")]
    pub(super) revision: i64,
}

#[derive(Clone, Message)]
pub(super) struct KeyValue {
    #[prost(bytes = "vec", tag = "1")]
    pub(super) key: Vec<u8>,
    #[prost(int64, tag = "2")]
    pub(super) create_revision: i64,
    #[prost(int64, tag = "3")]
    pub(super) mod_revision: i64,
    #[prost(bytes = "vec", tag = "5")]
    pub(super) value: Vec<u8>,
}

#[derive(Clone, Message)]
pub(super) struct RangeRequest {
    #[prost(bytes = "vec", tag = "1")]
    pub(super) key: Vec<u8>,
    /// Empty for a single key.
    #[prost(bytes = "vec", tag = "2")]
    pub(super) range_end: Vec<u8>,
    /// Zero for no limit.
    #[prost(int64, tag = "3")]
    pub(super) limit: i64,
    /// Zero for the current revision.
    #[prost(int64, tag = "4")]
    pub(super) revision: i64,
    #[prost(bool, tag = "9")]
    pub(super) count_only: bool,
}

impl RangeRequest {
    /// Reads the current value of one key.
    pub(super) fn key(key: Vec<u8>) -> Self {
        Self { key, ..Self::default() }
    }
}

#[derive(Clone, Message)]
pub(super) struct RangeResponse {
    #[prost(message, optional, tag = "1")]
    pub(super) header: Option<ResponseHeader>,
    #[prost(message, repeated, tag = "2")]
    pub(super) kvs: Vec<KeyValue>,
    #[prost(bool, tag = "3")]
    pub(super) more: bool,
    #[prost(int64, tag = "4")]
    pub(super) count: i64,
}

#[derive(Clone, Message)]
pub(super) struct PutRequest {
    #[prost(bytes = "vec", tag = "1")]
    key: Vec<u8>,
    #[prost(bytes = "vec", tag = "2")]
    value: Vec<u8>,
}

#[derive(Clone, Message)]
pub(super) struct DeleteRangeRequest {
    #[prost(bytes = "vec", tag = "1")]
    key: Vec<u8>,
    /// Empty for a single key.
    #[prost(bytes = "vec", tag = "2")]
    range_end: Vec<u8>,
}

/// One operation of a transaction.
#[derive(Clone, Message)]
pub(super) struct RequestOp {
    #[prost(oneof = "Operation", tags = "1, 2, 3, 4")]
    operation: Option<Operation>,
}

#[derive(Clone, Oneof)]
enum Operation {
    #[prost(message, tag = "1")]
    Range(RangeRequest),
    #[prost(message, tag = "2")]
    Put(PutRequest),
    #[prost(message, tag = "3")]
    DeleteRange(DeleteRangeRequest),
    #[prost(message, tag = "4")]
    Txn(TxnRequest),
}

impl RequestOp {
    pub(super) fn get(key: Vec<u8>) -> Self {
        Self { operation: Some(Operation::Range(RangeRequest::key(key))) }
    }

    pub(super) fn put(key: Vec<u8>, value: Vec<u8>) -> Self {
        Self { operation: Some(Operation::Put(PutRequest { key, value })) }
    }

    pub(super) fn delete(key: Vec<u8>) -> Self {
        Self::delete_range(key, Vec::new())
    }

    pub(super) fn delete_range(key: Vec<u8>, range_end: Vec<u8>) -> Self {
        Self { operation: Some(Operation::DeleteRange(DeleteRangeRequest { key, range_end })) }
    }

    /// Nests `operations` in a transaction without conditions.
    pub(super) fn nested(operations: Vec<Self>) -> Self {
        Self { operation: Some(Operation::Txn(TxnRequest { success: operations, ..TxnRequest::default() })) }
    }
}

/// The result of one operation of a transaction.
#[derive(Clone, Message)]
pub(super) struct ResponseOp {
    /// `None` unless the operation was a read.
    #[prost(message, optional, tag = "1")]
    pub(super) range: Option<RangeResponse>,
}

/// One condition of a transaction.
#[derive(Clone, Message)]
pub(super) struct Compare {
    #[prost(enumeration = "Relation", tag = "1")]
    relation: i32,
    #[prost(enumeration = "Target", tag = "2")]
    target: i32,
    #[prost(bytes = "vec", tag = "3")]
    key: Vec<u8>,
    #[prost(oneof = "Operand", tags = "5, 6")]
    operand: Option<Operand>,
}

#[derive(Clone, Copy, Debug, Enumeration)]
enum Relation {
    Equal = 0,
    Greater = 1,
}

#[derive(Clone, Copy, Debug, Enumeration)]
enum Target {
    /// The default, which protobuf does not transmit.
    Version = 0,
    CreateRevision = 1,
    ModRevision = 2,
}

#[derive(Clone, Oneof)]
enum Operand {
    #[prost(int64, tag = "5")]
    CreateRevision(i64),
    #[prost(int64, tag = "6")]
    ModRevision(i64),
}

impl Compare {
    pub(super) fn absent(key: Vec<u8>) -> Self {
        Self::new(key, Relation::Equal, Operand::CreateRevision(0))
    }

    pub(super) fn present(key: Vec<u8>) -> Self {
        Self::new(key, Relation::Greater, Operand::CreateRevision(0))
    }

    pub(super) fn modified_at(key: Vec<u8>, revision: i64) -> Self {
        Self::new(key, Relation::Equal, Operand::ModRevision(revision))
    }

    fn new(key: Vec<u8>, relation: Relation, operand: Operand) -> Self {
        let target = match operand {
            Operand::CreateRevision(_) => Target::CreateRevision,
            Operand::ModRevision(_) => Target::ModRevision,
        };
        Self { relation: relation.into(), target: target.into(), key, operand: Some(operand) }
    }
}

#[derive(Clone, Message)]
pub(super) struct TxnRequest {
    #[prost(message, repeated, tag = "1")]
    pub(super) compare: Vec<Compare>,
    #[prost(message, repeated, tag = "2")]
    pub(super) success: Vec<RequestOp>,
    #[prost(message, repeated, tag = "3")]
    pub(super) failure: Vec<RequestOp>,
}

#[derive(Clone, Message)]
pub(super) struct TxnResponse {
    #[prost(message, optional, tag = "1")]
    pub(super) header: Option<ResponseHeader>,
    #[prost(bool, tag = "2")]
    pub(super) succeeded: bool,
    #[prost(message, repeated, tag = "3")]
    pub(super) responses: Vec<ResponseOp>,
}

#[derive(Clone, Message)]
pub(super) struct CompactionRequest {
    #[prost(int64, tag = "1")]
    pub(super) revision: i64,
}

#[derive(Clone, Message)]
pub(super) struct WatchRequest {
    #[prost(message, optional, tag = "1")]
    pub(super) create: Option<WatchCreateRequest>,
}

#[derive(Clone, Message)]
pub(super) struct WatchCreateRequest {
    #[prost(bytes = "vec", tag = "1")]
    pub(super) key: Vec<u8>,
    #[prost(bytes = "vec", tag = "2")]
    pub(super) range_end: Vec<u8>,
    #[prost(int64, tag = "3")]
    pub(super) start_revision: i64,
    #[prost(bool, tag = "6")]
    pub(super) prev_kv: bool,
}

#[derive(Clone, Message)]
pub(super) struct WatchResponse {
    #[prost(bool, tag = "4")]
    pub(super) canceled: bool,
    /// Not zero if a compaction cancelled the watch.
    #[prost(int64, tag = "5")]
    pub(super) compact_revision: i64,
    #[prost(string, tag = "6")]
    pub(super) cancel_reason: String,
    #[prost(message, repeated, tag = "11")]
    pub(super) events: Vec<WatchEvent>,
}

#[derive(Clone, Message)]
pub(super) struct WatchEvent {
    #[prost(enumeration = "EventType", tag = "1")]
    pub(super) event_type: i32,
    #[prost(message, optional, tag = "2")]
    pub(super) kv: Option<KeyValue>,
    #[prost(message, optional, tag = "3")]
    pub(super) prev_kv: Option<KeyValue>,
}

#[derive(Clone, Copy, Debug, Enumeration)]
pub(super) enum EventType {
    Put = 0,
    Delete = 1,
}

/// Has no `Debug`, because it holds a password.
#[derive(Clone, Message)]
#[prost(skip_debug)]
pub(super) struct AuthenticateRequest {
    #[prost(string, tag = "1")]
    pub(super) name: String,
    #[prost(string, tag = "2")]
    pub(super) password: String,
}

#[derive(Clone, Message)]
#[prost(skip_debug)]
pub(super) struct AuthenticateResponse {
    #[prost(string, tag = "2")]
    pub(super) token: String,
}
