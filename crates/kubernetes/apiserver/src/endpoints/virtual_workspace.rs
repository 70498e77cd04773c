//! The virtual workspace of an APIExport, through which its *provider* reaches the clusters that bind it.
//!
//! It serves the exported resources, the resources of accepted permission claims, and the APIBindings of the export.
//! Each consumer's *grant* for a resource limits the verbs and the objects. The caller is authorized only in the
//! provider's cluster. In a consumer, it acts as a user that stands for the export and has no RBAC permissions.

use super::resources::{self, APPLY_MEDIA_TYPE};
use super::{Endpoints, paths};
use crate::auth::authentication::tokens::AUDIENCE;
use crate::auth::authentication::{Authenticator, bearer_token};
use crate::auth::authorization::{Attributes, Authorizer};
use crate::http_util::bodies;
use crate::request::{ClusterScope, ExportPath, RequestContext, RequestInfo, ResourceRequest, media_type};
use crate::storage::sharing::grants::{self, StoredGrant};
use crate::storage::sharing::{self, BINDINGS, EXPORTS, StoredExport};
use crate::storage::tenancy::{Account, Key, account_denied};
use crate::storage::{Kind, LogicalClusterRecord, Storage, no_such_cluster, store_error};
use api::kcp::apis::GROUP;
use apimachinery::auth::{GROUP_AUTHENTICATED, UserInfo};
use apimachinery::definition::{GroupResource, ResourceDefinition};
use apimachinery::status::ApiError;
use bytes::Bytes;
use controller_runtime::Body;
use futures_util::StreamExt as _;
use http::{Request, Response};
use http_body_util::{BodyExt as _, BodyStream, StreamBody};
use std::sync::Arc;
use store::Revision;

/// The other subresources act on more than their object, such as `exec` and `token`.
const SUBRESOURCES: [&str; 2] = ["status", "scale"];

/// The permission that a request to a virtual workspace needs in the provider's cluster.
pub(crate) fn content_attributes(info: &RequestInfo) -> Option<Attributes> {
    ExportPath::of(info).map(|path| Attributes {
        verb: info.verb.clone(),
        group: GROUP.into(),
        resource: EXPORTS.into(),
        subresource: "content".into(),
        name: path.export.into(),
        ..Attributes::default()
    })
}

/// A resource of a virtual workspace.
struct Offer {
    resource: GroupResource,
    /// The identity of the export that defines it, or `None` if it is built in.
    identity: Option<String>,
    /// The most that a consumer can grant.
    verbs: Vec<String>,
}

impl Offer {
    fn all(export: &StoredExport) -> impl Iterator<Item = Self> {
        let current = export.record.resources.iter().filter(|(_, resource)| !resource.withdrawn);
        let exported = current.map(|(name, _)| Self {
            resource: sharing::parse_resource(name),
            identity: Some(export.identity.clone()),
            verbs: vec!["*".into()],
        });
        let claimed = export.record.claims.iter().map(|claim| Self {
            resource: GroupResource { group: claim.group.clone(), resource: claim.resource.clone() },
            identity: Some(claim.identity_hash.clone()).filter(|identity| !identity.is_empty()),
            verbs: claim.verbs.clone(),
        });
        let resource = GroupResource { group: GROUP.into(), resource: BINDINGS.into() };
        exported.chain(claimed).chain([Self {
            resource,
            identity: None,
            verbs: grants::READ_VERBS.map(String::from).into(),
        }])
    }

    fn allows(&self, verb: &str) -> bool {
        self.verbs.iter().any(|offered| offered == verb || offered == "*")
    }

    /// The served versions.
    async fn kinds(&self, storage: &Storage, provider: &LogicalClusterRecord) -> Result<Vec<Arc<Kind>>, ApiError> {
        let Some(identity) = &self.identity else {
            return Ok(storage
                .definitions()
                .iter()
                .filter(|kind| *kind.resource() == self.resource)
                .cloned()
                .collect());
        };
        let versions = storage.exported_versions(provider, identity, &self.resource.to_string()).await?;
        Ok(versions.map(|versions| versions.kinds.clone()).unwrap_or_default())
    }

    fn definition(&self, kind: &Kind) -> Arc<ResourceDefinition> {
        let mut definition = ResourceDefinition::clone(kind);
        definition.verbs.retain(|verb| self.allows(verb));
        definition.subresources.connect.clear();
        definition.subresources.edits.clear();
        Arc::new(definition)
    }
}

