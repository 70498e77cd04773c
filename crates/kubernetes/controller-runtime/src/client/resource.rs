//! API operations on one resource, for typed objects and JSON values.

use super::summary::Summarized;
use super::{ApiRequest, Client, ClientError, DeleteOptions, ListOptions, ObjectSummary, Patch, api_error, pages};
use crate::ApiKind;
use crate::kind::encode;
use bytes::Bytes;
use futures_util::future::BoxFuture;
use http::{HeaderMap, Method};
use serde::Serialize;
use serde::de::DeserializeOwned;
use serde_json::Value;
use serde_json::value::RawValue;

/// A client for one resource. Pass an empty `namespace` for cluster-scoped kinds, or to list across all namespaces.
#[derive(Debug)]
pub struct ResourceClient<'a, T> {
    client: &'a Client,
    kind: ApiKind,
    /// Sets `apiVersion` and `kind`, which list items omit.
    set_type_meta: fn(&ApiKind, &mut T),
}

impl<'a, T: Serialize + DeserializeOwned + Send> ResourceClient<'a, T> {
    pub(super) fn new(client: &'a Client, kind: ApiKind, set_type_meta: fn(&ApiKind, &mut T)) -> Self {
        Self { client, kind, set_type_meta }
    }

    /// The kind.
    pub fn kind(&self) -> &ApiKind {
        &self.kind
    }

    fn path(&self, namespace: &str, name: &str, subresource: &str) -> String {
        let mut path = format!("{}/{}", self.kind.path(namespace), encode(name));
        if !subresource.is_empty() {
            path.push('/');
            path.push_str(subresource);
        }
        path
    }

    async fn send(&self, method: Method, path: String, body: &impl Serialize) -> Result<T, ClientError> {
        self.client.request_json(&ApiRequest::new(method, path, to_bytes(body)?)).await
    }

    /// Gets an object, or `None` if it does not exist.
    pub async fn get(&self, namespace: &str, name: &str) -> Result<Option<T>, ClientError> {
        match self
            .client
            .request_json(&ApiRequest::new(Method::GET, self.path(namespace, name, ""), Bytes::new()))
            .await
        {
            Ok(object) => Ok(Some(object)),
            Err(error) if error.is_not_found() => Ok(None),
            Err(error) => Err(error),
        }
    }

    /// Like [`get`](Self::get), but decodes only a summary.
    pub async fn get_summary(&self, namespace: &str, name: &str) -> Result<Option<ObjectSummary>, ClientError> {
        match self.client.get_json::<Summarized>(&self.path(namespace, name, "")).await {
            Ok(object) => Ok(Some(object.into())),
            Err(error) if error.is_not_found() => Ok(None),
            Err(error) => Err(error),
        }
    }

    /// Like [`list`](Self::list), but decodes only summaries.
    pub async fn list_summaries(
        &self,
        namespace: &str,
        options: &ListOptions,
    ) -> Result<Vec<ObjectSummary>, ClientError> {
        let mut summaries = Vec::new();
        self.list_partial(namespace, options, |object: Summarized| summaries.push(object.into())).await?;
        Ok(summaries)
    }

    /// Like [`list`](Self::list), but decodes each object as `P`, which has only the needed fields, and passes it to
    /// `visit`. It holds one page at a time.
    pub async fn list_partial<P: DeserializeOwned>(
        &self,
        namespace: &str,
        options: &ListOptions,
        mut visit: impl FnMut(P) + Send,
    ) -> Result<(), ClientError> {
        let mut decode_item = |item: &RawValue| decode(item).map(&mut visit);
        self.for_each(namespace, options, &mut decode_item).await.map(drop)
    }

    /// Lists objects, following pagination. All pages are from the same resource version.
    pub async fn list(&self, namespace: &str, options: &ListOptions) -> Result<Vec<T>, ClientError> {
        Ok(self.list_versioned(namespace, options).await?.0)
    }

    /// Like [`list`](Self::list), but also returns the resource version from which to start a watch.
    pub async fn list_versioned(
        &self,
        namespace: &str,
        options: &ListOptions,
    ) -> Result<(Vec<T>, String), ClientError> {
        self.list_trimmed(namespace, options, |_| {}).await
    }

    /// Like [`list_versioned`](Self::list_versioned), but calls `trim` on each object before it decodes the next one.
    pub(super) async fn list_trimmed(
        &self,
        namespace: &str,
        options: &ListOptions,
        trim: fn(&mut T),
    ) -> Result<(Vec<T>, String), ClientError> {
        let mut objects = Vec::new();
        let resource_version = self
            .for_each(namespace, options, &mut |item| {
                let mut object = decode(item)?;
                (self.set_type_meta)(&self.kind, &mut object);
                trim(&mut object);
                objects.push(object);
                Ok(())
            })
            .await?;
        Ok((objects, resource_version))
    }

