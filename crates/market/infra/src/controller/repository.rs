//! Reads and writes one account's records. Every write is a compare-and-swap.

use crate::index::{Claim, Index, Writer};
use crate::kinds::{Kind, SELF, scopes};
use crate::status::{EndReason, Problem, Status};
use crate::{lifecycle, record};
use atproto::Did;
use controller_runtime::ClientError;
use jiff::Timestamp;
use market::{Contracts, ErrorKind};
use market_protocol::{Record, RecordUri};
use serde_json::Value;

/// The reason of a problem that is retried with backoff.
pub(super) const UNAVAILABLE: &str = "Unavailable";
pub(super) const SIGN_IN_REQUIRED: &str = "SignInRequired";

impl From<market::Error> for Problem {
    fn from(error: market::Error) -> Self {
        match error.kind {
            ErrorKind::Forbidden => Self::new(
                SIGN_IN_REQUIRED,
                format!("sign in to the web console again to sync records, or run `requester sign-in` ({error})"),
            ),
            _ => Self::new(UNAVAILABLE, error.message),
        }
    }
}

impl From<ClientError> for Problem {
    fn from(error: ClientError) -> Self {
        Self::new(UNAVAILABLE, runtime::error_chain(&error))
    }
}

/// An account's repository, as this gateway accesses it.
pub(super) struct Repository<'a> {
    pub(super) contracts: &'a Contracts,
    pub(super) did: Did,
    pub(super) writer: Writer,
}

/// One version of the index record.
pub(super) struct StoredIndex {
    pub(super) index: Index,
    record: Option<Record>,
}

/// The records that [`Repository::end`] may end.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Endable {
    Own,
    OwnOrUnclaimed,
}

/// Returns the content of a record, or null.
pub(super) fn content(record: Option<&Record>) -> &Value {
    record.map_or(&Value::Null, |record| &record.value)
}

impl Repository<'_> {
    pub(super) fn uri(&self, kind: Kind, rkey: &str) -> Result<RecordUri, Problem> {
        Ok(RecordUri::try_from(format!("at://{}/{}/{rkey}", self.did, kind.collection()))?)
    }

    /// Returns `None` only if the account's PDS confirms that the record does not exist.
    pub(super) async fn read(&self, kind: Kind, rkey: &str) -> Result<Option<Record>, Problem> {
        Ok(self.contracts.network().record(&self.uri(kind, rkey)?).await?)
    }

    pub(super) async fn read_index(&self) -> Result<StoredIndex, Problem> {
        let record = self.read(Kind::Infra, SELF).await?;
        let index = Index::parse(content(record.as_ref())).map_err(|error| {
            let collection = Kind::Infra.collection();
            Problem::new("InvalidIndex", format!("correct or delete the record {collection}/{SELF}: {error}"))
        })?;
        Ok(StoredIndex { index, record })
    }

    /// Checks that the account's session may write the records.
    pub(super) async fn check_access(&self) -> Result<market::Repository, Problem> {
        let repository = self.contracts.repository(&self.did).await?;
        repository.check_access(&scopes()).await?;
        Ok(repository)
    }

    /// Writes a record if it still has the version `previous`, where `None` means absent.
    pub(super) async fn swap(
        &self,
        kind: Kind,
        rkey: &str,
        previous: Option<&Record>,
        value: Value,
    ) -> Result<Record, Problem> {
        let uri = self.uri(kind, rkey)?;
        let expected = previous.map(|record| record.cid.as_str());
        match self.check_access().await?.swap(&uri, expected, &value).await? {
            Some(cid) => Ok(Record { uri, cid, value }),
            None => Err(Problem::new(UNAVAILABLE, format!("another client changed {uri} at the same time; retrying"))),
        }
    }

    /// Replaces the index with an edited copy, unless the two are equal.
    pub(super) async fn write_index(&self, stored: &StoredIndex, edited: &Index) -> Result<(), Problem> {
        if *edited != stored.index {
            let previous = stored.record.as_ref();
            self.swap(Kind::Infra, SELF, previous, edited.to_record(content(previous), Timestamp::now())).await?;
        }
        Ok(())
    }

    /// Ends a record that this gateway has claimed, and whose object no longer exists or no longer uses it.
    pub(super) async fn end_as_deleted(&self, kind: Kind, rkey: &str) -> Result<(), Problem> {
        self.end(kind, rkey, &lifecycle::deleted_status(Timestamp::now()), Endable::Own).await
    }

    /// Writes a final `status` to an `endable` record, and moves it to the index's ended entries.
    pub(super) async fn end(&self, kind: Kind, rkey: &str, status: &Status, endable: Endable) -> Result<(), Problem> {
        let (stored, current) = tokio::try_join!(self.read_index(), self.read(kind, rkey))?;
        match stored.index.claim_of(kind, rkey, &self.writer) {
            Claim::Own => {}
            Claim::Unclaimed if endable == Endable::OwnOrUnclaimed => {}
            Claim::Unclaimed | Claim::Foreign(_) => return Ok(()),
        }
        let mut index = stored.index.clone();
        match current {
            None => index.remove(kind, rkey),
            Some(current) => {
                if !record::has_ended(&current.value) {
                    self.swap(kind, rkey, Some(&current), record::with_status(&current.value, status, None)).await?;
                }
                let ended_at = status.ended_at.unwrap_or_else(Timestamp::now);
                index.end(kind, rkey, ended_at, status.end_reason.unwrap_or(EndReason::Deleted));
            }
        }
        self.write_index(&stored, &index).await
    }
}
