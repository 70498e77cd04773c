//! Reads and changes the access settings of a cluster. `workspace` is always connected to the Cluster's workspace.

use crate::cluster_settings::is_preview;
use crate::{Error, MAX_ATTEMPTS, name_of};
use api::Cluster;
use api::access::{AccessMode, Credential, CredentialKind, LINK_PATH, MODE_ANNOTATION, RULES_ANNOTATION, Rules};
use controller_runtime::{Client, Patch};
use jiff::{SignedDuration, Timestamp};
use serde::{Deserialize, Serialize};
use serde_json::json;

const DEFAULT_LINK_LIFETIME_SECONDS: u32 = 7 * 86_400;
const MAX_LIFETIME_SECONDS: u32 = 366 * 86_400;

/// The access settings of a cluster, without hashes and expired credentials.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Summary {
    /// The mode. The other fields have no effect while it is public.
    pub access: AccessMode,
    /// The paths that need no credential.
    pub exempt_paths: Vec<String>,
    /// Whether LoadBalancer Services get public ports.
    pub open_load_balancers: bool,
    /// The share links and header secrets, oldest first.
    pub credentials: Vec<Credential>,
}

impl Summary {
    /// Describes a cluster.
    pub fn of(cluster: &Cluster) -> Result<Self, Error> {
        let Rules { exempt_paths, open_load_balancers, mut credentials, .. } = current_rules(cluster)?;
        for credential in &mut credentials {
            credential.hash.clear();
        }
        Ok(Self { access: cluster.access_mode(), exempt_paths, open_load_balancers, credentials })
    }
}

/// A change of the settings. Those that are omitted keep their value.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct Change {
    /// The new mode.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub access: Option<AccessMode>,
    /// Replaces all exempt paths.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub exempt_paths: Option<Vec<String>>,
    /// Opens or closes the LoadBalancers.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub open_load_balancers: Option<bool>,
}

/// A share link or header secret to create.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct NewCredential {
    /// The way in which it is presented.
    pub kind: CredentialKind,
    /// A label, which need not be unique.
    pub name: String,
    /// By default, a link lasts 7 days, and a secret does not expire.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub ttl_seconds: Option<u32>,
    /// The URL that a link opens, which the cluster must serve. By default, it is the cluster's subdomain.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub page: Option<String>,
    /// The member who creates it.
    #[serde(skip)]
    pub created_by: Option<String>,
    /// The result of [`has_private_routes`](crate::has_private_routes), if the cluster is public.
    #[serde(skip)]
    pub has_private_routes: bool,
}

/// A new share link or header secret. Its token cannot be read again.
#[derive(Serialize, Deserialize)]
pub struct CreatedCredential {
    /// Its description, without the hash.
    pub credential: Credential,
    /// The value of the header, or the link's parameter `token`.
    pub token: String,
    /// The link to its page, if this is a link and the server serves Ingresses.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub url: Option<String>,
}

/// Returns the share link that opens `site_url`, which can have any host name and path of the cluster.
fn link_url(site_url: &str, token: &str) -> Result<url::Url, Error> {
    let invalid = |error: url::ParseError| Error::Invalid(format!("{site_url:?} is not a URL: {error}"));
    let site = url::Url::parse(site_url).map_err(invalid)?;
    let mut link = site.join(LINK_PATH).map_err(invalid)?;
    link.query_pairs_mut().append_pair("token", token);
    let path = &site[url::Position::BeforePath..];
    if path != "/" {
        link.query_pairs_mut().append_pair("path", path);
    }
    Ok(link)
}

/// Applies a change, and returns the updated cluster.
pub async fn update(workspace: &Client, cluster: &Cluster, change: &Change) -> Result<Cluster, Error> {
    let edit = |rules: &mut Rules| {
        if let Some(paths) = &change.exempt_paths {
            rules.exempt_paths = crate::syntax::paths(&paths.join(" "));
        }
        rules.open_load_balancers = change.open_load_balancers.unwrap_or(rules.open_load_balancers);
    };
    write(workspace, cluster, change.access, &edit).await
}

/// Sets the mode unless the cluster has it, and returns the updated cluster.
pub async fn set_mode(workspace: &Client, cluster: Cluster, mode: AccessMode) -> Result<Cluster, Error> {
    if cluster.access_mode() == mode {
        return Ok(cluster);
    }
    update(workspace, &cluster, &Change { access: Some(mode), ..Change::default() }).await
}