impl Endpoints {
    /// Serves a request whose user has the permission of [`content_attributes`] in the cluster `provider`.
    pub(crate) async fn serve_virtual_workspace(
        &self,
        provider: &str,
        context: RequestContext,
        content: Attributes,
        mut request: Request<Body>,
    ) -> Result<Response<Body>, ApiError> {
        let (storage, info) = (self.registry.storage(), &context.info);
        let path = ExportPath::of(info).ok_or_else(ApiError::no_such_path)?;
        check_open(storage, provider).await?;
        let provider = storage.logical_cluster(provider).await?.ok_or_else(|| no_such_cluster(provider))?;
        let export = storage.export(&sharing::identity(&provider.name, path.export)).await?;
        let export = export.filter(|export| !export.record.deleted);
        let export = export.ok_or_else(|| ApiError::not_found(GROUP, EXPORTS, path.export))?;
        let Some(resource) = &info.resource else {
            return self.serve_export_discovery(&provider, &export, path, info, request).await;
        };
        let (offer, kind) = find_kind(storage, &provider, &export, resource, &info.verb).await?;
        let mut watched = Watched {
            storage: storage.clone(),
            authorizer: Arc::clone(&self.authorizer),
            authenticator: Arc::clone(&self.authenticator),
            provider: provider.name.clone(),
            user: context.user.clone(),
            token: bearer_token(request.headers()).map(Into::into),
            content,
            consumer: path.consumer.map(str::to_owned),
            records: vec![(sharing::export_key(&export.identity), export.revision)],
        };
        let response = if let Some(consumer) = path.consumer {
            let grant = find_grant(storage, &kind, consumer, &export, resource, &info.verb).await?;
            check_open(storage, consumer).await?;
            watched.records.push((grant.key.clone(), grant.revision));
            if bodies::needs_conversion(request.headers()) {
                request = self.convert_body_to_json(request).await?;
            }
            self.serve_consumer(&context, &export, &offer, &kind, grant, request).await?
        } else {
            resources::serve_consumers(&self.registry, kind, export.identity, provider, info, request.headers()).await?
        };
        if info.verb != "watch" {
            return Ok(response);
        }
        // The client may have authenticated with a certificate instead.
        if !watched.is_token_valid().await? {
            watched.token = None;
        }
        Ok(response.map(|body| watched.guard(body)))
    }

    async fn serve_export_discovery(
        &self,
        provider: &LogicalClusterRecord,
        export: &StoredExport,
        path: ExportPath<'_>,
        info: &RequestInfo,
        request: Request<Body>,
    ) -> Result<Response<Body>, ApiError> {
        let (headers, mut definitions, mut input_bytes) = (request.into_parts().0.headers, Vec::new(), 0);
        let mut key = format!("{}/{}", export.identity, export.revision);
        for offer in Offer::all(export).collect::<Vec<_>>() {
            for kind in offer.kinds(self.registry.storage(), provider).await? {
                // The schema of a claimed resource can change without this export's record.
                key.push_str(kind.schema_id());
                input_bytes += kind.crd_size_bytes();
                definitions.push(offer.definition(&kind));
            }
        }
        let documents =
            self.catalog.documents_of(&self.registry, &provider.name, &key, input_bytes, definitions).await?;
        documents.reserve_for(&self.registry, &provider.name, path.api_path).await?;
        let info = RequestInfo { path: path.api_path.to_owned(), ..info.clone() };
        paths::serve(&documents, path.prefix, &info, &headers).await
    }

    /// Serves a request in the consumer cluster of `grant`.
    async fn serve_consumer(
        &self,
        context: &RequestContext,
        export: &StoredExport,
        offer: &Offer,
        kind: &Kind,
        grant: StoredGrant,
        request: Request<Body>,
    ) -> Result<Response<Body>, ApiError> {
        let path = ExportPath::of(&context.info).ok_or_else(ApiError::no_such_path)?;
        let consumer = path.consumer.unwrap_or_default();
        let record = self.registry.logical_cluster(consumer).await?.ok_or_else(|| no_such_cluster(consumer))?;
        let (headers, verb) = (request.headers().clone(), context.info.verb.as_str());
        let may_create = verb == "update" || verb == "patch" && media_type(&headers) == APPLY_MEDIA_TYPE;
        let create_refusal = (may_create && !(offer.allows("create") && grant.allows("create")))
            .then(|| not_granted(&offer.resource, "", "create", consumer));
        let user = UserInfo {
            name: format!("system:apiexport:{}:{}", export.record.cluster, export.record.name),
            groups: vec![GROUP_AUTHENTICATED.into()],
            ..UserInfo::default()
        };
        let cluster = ClusterScope::One(consumer.to_owned());
        let info = RequestInfo { cluster, path: path.api_path.to_owned(), ..context.info.clone() };
        let context = RequestContext { info, user, create_refusal, signer: None, notes: context.notes.clone() };
        let body = if grants::READ_VERBS.contains(&verb) { Bytes::new() } else { self.read_body(request).await? };
        resources::serve_kind(&self.registry, &context, &headers, &body, record, &Arc::new(kind.with_grant(grant)))
            .await
    }
}

