//! Writes an account's records.

use crate::call_error::CallError;
use crate::network::get_record_call;
use crate::password_session::{PasswordSession, PasswordSessionStore};
use crate::pauses::Pauses;
use crate::{ErrorKind, Result, scopes, unavailable};
use atproto::rate_limit::{CREATE_POINTS, DELETE_POINTS, UPDATE_POINTS};
use atproto::xrpc::{self, Call};
use atproto::{Did, Resolver, Secret, oauth};
use jiff::Timestamp;
use market_protocol::bidder::{WriteBudget, WriteLimits};
use market_protocol::outbox::Action;
use market_protocol::pause::{self, CallKind};
use market_protocol::{Record, RecordUri, StrongRef};
use parking_lot::{Mutex, MutexGuard};
use serde_json::{Value, json};
use std::sync::Arc;

/// Write access to one repository. Errors are `Forbidden` if the user must sign in again.
///
/// After a rate limit, and while the account is deactivated or taken down, calls fail without a request. The error is
/// `Unavailable` and names the time of the next attempt. Clones share that state.
#[derive(Clone, Debug)]
pub struct Repository {
    did: Did,
    credential: Credential,
    guard: Option<Guard>,
    pauses: Pauses,
    /// Counts the points of all writes. Only a bidder consults it.
    budget: Arc<Mutex<WriteBudget>>,
}

/// Decides whether a call may be made now.
#[derive(Clone)]
struct Guard(Arc<dyn Fn() -> Result<(), String> + Send + Sync>);

impl std::fmt::Debug for Guard {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("Guard")
    }
}

#[derive(Clone, Debug)]
enum Credential {
    OAuth(oauth::Client),
    Password(Arc<PasswordSession>),
}

impl Repository {
    fn new(did: Did, credential: Credential) -> Self {
        let budget = Arc::new(Mutex::new(WriteBudget::new(WriteLimits::REFERENCE)));
        Self { did, credential, guard: None, pauses: Pauses::default(), budget }
    }

    /// Uses the OAuth session that `client` holds for the account.
    pub fn oauth(client: oauth::Client, did: Did) -> Self {
        Self::new(did, Credential::OAuth(client))
    }

    /// Signs in with a password on first use, and refreshes that session afterwards.
    pub fn password(resolver: Resolver, did: Did, password: Secret) -> Self {
        let session = PasswordSession::new(resolver, password, None);
        Self::new(did, Credential::Password(Arc::new(session)))
    }

    /// Like [`Self::password`], but continues the session in `store`, so that a new process need not sign in.
    pub fn stored_password(
        resolver: Resolver,
        did: Did,
        password: Secret,
        store: Arc<dyn PasswordSessionStore>,
    ) -> Self {
        let session = PasswordSession::new(resolver, password, Some(store));
        Self::new(did, Credential::Password(Arc::new(session)))
    }

    /// Runs `guard` before each call. If it returns an error, the call fails with that message and can be retried.
    pub fn with_guard(self, guard: impl Fn() -> Result<(), String> + Send + Sync + 'static) -> Self {
        Self { guard: Some(Guard(Arc::new(guard))), ..self }
    }

    fn check_guard(&self) -> Result<()> {
        self.guard.as_ref().map_or(Ok(()), |guard| guard.0().map_err(|reason| ErrorKind::Unavailable.error(reason)))
    }

    pub(crate) fn with_pauses(self, pauses: Pauses) -> Self {
        Self { pauses, ..self }
    }

    pub(crate) fn check_pause(&self, kind: CallKind) -> Result<()> {
        self.pauses.check(&self.did, kind)
    }

