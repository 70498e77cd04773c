//! A client for pulls over the OCI distribution API.

mod auth;
mod blobs;
mod download;
mod reason;
mod retries;
mod session;
mod transport;
mod url;

use std::time::Duration;

use http::Method;
use serde::Deserialize;

use crate::model::{ManifestOrIndex, ManifestSearch};
use crate::{
    Architecture, DEFAULT_REGISTRY, Digest, Document, Error, ImageOptions, Reference, RegistryAuth, parse_document,
};
pub use download::BlobFile;
use retries::Retries;
use session::{Session, header_text};
pub use transport::{Proxy, Response, Transport, common_authorities, parse_authorities, tls_config};
pub use url::Url;

/// Receives the description of a failure that will be retried.
pub type Warn<'a> = &'a (dyn Fn(String) + Sync);

/// The settings of a pull.
#[derive(Clone, Copy)]
pub struct Client<'a> {
    /// Sends the requests.
    pub transport: &'a dyn Transport,
    /// Mirrors, limits and retries.
    pub options: &'a ImageOptions,
    /// Reports retries.
    pub warn: Warn<'a>,
}

/// An image in a registry that has granted access to its manifest.
pub struct Remote<'a> {
    /// Digest of the manifest or index that the name refers to.
    pub digest: Digest,
    session: Session<'a>,
    /// The later mirrors and the registry, for the manifests and blobs that a mirror does not serve.
    fallbacks: Vec<Session<'a>>,
    /// The manifest or index, if resolving the name required fetching it.
    manifest: Option<Vec<u8>>,
    allowance: Option<Allowance>,
}

/// The pulls that a registry still allows to its caller.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Allowance {
    /// The number of pulls.
    pub remaining: u32,
    /// The time for which a pull counts.
    pub window: Duration,
}

impl Allowance {
    /// Parses Docker Hub's `ratelimit-remaining` header, such as `76;w=21600`.
    fn parse(text: &str) -> Option<Self> {
        let (remaining, seconds) = text.split_once(";w=")?;
        let window = Duration::from_secs(seconds.trim().parse::<u32>().ok()?.into());
        Some(Self { remaining: remaining.trim().parse().ok()?, window })
    }
}

/// The parts of an image for one platform.
pub struct Contents {
    /// Digest of the configuration.
    pub id: Digest,
    /// The configuration.
    pub document: Document,
    /// The layers, lowest first.
    pub layers: Vec<Layer>,
}

/// A layer in a registry.
#[derive(Clone, Debug)]
pub struct Layer {
    /// Digest of the blob.
    pub digest: Digest,
    /// Length of the blob, or 0 if the manifest omits it.
    pub size: u64,
    /// Digest of the uncompressed archive.
    pub diff_id: Digest,
}

/// The host that serves a registry's API.
pub fn api_host(registry: &str) -> &str {
    if registry == DEFAULT_REGISTRY { "registry-1.docker.io" } else { registry }
}

/// The name under which a registry's credentials, mirrors and limits apply. Docker Hub has three names.
pub fn canonical_host(registry: &str) -> &str {
    if matches!(registry, "index.docker.io" | "registry-1.docker.io") { DEFAULT_REGISTRY } else { registry }
}

/// The `HOST[:PORT]` of a mirror, which can also have a path.
pub fn mirror_host(mirror: &str) -> &str {
    mirror.split_once('/').map_or(mirror, |(host, _)| host)
}

