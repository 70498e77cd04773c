//! The nodes that a server expects. They have precedence over *strangers*, which are all other peers.
//!
//! A node must be recognized by its first packet. A relay names the sender's key. A node whose key the server cannot know
//! yet presents a *pass*: the digest of a secret that the server has given it. The pass is an additional ALPN of its
//! dials, and its token at the relay.

use std::collections::HashMap;
use std::sync::Arc;

use data_encoding::HEXLOWER;
use iroh::EndpointId;
use iroh::endpoint::Incoming;
use ring::digest::{SHA256, digest};

const PASS_ALPN_PREFIX: &str = "socialweb/pass/1/";

/// The keys and passes of nodes, each with its account.
#[derive(Clone, Default)]
pub struct ExpectedNodes {
    keys: HashMap<EndpointId, Arc<str>>,
    passes: HashMap<String, Pass>,
}

#[derive(Clone)]
struct Pass {
    account: Arc<str>,
    /// The first key that has presented it. It is valid for no other.
    holder: Option<EndpointId>,
}

impl ExpectedNodes {
    /// Adds a node whose key is known.
    pub fn add_key(&mut self, key: EndpointId, account: &str) {
        self.keys.insert(key, account.into());
    }

    /// Adds a node by the SHA-256 digest of its secret, in lower-case hexadecimal.
    pub fn add_pass(&mut self, secret_digest: &str, account: &str) {
        self.passes.insert(secret_digest.to_owned(), Pass { account: account.into(), holder: None });
    }

    #[cfg(feature = "relay")]
    pub(crate) fn keys(&self) -> impl Iterator<Item = EndpointId> {
        self.keys.keys().copied()
    }

    #[cfg(feature = "relay")]
    pub(crate) fn passes(&self) -> impl Iterator<Item = &str> {
        self.passes.keys().map(String::as_str)
    }

    pub(super) fn account_of(&self, key: EndpointId) -> Option<Arc<str>> {
        self.keys.get(&key).cloned()
    }

    /// Whether `key` was added, or has used a pass.
    pub fn contains(&self, key: EndpointId) -> bool {
        self.keys.contains_key(&key)
    }

    pub(super) fn has_unused_pass(&self) -> bool {
        self.passes.values().any(|pass| pass.holder.is_none())
    }

    /// Expects `key` for as long as `pass` is listed, unless another key has used that.
    pub(crate) fn use_pass(&mut self, pass: &str, key: EndpointId) {
        if let Some(pass) = self.passes.get_mut(pass).filter(|pass| pass.holder.is_none()) {
            pass.holder = Some(key);
            self.keys.insert(key, pass.account.clone());
        }
    }

    /// Passes that remain keep their holders.
    pub(crate) fn replace(&mut self, newer: Self) {
        for (text, pass) in std::mem::replace(self, newer).passes {
            if let Some(holder) = pass.holder {
                self.use_pass(&text, holder);
            }
        }
    }
}

impl std::fmt::Debug for ExpectedNodes {
    fn fmt(&self, formatter: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        formatter.debug_struct("ExpectedNodes").field("keys", &self.keys).finish_non_exhaustive()
    }
}

/// The first packet is not confidential, so it has only the digest of the secret.
pub(crate) fn pass_for(secret: &str) -> String {
    HEXLOWER.encode(digest(&SHA256, secret.as_bytes()).as_ref())
}

pub(crate) fn pass_alpn(pass: &str) -> Vec<u8> {
    format!("{PASS_ALPN_PREFIX}{pass}").into_bytes()
}

/// Reads the pass from a connection's first packet.
pub(super) fn pass_of(incoming: &Incoming) -> Option<String> {
    let mut alpns = incoming.decrypt()?.alpns()?.map_while(Result::ok);
    alpns.find_map(|alpn| Some(std::str::from_utf8(&alpn).ok()?.strip_prefix(PASS_ALPN_PREFIX)?.to_owned()))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::SecretKey;

    #[test]
    fn a_pass_is_valid_for_its_first_key_while_it_is_listed() {
        let [node, thief] = [(); 2].map(|()| SecretKey::generate().public());
        let mut listed = ExpectedNodes::default();
        listed.add_pass("pass", "shop");
        let mut expected = listed.clone();
        expected.use_pass("guess", thief);
        expected.use_pass("pass", node);
        expected.replace(listed);
        expected.use_pass("pass", thief);
        assert_eq!([node, thief].map(|key| expected.account_of(key)), [Some("shop".into()), None]);

        expected.replace(ExpectedNodes::default());
        assert_eq!(expected.account_of(node), None);
    }
}