async fn find_kind(
    storage: &Storage,
    provider: &LogicalClusterRecord,
    export: &StoredExport,
    request: &ResourceRequest,
    verb: &str,
) -> Result<(Offer, Arc<Kind>), ApiError> {
    let resource = request.group_resource();
    let offer = Offer::all(export).find(|offer| offer.resource == resource).ok_or_else(ApiError::no_such_path)?;
    let kind = offer.kinds(storage, provider).await?.into_iter().find(|kind| kind.gvk.version == request.version);
    let kind = kind.ok_or_else(ApiError::no_such_path)?;
    if request.subresource.as_deref().is_some_and(|name| !SUBRESOURCES.contains(&name)) {
        return Err(ApiError::no_such_path());
    }
    if !offer.allows(verb) {
        let message = format!("the APIExport {:?} does not claim the verb {verb}", export.record.name);
        return Err(ApiError::forbidden(
            &request.group,
            &request.resource,
            request.name.as_deref().unwrap_or_default(),
            &message,
        ));
    }
    Ok((offer, kind))
}

async fn find_grant(
    storage: &Storage,
    kind: &Kind,
    consumer: &str,
    export: &StoredExport,
    request: &ResourceRequest,
    verb: &str,
) -> Result<StoredGrant, ApiError> {
    let key = grants::key(kind.storage_resource(), consumer, &export.identity);
    let grant =
        storage.store().get(&key, None).await.map_err(store_error)?.as_ref().map(StoredGrant::decode).transpose()?;
    let name = request.name.as_deref().unwrap_or_default();
    grant.filter(|grant| grant.allows(verb)).ok_or_else(|| not_granted(kind.resource(), name, verb, consumer))
}

/// The error is the same whether or not the consumer exists.
fn not_granted(resource: &GroupResource, name: &str, verb: &str, consumer: &str) -> ApiError {
    let message = format!("no APIBinding in the logical cluster {consumer:?} grants the verb {verb} to this APIExport");
    ApiError::forbidden(&resource.group, &resource.resource, name, &message)
}

/// Fails if a cluster is stopped or being deleted, or its account is suspended.
async fn check_open(storage: &Storage, cluster: &str) -> Result<(), ApiError> {
    if let Some(account) = api::account::owning_account(cluster)
        && storage.tenancy_record::<Account>(Key::Account { account }).await?.is_some_and(|record| record.denied)
    {
        return Err(account_denied());
    }
    // A 401 would make the client discard its own credential.
    storage
        .check_access(cluster, None)
        .await
        .map_err(|error| if error.code == 401 { no_such_cluster(cluster) } else { error })
}

/// The facts on which a watch was allowed.
struct Watched {
    storage: Storage,
    authorizer: Arc<Authorizer>,
    authenticator: Arc<Authenticator>,
    provider: String,
    user: UserInfo,
    token: Option<String>,
    content: Attributes,
    consumer: Option<String>,
    /// The keys of the export's record and the consumer's grant, each with the revision of its last change.
    records: Vec<(Bytes, Revision)>,
}

impl Watched {
    /// Ends `body` in place of the first frame for which a fact no longer holds. The client then resumes the watch, and
    /// gets an error or the new schema.
    fn guard(self, body: Body) -> Body {
        let watched = Arc::new(self);
        let frames = BodyStream::new(body).take_while(move |_| {
            let watched = Arc::clone(&watched);
            async move { watched.still_holds().await.unwrap_or(false) }
        });
        StreamBody::new(frames).boxed_unsync()
    }

    async fn still_holds(&self) -> Result<bool, ApiError> {
        for (key, revision) in &self.records {
            let entry = self.storage.store().get(key, None).await.map_err(store_error)?;
            if entry.is_none_or(|entry| entry.modified != *revision) {
                return Ok(false);
            }
        }
        check_open(&self.storage, &self.provider).await?;
        if let Some(consumer) = &self.consumer {
            check_open(&self.storage, consumer).await?;
        }
        Ok(self.is_token_valid().await?
            && self.authorizer.allows(&self.provider, &self.user, &self.content, None).await?)
    }

    async fn is_token_valid(&self) -> Result<bool, ApiError> {
        let Some(token) = &self.token else { return Ok(true) };
        Ok(self.authenticator.authenticate_token(&self.provider, token, &[AUDIENCE]).await?.is_some())
    }
}
