//! Authenticates and authorizes the clients of the kubelet port, with a TokenReview and a SubjectAccessReview.

use controller_runtime::{Client, ClientError};
use parking_lot::Mutex;
use ring::digest::{SHA256, digest};
use runtime::{Rate, RateLimiter};
use serde_json::{Value, json};
use std::collections::HashMap;
use std::net::IpAddr;
use std::time::Duration;
use tokio::sync::Semaphore;
use tokio::time::Instant;

/// How long decisions are cached. A kubelet caches a TokenReview for two minutes, and a denial for 30 seconds.
const ALLOWED_TTL: Duration = Duration::from_secs(120);
const DENIED_TTL: Duration = Duration::from_secs(30);
const MAX_CACHED_DECISIONS: usize = 256;

/// Reviews count against the node's share of the API server, and must not delay its heartbeats.
const MAX_CONCURRENT_REVIEWS: usize = 2;
/// The rate of uncached decisions for each client address.
const REVIEW_INTERVAL: Duration = Duration::from_secs(1);
const REVIEW_BURST: u32 = 20;
const MAX_CLIENT_ADDRESSES: usize = 1024;

/// The result of an access check.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Decision {
    Allowed,
    Unauthenticated,
    /// The token is valid, but its user lacks the permission.
    Forbidden {
        user: String,
    },
    /// The client has presented too many uncached tokens.
    RateLimited,
}

/// The SHA-256 digest of a token, and a subresource of the Node.
type CacheKey = (Vec<u8>, &'static str);

/// Decides which tokens may read this node's metrics and stats.
pub(super) struct AccessControl {
    client: Client,
    node_name: String,
    /// Each decision with the time at which it expires.
    cache: Mutex<HashMap<CacheKey, (Instant, Decision)>>,
    review_permits: Semaphore,
    review_rate: RateLimiter<IpAddr>,
}

impl AccessControl {
    pub(super) fn new(client: Client, node_name: String) -> Self {
        Self {
            client,
            node_name,
            cache: Mutex::default(),
            review_permits: Semaphore::new(MAX_CONCURRENT_REVIEWS),
            review_rate: RateLimiter::new(Rate::new(REVIEW_INTERVAL, REVIEW_BURST), MAX_CLIENT_ADDRESSES),
        }
    }

    /// Decides whether a token may get a subresource of this Node. Fails if the API server does not answer.
    pub(super) async fn check(
        &self,
        peer: IpAddr,
        token: &str,
        subresource: &'static str,
    ) -> Result<Decision, ClientError> {
        let key = (digest(&SHA256, token.as_bytes()).as_ref().to_vec(), subresource);
        if let Some(decision) = self.cached(&key) {
            return Ok(decision);
        }
        let now = Instant::now().into_std();
        self.review_rate.expire(now);
        if !self.review_rate.try_take(peer, 1, now) {
            return Ok(Decision::RateLimited);
        }
        let _permit = self.review_permits.acquire().await;
        let decision = self.review(token, subresource).await?;
        self.store(key, decision.clone());
        Ok(decision)
    }

    fn cached(&self, key: &CacheKey) -> Option<Decision> {
        let cache = self.cache.lock();
        cache.get(key).filter(|(expiry, _)| Instant::now() < *expiry).map(|(_, decision)| decision.clone())
    }

    fn store(&self, key: CacheKey, decision: Decision) {
        let mut cache = self.cache.lock();
        if cache.len() >= MAX_CACHED_DECISIONS
            && let Some(next_to_expire) =
                cache.iter().min_by_key(|(_, (expiry, _))| *expiry).map(|(key, _)| key.clone())
        {
            cache.remove(&next_to_expire);
        }
        let ttl = if decision == Decision::Allowed { ALLOWED_TTL } else { DENIED_TTL };
        cache.insert(key, (Instant::now() + ttl, decision));
    }

    async fn review(&self, token: &str, subresource: &str) -> Result<Decision, ClientError> {
        let request =
            json!({"apiVersion": "authentication.k8s.io/v1", "kind": "TokenReview", "spec": {"token": token}});
        let review: Value = self.client.post_json("/apis/authentication.k8s.io/v1/tokenreviews", &request).await?;
        if review["status"]["authenticated"] != true {
            return Ok(Decision::Unauthenticated);
        }
        let user = &review["status"]["user"];
        let request = json!({
            "apiVersion": "authorization.k8s.io/v1", "kind": "SubjectAccessReview",
            "spec": {
                "user": user["username"], "uid": user["uid"], "groups": user["groups"], "extra": user["extra"],
                "resourceAttributes": {
                    "verb": "get", "group": "", "version": "v1",
                    "resource": "nodes", "subresource": subresource, "name": self.node_name,
                },
            },
        });
        let review: Value =
            self.client.post_json("/apis/authorization.k8s.io/v1/subjectaccessreviews", &request).await?;
        if review["status"]["allowed"] == true {
            return Ok(Decision::Allowed);
        }
        Ok(Decision::Forbidden { user: user["username"].as_str().unwrap_or_default().to_owned() })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::kubelet::tests::ReviewApi;
    use std::sync::Arc;

    const PEER: IpAddr = IpAddr::V4(std::net::Ipv4Addr::LOCALHOST);

    #[tokio::test(start_paused = true)]
    async fn decisions_are_cached_until_they_expire_and_failures_are_not() {
        let api = Arc::new(ReviewApi::default());
        let access = AccessControl::new(Client::new(api.clone(), "c"), "n".into());
        for (elapsed_seconds, token, expected_reviews) in [
            (0, "scraper", 1),
            (0, "wrong", 2),
            (29, "wrong", 2),
            (2, "wrong", 3),
            (88, "scraper", 3),
            (2, "scraper", 4),
        ] {
            tokio::time::advance(Duration::from_secs(elapsed_seconds)).await;
            let decision = access.check(PEER, token, "metrics").await.unwrap();
            assert_eq!((decision == Decision::Allowed, api.token_reviews()), (token == "scraper", expected_reviews));
        }
        for expected_reviews in [5, 6] {
            assert!(access.check(PEER, "outage", "metrics").await.is_err());
            assert_eq!(api.token_reviews(), expected_reviews);
        }
    }

    #[tokio::test(start_paused = true)]
    async fn wrong_tokens_are_rate_limited_and_do_not_evict_a_valid_one() {
        let api = Arc::new(ReviewApi::default());
        let access = AccessControl::new(Client::new(api.clone(), "c"), "n".into());
        assert_eq!(access.check(PEER, "scraper", "metrics").await.unwrap(), Decision::Allowed);
        for address in 1..=20 {
            for attempt in 0..=REVIEW_BURST {
                let token = format!("wrong-{address}-{attempt}");
                let decision = access.check([10, 0, 0, address].into(), &token, "metrics").await.unwrap();
                let expected = if attempt < REVIEW_BURST { Decision::Unauthenticated } else { Decision::RateLimited };
                assert_eq!(decision, expected);
            }
        }
        assert_eq!(access.cache.lock().len(), MAX_CACHED_DECISIONS);
        let reviews = api.token_reviews();
        assert_eq!(access.check(PEER, "scraper", "metrics").await.unwrap(), Decision::Allowed);
        assert_eq!(api.token_reviews(), reviews);
    }
}
