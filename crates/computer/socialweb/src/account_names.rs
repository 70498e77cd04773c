//! Converts the handles in a command's flags to DIDs, and adds handles to the DIDs in its output.

use crate::output::Format;
use crate::remote::{Session, gateway_nsid};
use anyhow::{Context, Result, anyhow, bail};
use atproto::xrpc::Call;
use atproto::{AtIdentifier, Did, Handle, Resolver};
use market_protocol::names::{self, AccountName};
use serde::Deserialize;
use serde_json::json;
use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Display;
use std::time::Duration;

const INPUT_TIMEOUT: Duration = Duration::from_secs(20);
/// Output waits this long for handles, and then shows the DIDs alone.
const DISPLAY_TIMEOUT: Duration = Duration::from_secs(3);

/// The party that looks up accounts for a command.
pub enum Directory<'a> {
    Gateway(&'a Session),
    Direct(Resolver),
    /// The command uses no AT Protocol server.
    None,
}

impl Directory<'_> {
    /// Returns the DID of each account. A DID needs no lookup.
    pub(crate) async fn to_dids(&self, accounts: &[AtIdentifier]) -> Result<Vec<Did>> {
        let to_did = async |account: &AtIdentifier| {
            if let AtIdentifier::Did(did) = account {
                return Ok(did.clone());
            }
            let found = self.look_up(vec![account.clone()], INPUT_TIMEOUT).await;
            let name =
                found.with_context(|| format!("cannot resolve {account}; give its DID"))?.pop().unwrap_or_default();
            name.did.ok_or_else(|| anyhow!(name.error.unwrap_or_else(|| format!("cannot resolve {account}"))))
        };
        futures_util::future::try_join_all(accounts.iter().map(to_did)).await
    }

    /// Fails if an account is both an allowed and a denied bidder. The lists contain DIDs.
    pub(crate) async fn check_bidder_lists<T: Display + PartialEq>(&self, allowed: &[T], denied: &[T]) -> Result<()> {
        let Some(did) = allowed.iter().find(|did| denied.contains(did)) else { return Ok(()) };
        let account = self.annotate(&did.to_string()).await;
        bail!("{account} is in both --bidder and --deny-bidder; remove it from one of them")
    }

    /// Looks up the handles of the DIDs in `text`, and writes each after its DID.
    pub(crate) async fn annotate(&self, text: &str) -> String {
        self.handles_in(text).await.annotate(text)
    }

    /// Like [`Self::handles_in`], but looks up nothing for JSON output, which has no handles.
    pub(crate) async fn handles_for(&self, output: Format, text: &str) -> Handles {
        if matches!(output, Format::Json) { Handles::default() } else { self.handles_in(text).await }
    }

    /// Looks up the handles of the DIDs in `text`. Those that fail are left out.
    pub(crate) async fn handles_in(&self, text: &str) -> Handles {
        let dids: BTreeSet<Did> = words(text).filter_map(did_of).collect();
        let accounts: Vec<_> = dids.into_iter().take(names::MAX_ACCOUNTS).map(AtIdentifier::from).collect();
        if accounts.is_empty() {
            return Handles::default();
        }
        let found = tokio::time::timeout(DISPLAY_TIMEOUT * 2, self.look_up(accounts, DISPLAY_TIMEOUT)).await;
        let found = found.ok().and_then(Result::ok).unwrap_or_default();
        Handles(found.into_iter().filter_map(|name| name.did.zip(name.handle)).collect())
    }

    async fn look_up(&self, accounts: Vec<AtIdentifier>, timeout: Duration) -> Result<Vec<AccountName>> {
        #[derive(Deserialize)]
        struct Output {
            accounts: Vec<AccountName>,
        }
        match self {
            Self::Gateway(session) => {
                let call = Call::procedure(&gateway_nsid("resolveAccounts")).json(&json!({"accounts": accounts}));
                Ok(session.call::<Output>(&call).await?.accounts)
            }
            Self::Direct(resolver) => Ok(names::look_up(resolver, accounts, timeout).await),
            Self::None => bail!("handles are resolved by a gateway, and this command uses none"),
        }
    }
}

/// The known handles of some accounts.
#[derive(Debug, Default)]
pub(crate) struct Handles(BTreeMap<Did, Handle>);

impl Handles {
    /// Writes each known handle after its DID, in parentheses.
    pub(crate) fn annotate(&self, text: &str) -> String {
        let annotate_word = |word: &str| match did_of(word).and_then(|did| self.0.get_key_value(&did)) {
            Some((did, handle)) => word.replacen(did.as_str(), &format!("{did} ({handle})"), 1),
            None => word.to_owned(),
        };
        words(text).map(annotate_word).collect()
    }
}

fn words(text: &str) -> impl Iterator<Item = &str> {
    text.split_inclusive(char::is_whitespace)
}

/// Parses a word that is a DID, apart from the punctuation around it.
fn did_of(word: &str) -> Option<Did> {
    word.trim_matches(|c: char| !c.is_ascii_alphanumeric()).parse().ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_bidder_cannot_be_both_allowed_and_denied() {
        let allowed = ["did:web:a.test", "did:web:b.test"];
        Directory::None.check_bidder_lists(&allowed, &["did:web:c.test"]).await.unwrap();
        let error = Directory::None.check_bidder_lists(&allowed, &["did:web:b.test"]).await.unwrap_err();
        assert!(error.to_string().starts_with("did:web:b.test is in both --bidder and --deny-bidder"), "{error}");
    }

    #[test]
    fn handles_follow_whole_dids_only() {
        let handles = Handles([("did:web:a.test".parse().unwrap(), "ann.test".parse().unwrap())].into());
        let text = "bidder did:web:a.test: lost\n(did:web:a.test) did:web:a.test.evil at://did:web:a.test/x";
        let expected = "bidder did:web:a.test (ann.test): lost\n(did:web:a.test (ann.test)) did:web:a.test.evil at://did:web:a.test/x";
        assert_eq!(handles.annotate(text), expected);
    }
}