impl<'a> Client<'a> {
    /// Resolves a name to a digest: on each mirror without credentials, then on the registry with each credential.
    pub async fn resolve(self, name: &'a Reference, credentials: &'a [RegistryAuth]) -> Result<Remote<'a>, Error> {
        let mut retries = Retries::new(self);
        loop {
            let mirror_was_unreachable = match self.resolve_on_mirrors(name).await? {
                MirrorOutcome::Resolved(remote) => return Ok(*remote),
                MirrorOutcome::Unreachable => true,
                MirrorOutcome::Absent => false,
            };
            match self.resolve_on_registry(name, credentials).await {
                Ok(remote) => return Ok(remote),
                // The image may be on the mirror alone. A mirror that is down must not delay the error for long.
                Err(error) if mirror_was_unreachable && retries.count == 0 && !error.is_retryable() => {
                    retries.back_off(error).await?;
                }
                Err(error) => retries.reconnect(error).await?,
            }
        }
    }

    /// Resolves a name with the operator's `login`, for a registry that refuses further anonymous requests for manifests.
    /// The login is sent only if the registry lists the repository's tags to anonymous callers, which needs the same
    /// permission as a pull.
    pub async fn resolve_public(self, name: &'a Reference, login: &'a RegistryAuth) -> Result<Remote<'a>, Error> {
        #[derive(Deserialize)]
        struct TagList {
            #[serde(default)]
            tags: Vec<String>,
        }
        let mut anonymous = Session::new(self, &name.registry, name, None)?;
        let TagList { tags } = parse_document(&anonymous.fetch_document("tags/list?n=1").await?)?;
        // A registry may omit the tags that the caller cannot read.
        if tags.is_empty() {
            return Err(Error::Denied { host: name.registry.clone() });
        }
        Remote::resolve_with_login(&anonymous, login).await
    }

    async fn resolve_on_mirrors(self, name: &'a Reference) -> Result<MirrorOutcome<'a>, Error> {
        let mirrors = self.options.mirrors_of(&name.registry);
        let mut outcome = MirrorOutcome::Absent;
        for (index, mirror) in mirrors.iter().enumerate() {
            let mut session = Session::new(self, mirror, name, None)?;
            session.has_alternative = true;
            match Remote::resolve(session).await {
                Ok(mut remote) => {
                    // A cache gives the image to every caller that the mirror admits, so no content may need a credential.
                    let sources = mirrors[index + 1..].iter().chain([&name.registry]);
                    let fallbacks = sources.map(|source| Session::new(self, source, name, None));
                    remote.fallbacks = fallbacks.collect::<Result<_, _>>()?;
                    return Ok(MirrorOutcome::Resolved(Box::new(remote)));
                }
                Err(error) => {
                    tracing::info!(mirror, %name, error = runtime::error_chain(&error), "skipping a mirror");
                    if matches!(error, Error::Connection { .. }) {
                        outcome = MirrorOutcome::Unreachable;
                    }
                }
            }
        }
        Ok(outcome)
    }

    async fn resolve_on_registry(
        self,
        name: &'a Reference,
        credentials: &'a [RegistryAuth],
    ) -> Result<Remote<'a>, Error> {
        // Some registries hide private repositories with 404.
        let is_refusal =
            |error: &Error| matches!(error.without_reason(), Error::Denied { .. } | Error::NotFound { .. });
        let mut credentials = credentials.iter();
        loop {
            let mut session = Session::new(self, &name.registry, name, credentials.next())?;
            let has_alternative = credentials.len() > 0;
            session.has_alternative = has_alternative;
            match Remote::resolve(session).await {
                Err(error) if has_alternative && is_refusal(&error) => {}
                result => return result,
            }
        }
    }
}

enum MirrorOutcome<'a> {
    Resolved(Box<Remote<'a>>),
    /// No mirror has the image, and the connection to one has failed.
    Unreachable,
    Absent,
}

impl<'a> Remote<'a> {
    /// Tries `HEAD` first, because registries count `GET` requests for manifests against a quota. The caller retries
    /// after a failed connection, because it may have another source.
    async fn resolve(mut session: Session<'a>) -> Result<Self, Error> {
        let name = session.name;
        let path = format!("manifests/{}", name.selector());
        let (method, mut response) = session.request(Method::HEAD, &path, 0).await?;
        session.has_alternative = false;
        let allowance = header_text(&response, "ratelimit-remaining").and_then(Allowance::parse);
        if method == Method::HEAD {
            let header_digest =
                header_text(&response, "docker-content-digest").and_then(|text| Digest::try_from(text.to_owned()).ok());
            if let Some(digest) =
                header_digest.filter(|digest| name.digest.as_ref().is_none_or(|expected| expected == digest))
            {
                return Ok(Self { digest, session, fallbacks: Vec::new(), manifest: None, allowance });
            }
            response = session.get(&path, 0).await?;
        }
        let manifest = session.read_body(response).await?;
        let digest = Digest::of(&manifest);
        if let Some(expected) = &name.digest {
            expected.check(digest.clone())?;
        }
        Ok(Self { digest, session, fallbacks: Vec::new(), manifest: Some(manifest), allowance })
    }