    pub(crate) fn budget(&self) -> MutexGuard<'_, WriteBudget> {
        self.budget.lock()
    }

    /// Returns the account.
    pub fn did(&self) -> &Did {
        &self.did
    }

    /// Checks that the account is signed in and not paused, and has granted the space-separated `required_scopes`.
    pub async fn check_access(&self, required_scopes: &str) -> Result<()> {
        self.check_guard()?;
        self.check_pause(CallKind::Write)?;
        self.pauses.observe(&self.did, CallKind::Query, self.check_session(required_scopes).await)
    }

    /// Returns whether the account is signed in and has granted the optional `scopes`.
    pub(crate) async fn has_scopes(&self, scopes: &str) -> Result<bool> {
        match self.check_access(scopes).await {
            Err(error) if error.kind == ErrorKind::Forbidden => Ok(false),
            result => result.map(|()| true),
        }
    }

    async fn check_session(&self, required_scopes: &str) -> Result<()> {
        let did = &self.did;
        let granted = match &self.credential {
            Credential::Password(session) => return session.client(did).await.map(drop),
            Credential::OAuth(client) => client.session(did).await.map_err(oauth_error)?.scope,
        };
        scopes::first_missing(required_scopes, &granted).map_or(Ok(()), |scope| {
            Err(ErrorKind::Forbidden.error(format!("the session of {did} lacks the permission {scope}; sign in again")))
        })
    }

    /// Creates a record. Succeeds if it already exists with the same content.
    pub async fn create(&self, record: &Record) -> Result<()> {
        let Err(error) = self.write("createRecord", CREATE_POINTS, &record.uri, Some(&record.value)).await else {
            return Ok(());
        };
        self.check_pause(CallKind::Write)?;
        // The protocol defines no error name for an existing record.
        match self.call(&get_record_call(&record.uri)).await {
            Ok(existing) if existing["cid"] == record.cid => Ok(()),
            _ => Err(error),
        }
    }

    /// Creates or replaces a record.
    pub async fn put(&self, record: &Record) -> Result<()> {
        self.write("putRecord", UPDATE_POINTS, &record.uri, Some(&record.value)).await
    }

    /// Writes a record if its current CID is `expected`, or if it is absent and `expected` is `None`. Returns the new
    /// CID, or `None` if the record has another version.
    pub async fn swap(&self, uri: &RecordUri, expected: Option<&str>, value: &Value) -> Result<Option<String>> {
        let RecordUri { repo, collection, rkey } = uri;
        let input =
            json!({"repo": repo, "collection": collection, "rkey": rkey, "record": value, "swapRecord": expected});
        match self.call_write("putRecord", UPDATE_POINTS, &input).await {
            Ok(output) => match output["cid"].as_str() {
                Some(cid) => Ok(Some(cid.into())),
                None => Err(ErrorKind::Unavailable.error("the PDS returned no CID")),
            },
            Err(failure) if failure.is_failed_swap() => Ok(None),
            Err(failure) => Err(failure.error),
        }
    }

    /// Deletes one version of a record. Returns false if the record has another version.
    pub async fn delete_version(&self, version: &StrongRef) -> Result<bool> {
        let RecordUri { repo, collection, rkey } = &version.uri;
        let input = json!({"repo": repo, "collection": collection, "rkey": rkey, "swapRecord": version.cid});
        match self.call_write("deleteRecord", DELETE_POINTS, &input).await {
            Ok(_) => Ok(true),
            Err(failure) if failure.is_failed_swap() => Ok(false),
            Err(failure) => Err(failure.error),
        }
    }

    /// Deletes a record, if it exists.
    pub async fn delete(&self, uri: &RecordUri) -> Result<()> {
        self.write("deleteRecord", DELETE_POINTS, uri, None).await
    }

    /// Returns a short-lived token with which the account can call one method of the service `audience`.
    pub async fn service_token(&self, audience: &str, method: &str) -> Result<Secret> {
        let call =
            |audience| Call::query("com.atproto.server.getServiceAuth").param("aud", audience).param("lxm", method);
        let output = match (self.send(CallKind::Query, &call(audience)).await, audience.split_once('#')) {
            // Some servers reject an audience of the form `DID#service`, the reference PDS 0.4 with status 500. Peers also
            // accept the DID alone.
            (Err(failure), Some((did, _))) if failure.is_rejection() => self.call(&call(did)).await?,
            (result, _) => result.map_err(CallError::into_error)?,
        };
        token_field(&output, "token")
    }

    /// Performs the record writes among `actions` in one commit. May fail if one of them has already taken effect.
    pub(crate) async fn apply_batch(&self, actions: &[&Action]) -> Result<()> {
        let write = |operation: &str, uri: &RecordUri| {
            let kind = format!("com.atproto.repo.applyWrites#{operation}");
            json!({"$type": kind, "collection": uri.collection, "rkey": uri.rkey})
        };
        let writes = actions.iter().filter_map(|action| match action {
            Action::CreateRecord(record) => {
                let mut create = write("create", &record.uri);
                create["value"] = record.value.clone();
                Some(create)
            }
            Action::DeleteRecord(uri) => Some(write("delete", uri)),
            _ => None,
        });
        let input = json!({"repo": self.did, "writes": writes.collect::<Value>()});
        let points = actions.iter().map(|action| match action {
            Action::CreateRecord(_) => CREATE_POINTS,
            Action::DeleteRecord(_) => DELETE_POINTS,
            _ => 0,
        });
        self.call_write("applyWrites", points.sum(), &input).await.map(drop).map_err(CallError::into_error)
    }

    /// Calls a method of the account's PDS.
    pub(crate) async fn call(&self, call: &Call) -> Result<Value> {
        self.send(CallKind::Query, call).await.map_err(CallError::into_error)
    }

    /// Calls a procedure of `com.atproto.repo` that costs `points`.
    async fn call_write(&self, method: &str, points: u32, input: &Value) -> Result<Value, CallError> {
        let call = Call::procedure(&format!("com.atproto.repo.{method}")).json(input);
        self.send(CallKind::Write, &call).await.inspect(|_| self.budget().spend(points, Timestamp::now()))
    }

    async fn send(&self, kind: CallKind, call: &Call) -> Result<Value, CallError> {
        self.check_guard()?;
        self.check_pause(kind)?;
        let result = match &self.credential {
            Credential::OAuth(client) => Box::pin(client.call(&self.did, call)).await.map_err(oauth_call_error),
            Credential::Password(session) => Box::pin(session.call(&self.did, call)).await,
        };
        let (result, response) = match result {
            Ok(output) => (Ok(output), None),
            Err(failure) => (Err(failure.error), failure.response),
        };
        self.pauses.observe(&self.did, kind, result).map_err(|error| CallError { error, response })
    }

    async fn write(&self, method: &str, points: u32, uri: &RecordUri, record: Option<&Value>) -> Result<()> {
        let mut input = json!({"repo": uri.repo, "collection": uri.collection, "rkey": uri.rkey});
        if let Some(record) = record {
            input["record"] = record.clone();
        }
        self.call_write(method, points, &input).await.map(drop).map_err(CallError::into_error)
    }
}

pub(crate) fn token_field(output: &Value, name: &str) -> Result<Secret> {
    output[name].as_str().map(Secret::new).ok_or_else(|| ErrorKind::Unavailable.error("the PDS returned no token"))
}

fn oauth_call_error(error: oauth::Error) -> CallError {
    match error {
        oauth::Error::Xrpc(error) => CallError::new(error, xrpc_error),
        error => oauth_error(error).into(),
    }
}

fn oauth_error(error: oauth::Error) -> crate::Error {
    match error {
        oauth::Error::SignInRequired(_) => ErrorKind::Forbidden.error(error),
        oauth::Error::Xrpc(error) => xrpc_error(error),
        error => unavailable(error),
    }
}

pub(crate) fn xrpc_error(error: xrpc::Error) -> crate::Error {
    if let Some(error) = pause::pds_error(&error) {
        return error;
    }
    let xrpc::Error::Status { status, .. } = &error else { return unavailable(error) };
    match status.as_u16() {
        400 | 413 => ErrorKind::InvalidRequest.error(error),
        401 | 403 => ErrorKind::Forbidden.error(error),
        _ => unavailable(error),
    }
}