    /// Calls `visit` with the raw JSON of each listed object. Returns the list's resource version.
    pub(crate) fn for_each<'b>(
        &'b self,
        namespace: &str,
        options: &'b ListOptions,
        visit: &'b mut pages::Visitor<'_>,
    ) -> BoxFuture<'b, Result<String, ClientError>> {
        pages::for_each(self.client, self.kind.path(namespace), options, visit)
    }

    /// Creates an object and returns it as stored.
    pub async fn create(&self, namespace: &str, object: &T) -> Result<T, ClientError> {
        self.send(Method::POST, self.kind.path(namespace), object).await
    }

    /// Replaces an object. With a `resourceVersion` it must still be at that version.
    pub async fn update(&self, namespace: &str, name: &str, object: &T) -> Result<T, ClientError> {
        self.send(Method::PUT, self.path(namespace, name, ""), object).await
    }

    /// Replaces an object's subresource, such as `status`.
    pub async fn update_subresource(
        &self,
        namespace: &str,
        name: &str,
        subresource: &str,
        object: &T,
    ) -> Result<T, ClientError> {
        self.send(Method::PUT, self.path(namespace, name, subresource), object).await
    }

    /// Patches an object.
    pub async fn patch(&self, namespace: &str, name: &str, patch: &Patch) -> Result<T, ClientError> {
        self.patch_subresource(namespace, name, "", patch).await
    }

    /// Like [`patch`](Self::patch), but returns the headers of the response instead of the object.
    pub async fn patch_for_headers(
        &self,
        namespace: &str,
        name: &str,
        patch: &Patch,
    ) -> Result<HeaderMap, ClientError> {
        let mut request = ApiRequest::new(Method::PATCH, self.path(namespace, name, ""), to_bytes(patch.body())?);
        request.content_type = patch.content_type();
        let (parts, body) = self.client.send(&request).await?.into_parts();
        let bytes = self.client.read_response(&request.method, &request.path, body).await?;
        if parts.status.is_success() { Ok(parts.headers) } else { Err(api_error(parts.status, &bytes).into()) }
    }

    /// Patches an object's subresource, such as `status`.
    pub async fn patch_subresource(
        &self,
        namespace: &str,
        name: &str,
        subresource: &str,
        patch: &Patch,
    ) -> Result<T, ClientError> {
        let mut request =
            ApiRequest::new(Method::PATCH, self.path(namespace, name, subresource), to_bytes(patch.body())?);
        request.content_type = patch.content_type();
        self.client.request_json(&request).await
    }

    /// Deletes an object, or marks it for deletion when it has finalizers or a grace period.
    pub async fn delete(&self, namespace: &str, name: &str, options: &DeleteOptions) -> Result<(), ClientError> {
        let request = ApiRequest::new(Method::DELETE, self.path(namespace, name, ""), to_bytes(&with_kind(options)?)?);
        self.client.request_bytes(&request).await.map(drop)
    }

    /// Deletes every object that `selectors` selects.
    pub async fn delete_collection(
        &self,
        namespace: &str,
        selectors: &ListOptions,
        options: &DeleteOptions,
    ) -> Result<(), ClientError> {
        let parameters = selectors.parameters();
        let mut path = self.kind.path(namespace);
        if !parameters.is_empty() {
            path.push('?');
            path.push_str(&parameters.join("&"));
        }
        self.client
            .request_bytes(&ApiRequest::new(Method::DELETE, path, to_bytes(&with_kind(options)?)?))
            .await
            .map(drop)
    }

    /// Creates a subresource such as `binding`, `eviction` or `token` and returns the response.
    pub async fn create_subresource(
        &self,
        namespace: &str,
        name: &str,
        subresource: &str,
        body: &Value,
    ) -> Result<Value, ClientError> {
        self.client
            .request_json(&ApiRequest::new(Method::POST, self.path(namespace, name, subresource), to_bytes(body)?))
            .await
    }
}

/// Decodes an object. Always uses `from_slice`, because each additional deserializer type would instantiate the kind's
/// large `Deserialize` implementation again.
pub(crate) fn decode<T: DeserializeOwned>(raw_json: &RawValue) -> Result<T, serde_json::Error> {
    serde_json::from_slice(raw_json.get().as_bytes())
}

fn to_bytes(body: &impl Serialize) -> Result<Bytes, ClientError> {
    serde_json::to_vec(body).map(Bytes::from).map_err(ClientError::Encode)
}

fn with_kind(options: &DeleteOptions) -> Result<Value, ClientError> {
    let mut value = serde_json::to_value(options).map_err(ClientError::Encode)?;
    value["kind"] = "DeleteOptions".into();
    value["apiVersion"] = "v1".into();
    Ok(value)
}
