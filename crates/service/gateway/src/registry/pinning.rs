//! Replaces the name of an image in the caller's registry with its digest. A cluster keeps the image that it first
//! pulled for a tag, and would look for a name without a host on Docker Hub.

use super::images;
use crate::auth::Caller;
use crate::{Error, Result};
use atproto::Url;
use gateway_protocol::{OWN_REGISTRY_HOST, image_hosts, stable_image_host};
use image_registry::{Image, Registry, Selector, parse_name};
use oci::Digest;

/// An image as a Deployment refers to it.
pub(crate) struct Pinned {
    /// The reference with which a Deployment gets the image that the name means now.
    pub(crate) reference: String,
    /// Set if the image is in the caller's registry.
    pub(crate) digest: Option<Digest>,
    pub(crate) warning: Option<String>,
}

pub(crate) async fn pin(caller: &Caller, name: &str) -> Result<Pinned> {
    if caller.gateway.options.registries.is_none() {
        return Ok(Pinned { reference: name.to_owned(), digest: None, warning: None });
    }
    let images = images::with_index(caller.registry().await?, Registry::images).await?;
    let public_url = &caller.gateway.options.public_url;
    let hosts = image_hosts(public_url);
    let host = select_host(name, public_url, caller.account.did.is_operator());
    let reference = find(name, &hosts, &host, &images)?.unwrap_or_else(|| name.to_owned());
    let own = without_host(&reference, &hosts).and_then(|name| name.split_once('@'));
    let digest = own.and_then(|(_, digest)| Digest::try_from(digest.to_owned()).ok());
    let warning = own.and_then(|(tagged, digest)| warn_about_moved_tag(tagged, digest, &images));
    Ok(Pinned { reference, digest, warning })
}

/// Returns the host of the pinned name. The apps of the operator account do not depend on the gateway's URL, unless
/// `name` has its public host.
fn select_host(name: &str, public_url: &Url, is_operator: bool) -> String {
    let is_internal = name.split_once('/').is_some_and(|(host, _)| host == OWN_REGISTRY_HOST);
    let has_host = without_host(name, &image_hosts(public_url)).is_some();
    if is_internal || (is_operator && !has_host) { OWN_REGISTRY_HOST.to_owned() } else { stable_image_host(public_url) }
}

fn without_host<'a>(name: &'a str, hosts: &[String]) -> Option<&'a str> {
    hosts.iter().find_map(|host| name.strip_prefix(host)?.strip_prefix('/'))
}

/// In `REPOSITORY:TAG@DIGEST`, the tag has no effect.
fn warn_about_moved_tag(tagged: &str, digest: &str, images: &[Image]) -> Option<String> {
    let (repository, Some(Selector::Tag(tag))) = parse_name(tagged).ok()? else { return None };
    let image = images.iter().find(|image| image.repository == repository && image.tags.contains(&tag))?;
    (image.digest.as_str() != digest)
        .then(|| format!("the digest selects another image than {tagged}; remove `@{digest}` to deploy that tag"))
}

/// Returns the name on `host`, or `None` if the image is in another registry.
fn find(name: &str, hosts: &[String], host: &str, images: &[Image]) -> Result<Option<String>> {
    let without_host = without_host(name, hosts);
    let Ok((repository, selector)) = parse_name(without_host.unwrap_or(name)) else {
        return Ok(without_host.map(|name| format!("{host}/{name}")));
    };
    let candidates: Vec<&Image> = images.iter().filter(|image| image.repository == repository).collect();
    if without_host.is_none() && candidates.is_empty() {
        return Ok(None);
    }
    let tag = match selector {
        None => "latest".to_owned(),
        Some(Selector::Tag(tag)) => tag,
        Some(digest) => return Ok(Some(format!("{host}/{repository}@{}", digest.as_str()))),
    };
    let image = candidates.iter().find(|image| image.tags.contains(&tag)).ok_or_else(|| {
        let alternative =
            if without_host.is_none() { ", or write docker.io/ before a public image's name" } else { "" };
        Error::invalid(format!("your registry has no image {repository}:{tag}; push it first{alternative}"))
    })?;
    Ok(Some(format!("{host}/{repository}:{tag}@{}", image.digest)))
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn a_pinned_name_has_no_host_that_can_change() {
        for (url, name, is_operator, expected) in [
            ("http://127.0.0.1:8080", "web:1", false, OWN_REGISTRY_HOST),
            ("http://127.0.0.1:8080", "localhost:8080/web:1", true, OWN_REGISTRY_HOST),
            ("https://k8s.test", "web:1", true, OWN_REGISTRY_HOST),
            ("https://k8s.test", "registry.socialweb.internal/web:1", false, OWN_REGISTRY_HOST),
            ("https://k8s.test", "web:1", false, "k8s.test"),
            ("https://k8s.test", "k8s.test:443/web:1", true, "k8s.test"),
        ] {
            assert_eq!(select_host(name, &url.parse().unwrap(), is_operator), expected, "{url} {name}");
        }
    }

    #[test]
    fn only_the_images_of_the_account_are_pinned() {
        let digest = format!("sha256:{}", "a".repeat(64));
        let image = json!({"repository": "web", "digest": digest, "tags": ["1"], "sizeBytes": 1, "pushedAt": "2026-01-01T00:00:00Z"});
        let (hosts, images) = (["k8s.test".to_owned()], [serde_json::from_value(image).unwrap()]);
        let find = |name: &str| find(name, &hosts, "k8s.test", &images);
        let pinned = format!("k8s.test/web:1@{digest}");
        for own in ["web:1", "k8s.test/web:1", &pinned] {
            assert_eq!(find(own).unwrap().as_ref(), Some(&pinned), "{own}");
        }
        assert_eq!(find(&format!("web@{digest}")).unwrap(), Some(format!("k8s.test/web@{digest}")));
        for unchanged in ["nginx:1", "docker.io/web:1", "k8s.test.example/web:1"] {
            assert_eq!(find(unchanged).unwrap(), None, "{unchanged}");
        }
        assert_eq!(warn_about_moved_tag("web:1", &digest, &images), None);
        assert!(warn_about_moved_tag("web:1", "sha256:b", &images).unwrap().contains("another image than web:1"));
        for missing in ["web", "web:2", "k8s.test/api:1"] {
            assert!(find(missing).unwrap_err().to_string().contains("your registry has no image"), "{missing}");
        }
    }
}