/// Creates a share link or header secret of a cluster that is private, or has private routes.
pub async fn create_credential(
    workspace: &Client,
    cluster: &Cluster,
    new: &NewCredential,
) -> Result<CreatedCredential, Error> {
    // The holder of a link would take the site for a private one.
    if !cluster.is_private() && !new.has_private_routes {
        return Err(Error::Conflict(format!("cluster {:?} is public; make it private first", name_of(cluster))));
    }
    let is_link = new.kind == CredentialKind::Link;
    let ttl_seconds = if is_link { new.ttl_seconds.or(Some(DEFAULT_LINK_LIFETIME_SECONDS)) } else { new.ttl_seconds };
    if ttl_seconds.is_some_and(|seconds| !(1..=MAX_LIFETIME_SECONDS).contains(&seconds)) {
        return Err(Error::Invalid("the expiry must be from 1 second to 366 days".to_owned()));
    }
    let now = Timestamp::now();
    let (mut credential, token) = Credential::generate(cluster, new.kind, &new.name, now);
    credential.created_by.clone_from(&new.created_by);
    credential.expires_at = ttl_seconds.map(|seconds| now + SignedDuration::from_secs(seconds.into()));
    let link = match new.page.as_ref().or(cluster.status.ingress_url.as_ref()) {
        Some(site_url) if is_link => Some(link_url(site_url, &token)?),
        _ => None,
    };
    credential.host = link.as_ref().and_then(url::Url::host_str).map(str::to_owned);
    write(workspace, cluster, None, &|rules: &mut Rules| rules.credentials.push(credential.clone())).await?;
    credential.hash.clear();
    Ok(CreatedCredential { credential, token, url: link.map(String::from) })
}

/// Revokes the share links and header secrets that `is_selected` accepts, and returns their number.
pub async fn revoke_credentials(
    workspace: &Client,
    cluster: &Cluster,
    is_selected: &(dyn Fn(&Credential) -> bool + Sync),
) -> Result<usize, Error> {
    let count = current_rules(cluster)?.credentials.iter().filter(|credential| is_selected(credential)).count();
    if count > 0 {
        let edit = |rules: &mut Rules| rules.credentials.retain(|credential| !is_selected(credential));
        write(workspace, cluster, None, &edit).await?;
    }
    Ok(count)
}

/// Makes the owner the author of a share link or header secret.
pub async fn adopt_credential(workspace: &Client, cluster: &Cluster, id: &str) -> Result<(), Error> {
    let edit = |rules: &mut Rules| {
        for credential in rules.credentials.iter_mut().filter(|credential| credential.id == id) {
            credential.created_by = None;
        }
    };
    write(workspace, cluster, None, &edit).await.map(drop)
}

/// Whether a cluster neither expires nor is a preview of `deploy`. Any other fork can serve production.
pub fn is_permanent(cluster: &Cluster) -> bool {
    !is_preview(cluster) && cluster.expires_at().is_none()
}

/// Returns the warning for a change of the mode that releases the ports of LoadBalancers.
pub fn closed_ports_warning(before: &Cluster, after: &Cluster) -> Option<String> {
    let had_ports = before.has_open_load_balancers() && !before.status.load_balancers.is_empty();
    if !had_ports || after.has_open_load_balancers() {
        return None;
    }
    Some(format!(
        "the LoadBalancers of a private cluster are closed; they get new ports when you open them \
         (CLI: `cluster access update {} --load-balancers open`)",
        name_of(after)
    ))
}

/// Returns the rules without the expired credentials.
fn current_rules(cluster: &Cluster) -> Result<Rules, Error> {
    let mut rules = cluster.access_rules().ok_or_else(|| {
        let name = name_of(cluster);
        Error::Conflict(format!("the access rules of cluster {name:?} are damaged, or were written by a newer release"))
    })?;
    let now = Timestamp::now();
    rules.credentials.retain(|credential| credential.is_valid_at(now));
    Ok(rules)
}

/// Edits the newest version of the rules, so that no concurrent write can undo a revocation.
async fn write(
    workspace: &Client,
    cluster: &Cluster,
    mode: Option<AccessMode>,
    edit: &(dyn Fn(&mut Rules) + Sync),
) -> Result<Cluster, Error> {
    for _ in 1..MAX_ATTEMPTS {
        match write_once(workspace, cluster, mode, edit).await {
            Err(Error::Client(error)) if error.is_conflict() => {}
            result => return result,
        }
    }
    write_once(workspace, cluster, mode, edit).await
}

