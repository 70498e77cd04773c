//! Checks the page that opens after an invitation is accepted: a path of the gateway, or a URL of a shared cluster.
//!
//! The console simply opens that URL. The Ingress proxy of a private cluster then starts its usual sign-in, which binds
//! the one-time code to the browser, and which the new member's session completes without a question.

use crate::members::Grant;
use crate::site::{MAX_RETURN_PATH_BYTES, Site};
use crate::{Error, Result};
use api::Cluster;
use api::site::Address;
use atproto::Url;

/// The proxy keeps 2,048 bytes of a path during a sign-in, and its encoding can triple the length.
const MAX_CLUSTER_PAGE_BYTES: usize = 680;

/// Returns the page in the form that a browser opens. `clusters` are those of the account that `grant` is for.
pub(super) fn check(site: &Site, page: &str, grant: &Grant, clusters: &[Cluster]) -> Result<String> {
    if page.starts_with('/') && site.return_url(page).is_some() {
        return Ok(page.to_owned());
    }
    let Ok(url) = Url::parse(page) else {
        return Err(Error::invalid(format!(
            "the page to open must be a URL of a cluster, or a path on this gateway such as /#/clusters/shop, of at \
             most {MAX_RETURN_PATH_BYTES} bytes"
        )));
    };
    if !clusters.iter().any(|cluster| grant.covers(cluster.metadata.uid.as_deref()) && serves(cluster, &url)) {
        return Err(Error::invalid(
            "the page to open is not served by a cluster that this invitation shares; use the scheme, host name and \
             port of one of its URLs, or a path on this gateway",
        ));
    }
    let query = url.query().unwrap_or_default();
    if url.path().starts_with("//") || query.contains('\\') {
        return Err(Error::invalid(
            "the path of the page to open must not start with //, and its query needs %5C for \\",
        ));
    }
    if url.as_str().len() > MAX_CLUSTER_PAGE_BYTES {
        return Err(Error::invalid(format!("the URL to open can have at most {MAX_CLUSTER_PAGE_BYTES} bytes")));
    }
    Ok(url.into())
}

/// Checks the page that a share link opens. Another site would receive the link's token.
pub(crate) fn check_served(cluster: &Cluster, page: &str) -> Result<()> {
    let Some(base) = &cluster.status.ingress_url else {
        return Err(Error::invalid(deploy::NO_INGRESS));
    };
    if Url::parse(page).is_ok_and(|url| serves(cluster, &url)) {
        return Ok(());
    }
    Err(Error::invalid(format!("the page to open must be a URL of this cluster, such as {base}")))
}

fn serves(cluster: &Cluster, url: &Url) -> bool {
    let Some(base) = cluster.status.ingress_url.as_deref().and_then(|text| Url::parse(text).ok()) else { return false };
    // Another port of the same host name can be the LoadBalancer of another tenant.
    let reaches_proxy = url.scheme() == base.scheme() && url.port() == base.port();
    if !reaches_proxy || !url.username().is_empty() || url.password().is_some() {
        return false;
    }
    let Some(host) = url.domain() else { return false };
    let Ok(address) = host.parse::<Address>() else { return false };
    address.host() == Some(host) && !address.owners(std::slice::from_ref(cluster)).is_empty()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::members::GrantedCluster;
    use api::account::MemberRole;
    use api::ingress::{PENDING_HOSTS_ANNOTATION, VERIFIED_HOSTS_ANNOTATION};

    fn cluster(name: &str) -> Cluster {
        let mut cluster = Cluster::default();
        cluster.metadata.uid = Some(name.to_owned());
        cluster.status.logical_cluster = Some(name.to_owned());
        cluster.status.ingress_url = Some(format!("https://{name}.apps.test"));
        let annotations = cluster.metadata.annotations.get_or_insert_default();
        annotations.insert(VERIFIED_HOSTS_ANNOTATION.to_owned(), format!("{name}.example.test"));
        annotations.insert(PENDING_HOSTS_ANNOTATION.to_owned(), "pending.test".to_owned());
        cluster
    }

    #[test]
    fn only_the_gateway_and_the_hosts_of_shared_clusters_are_destinations() {
        let site = Site::new("https://gateway.test".parse().unwrap());
        let clusters = [cluster("shop"), cluster("blog")];
        let grant = Grant {
            role: MemberRole::View,
            cluster: Some(GrantedCluster::of(&clusters[0])),
            created_at: jiff::Timestamp::UNIX_EPOCH,
            has_earlier_author: false,
            created_by: None,
        };
        for page in ["/#/clusters/shop", "https://web.shop.apps.test/a?b=c%20d#e", "https://shop.example.test/"] {
            assert_eq!(check(&site, page, &grant, &clusters).unwrap(), page);
        }
        let too_long = format!("https://shop.apps.test/{}", "a".repeat(MAX_CLUSTER_PAGE_BYTES));
        for (page, expected) in [
            ("download", "must be a URL"),
            ("//shop.apps.test", "must be a URL"),
            ("/\\other.test", "must be a URL"),
            ("javascript:a()", "not served"),
            ("https://blog.apps.test/", "not served"),
            ("https://pending.test/", "not served"),
            ("https://shop/", "not served"),
            ("https://myshop.apps.test/", "not served"),
            ("https://shop.apps.test.other.test/", "not served"),
            ("https://shop.apps.test@other.test/", "not served"),
            ("https://other.test\\@shop.apps.test/", "not served"),
            ("https://user@shop.apps.test/", "not served"),
            ("https://shop.apps.test:30000/", "not served"),
            ("http://shop.apps.test/", "not served"),
            ("https://shop.apps.test//other.test", "must not start"),
            ("https://shop.apps.test/?a=\\", "%5C"),
            (too_long.as_str(), "can have at most"),
        ] {
            let error = check(&site, page, &grant, &clusters).unwrap_err();
            assert!(error.message.contains(expected), "{page}: {error}");
        }
        let whole_account = Grant { cluster: None, ..grant };
        check(&site, "https://blog.apps.test/", &whole_account, &clusters).unwrap();
    }
}
