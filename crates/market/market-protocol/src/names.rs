//! Looks up the DIDs and handles of accounts, for input and display.

use atproto::{AtIdentifier, Did, Handle, Resolver};
use futures_util::{StreamExt, stream};
use serde::{Deserialize, Serialize};
use std::time::Duration;
use tokio::time::{Instant, timeout_at};

/// The maximum number of accounts in one lookup through a gateway.
pub const MAX_ACCOUNTS: usize = 64;
const CONCURRENT_LOOKUPS: usize = 8;

/// The result of looking up one account.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct AccountName {
    /// The DID, unless the lookup failed.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub did: Option<Did>,
    /// The handle, if it is verified in both directions.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub handle: Option<Handle>,
    /// The cause of a failure.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub error: Option<String>,
}

/// Returns one result for each account, in order. Lookups that have not finished after `timeout` fail.
pub async fn look_up(resolver: &Resolver, accounts: Vec<AtIdentifier>, timeout: Duration) -> Vec<AccountName> {
    let deadline = Instant::now() + timeout;
    let look_up_one = |account: AtIdentifier| async move {
        let failure = |error| AccountName { error: Some(error), ..AccountName::default() };
        match timeout_at(deadline, resolver.resolve(&account)).await {
            Ok(Ok(identity)) => AccountName { did: Some(identity.did), handle: identity.handle, error: None },
            Ok(Err(error)) => failure(error.to_string()),
            Err(_) => failure(format!("cannot resolve {account} in time; try again, or give its DID")),
        }
    };
    stream::iter(accounts).map(look_up_one).buffered(CONCURRENT_LOOKUPS).collect().await
}
