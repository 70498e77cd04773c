//! Tests of certificate lifetimes and of the renewal of `admin.kubeconfig`.

use super::{AdminKubeconfigIssuer, RENEWAL_INTERVAL, parse_lifetime_secs};
use async_trait::async_trait;
use controller_runtime::{ClientCredential, LogicalClusterError, LogicalClusters};
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

#[test]
fn the_lifetime_has_a_default_and_invalid_values_are_rejected() {
    assert_eq!(parse_lifetime_secs(b"").unwrap(), 3600);
    assert_eq!(parse_lifetime_secs(b"{}").unwrap(), 3600);
    assert_eq!(parse_lifetime_secs(br#"{"spec":{"expirationSeconds":600}}"#).unwrap(), 600);
    for invalid in ["599", "604801", "-1", "\"3600\"", "1.5"] {
        let body = format!(r#"{{"spec":{{"expirationSeconds":{invalid}}}}}"#);
        assert_eq!(parse_lifetime_secs(body.as_bytes()).unwrap_err().code, 400, "{invalid}");
    }
    assert_eq!(parse_lifetime_secs(b"{").unwrap_err().code, 400);
}

/// A fake that counts the credentials it issues.
#[derive(Default)]
struct CountingIssuer(AtomicUsize);

#[async_trait]
impl LogicalClusters for CountingIssuer {
    async fn ready(&self, _: &str) -> Result<bool, LogicalClusterError> {
        Ok(true)
    }
    async fn purge(&self, _: &str) -> Result<(), LogicalClusterError> {
        Ok(())
    }
    async fn issue_credential(
        &self,
        _: &str,
        _: &str,
        _: &[String],
        _: Duration,
    ) -> Result<ClientCredential, LogicalClusterError> {
        let certificate = self.0.fetch_add(1, Ordering::SeqCst).to_string();
        Ok(ClientCredential { certificate, key: String::new() })
    }
    async fn issue_join_token(&self, _: &str, _: &str, _: Duration) -> Result<String, LogicalClusterError> {
        Ok(String::new())
    }
    fn certificate_authority(&self) -> String {
        "PEM".into()
    }
}

#[tokio::test]
async fn the_kubeconfig_is_renewed_after_a_day_or_a_url_change() {
    let directory = tempfile::tempdir().unwrap();
    let file = directory.path().join("admin.kubeconfig");
    let issuer = Arc::new(CountingIssuer::default());
    let admin = |url: &str| AdminKubeconfigIssuer { logical_clusters: issuer.clone(), url: url.into(), keys: None };
    for (url, issued_count) in [("https://a", 1), ("https://a", 1), ("https://b", 2), ("https://b", 2)] {
        admin(url).refresh(&file).await.unwrap();
        assert_eq!(issuer.0.load(Ordering::SeqCst), issued_count, "{url}");
    }
    let yesterday = std::time::SystemTime::now() - RENEWAL_INTERVAL;
    std::fs::File::options().append(true).open(&file).unwrap().set_modified(yesterday).unwrap();
    admin("https://b").refresh(&file).await.unwrap();
    assert_eq!(issuer.0.load(Ordering::SeqCst), 3);
}