async fn write_once(
    workspace: &Client,
    cluster: &Cluster,
    mode: Option<AccessMode>,
    edit: &(dyn Fn(&mut Rules) + Sync),
) -> Result<Cluster, Error> {
    let name = name_of(cluster);
    let current: Option<Cluster> = workspace.get("", name).await?;
    // The caller's rights were checked for this cluster, and not for a later one with its name.
    let current = current.filter(|current| current.metadata.uid == cluster.metadata.uid);
    let current = current.ok_or_else(|| Error::Conflict(format!("cluster {name:?} was deleted")))?;
    let mut rules = current_rules(&current)?;
    edit(&mut rules);
    if let Some(mistake) = rules.mistake() {
        return Err(Error::Invalid(mistake));
    }
    let mut annotations = json!({RULES_ANNOTATION: json!(rules).to_string()});
    if let Some(mode) = mode {
        annotations[MODE_ANNOTATION] = mode.as_str().into();
    }
    let metadata = json!({"resourceVersion": current.metadata.resource_version, "annotations": annotations});
    Ok(workspace.patch("", name, &Patch::Merge(json!({"metadata": metadata}))).await?)
}

#[cfg(test)]
mod tests {
    use super::*;
    use controller_runtime::FakeApi;
    use std::sync::Arc;

    fn link(name: &str, ttl_seconds: Option<u32>) -> NewCredential {
        NewCredential {
            kind: CredentialKind::Link,
            name: name.to_owned(),
            ttl_seconds,
            page: None,
            created_by: None,
            has_private_routes: false,
        }
    }

    async fn public_cluster() -> (Client, Cluster) {
        let root = Client::wildcard(Arc::new(FakeApi::default())).cluster("root");
        let cluster = root.create(&crate::new_cluster("shop")).await.unwrap();
        (root, cluster)
    }

    #[tokio::test]
    async fn a_write_from_an_outdated_copy_of_the_cluster_undoes_no_revocation() {
        let (root, cluster) = public_cluster().await;
        let cluster = set_mode(&root, cluster, AccessMode::Private).await.unwrap();
        let first = create_credential(&root, &cluster, &link("first", None)).await.unwrap();
        assert!(first.credential.hash.is_empty() && first.credential.expires_at.is_some());
        let outdated: Cluster = root.get("", "shop").await.unwrap().unwrap();
        assert!(!json!(outdated).to_string().contains(&first.token));

        let is_first = |credential: &Credential| credential.id == first.credential.id;
        assert_eq!(revoke_credentials(&root, &outdated, &is_first).await.unwrap(), 1);
        let second = create_credential(&root, &outdated, &link("second", Some(60))).await.unwrap();
        let change = Change { open_load_balancers: Some(true), ..Change::default() };
        let summary = Summary::of(&update(&root, &outdated, &change).await.unwrap()).unwrap();
        assert_eq!(summary.credentials, [second.credential]);
        assert_eq!((summary.access, summary.open_load_balancers), (AccessMode::Private, true));
    }

    #[tokio::test]
    async fn an_invalid_credential_names_its_cause() {
        let (root, public) = public_cluster().await;
        let private = set_mode(&root, public.clone(), AccessMode::Private).await.unwrap();
        for (cluster, new, expected) in [
            (&public, link("a", None), "make it private first"),
            (&private, link("a", Some(0)), "from 1 second"),
            (&private, link("a\nb", None), "one line"),
        ] {
            let error = create_credential(&root, cluster, &new).await.err().unwrap();
            assert!(error.to_string().contains(expected), "{error}");
        }
    }

    #[tokio::test]
    async fn a_link_is_made_for_the_host_of_its_page_or_for_the_subdomain() {
        let (root, cluster) = public_cluster().await;
        let mut cluster = set_mode(&root, cluster, AccessMode::Private).await.unwrap();
        cluster.status.ingress_url = Some("https://shop.test".to_owned());
        for (page, host) in [(None, "shop.test"), (Some("https://Admin.shop.test:8443/a"), "admin.shop.test")] {
            let new = NewCredential { page: page.map(str::to_owned), ..link("review", None) };
            let created = create_credential(&root, &cluster, &new).await.unwrap();
            assert_eq!(created.credential.host.as_deref(), Some(host));
            assert!(created.url.unwrap().starts_with(&format!("https://{host}")));
        }
    }

    #[test]
    fn a_link_keeps_the_host_and_the_path_of_its_site() {
        assert_eq!(link_url("https://a.test", "t").unwrap().as_str(), format!("https://a.test{LINK_PATH}?token=t"));
        let link = link_url("http://a.test:81/b?c=d&e", "t").unwrap();
        assert_eq!(link.as_str(), format!("http://a.test:81{LINK_PATH}?token=t&path=%2Fb%3Fc%3Dd%26e"));
    }
}