    /// Resolves the name of the session `anonymous` with the operator's `login`.
    async fn resolve_with_login(anonymous: &Session<'a>, login: &'a RegistryAuth) -> Result<Self, Error> {
        let mut retries = Retries::new(anonymous.client);
        loop {
            match Self::resolve(anonymous.with_shared_login(login)).await {
                Ok(remote) => return Ok(remote),
                Err(error) => retries.reconnect(error).await?,
            }
        }
    }

    /// Resolves the same name on the same registry or mirror again, with `credential`.
    ///
    /// # Errors
    /// If the registry refuses the credential, or the name has meanwhile changed its digest.
    pub async fn log_in(self, credential: &'a RegistryAuth) -> Result<Self, Error> {
        let remote = Self::resolve_with_login(&self.session, credential).await?;
        self.digest.check(remote.digest.clone())?;
        Ok(Self { fallbacks: self.fallbacks, ..remote })
    }

    /// Like [`Self::log_in`], but does not wait for a busy registry, and stays usable without the login after an error.
    pub async fn try_log_in(&mut self, credential: &'a RegistryAuth) -> Result<(), Error> {
        // The new session inherits this.
        self.session.has_alternative = true;
        let result = Self::resolve_with_login(&self.session, credential).await;
        self.session.has_alternative = false;
        let remote = result?;
        self.digest.check(remote.digest)?;
        self.session = remote.session;
        self.allowance = remote.allowance;
        self.manifest = remote.manifest.or(self.manifest.take());
        Ok(())
    }

    /// Whether the registry or mirror granted access without a credential.
    pub fn is_anonymous(&self) -> bool {
        self.session.is_anonymous()
    }

    /// The registry or mirror that serves the image, as `HOST[:PORT]`.
    pub fn host(&self) -> &str {
        &self.session.host
    }

    /// The pulls that the registry still allows, if it reports a limit.
    pub fn allowance(&self) -> Option<Allowance> {
        self.allowance
    }

    /// `name@digest` of the image.
    pub fn repo_digest(&self) -> String {
        format!("{}@{}", self.session.name.name(), self.digest)
    }

    /// Fetches and verifies the manifest and the configuration. `architecture` selects the manifest from an index,
    /// which may be nested.
    pub async fn contents(&mut self, architecture: Architecture) -> Result<Contents, Error> {
        let mut manifest: ManifestOrIndex = match self.manifest.take() {
            Some(bytes) => parse_document(&bytes)?,
            None => self.fetch_manifest(&self.digest.clone()).await?,
        };
        let mut search = ManifestSearch::new(architecture);
        while let Some(entries) = manifest.manifests {
            let Some(digest) = search.descend(entries)? else {
                let reference = format!("{}: no image for linux/{architecture}", self.session.name);
                return Err(Error::NotFound { reference });
            };
            manifest = self.fetch_manifest(&digest).await?;
        }
        let id = manifest.config.ok_or_else(|| Error::malformed("the manifest has no configuration"))?.digest;
        let (blobs, options) = (manifest.layers.unwrap_or_default(), self.session.client.options);
        if blobs.len() > options.max_layers {
            return Err(Error::TooLarge("the number of layers"));
        }
        if blobs.iter().any(|blob| blob.size > options.max_layer_bytes) {
            return Err(Error::TooLarge("a layer"));
        }
        let document = self.fetch_configuration(&id).await?;
        if blobs.len() != document.rootfs.diff_ids.len() {
            return Err(Error::malformed("the manifest and the configuration list different numbers of layers"));
        }
        let layers = blobs.into_iter().zip(document.rootfs.diff_ids.clone());
        let layers = layers.map(|(blob, diff_id)| Layer { digest: blob.digest, size: blob.size, diff_id }).collect();
        Ok(Contents { id, document, layers })
    }
}
