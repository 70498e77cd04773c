//! Lists a resource page by page.

use super::{ApiRequest, Client, ClientError, ListOptions, ResponseTooLong};
use crate::kind::encode;
use bytes::Bytes;
use futures_util::future::BoxFuture;
use http::Method;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::ListMeta;
use serde::Deserialize;
use serde_json::value::RawValue;

/// A list lets other tasks run after it has decoded this many bytes.
const YIELD_BYTES: usize = 256 << 10;
/// A page that is too long is requested again with this fraction of its objects.
const PAGE_SIZE_DIVISOR: u32 = 16;

/// Receives the JSON of one listed object.
pub(crate) type Visitor<'a> = dyn FnMut(&RawValue) -> Result<(), serde_json::Error> + Send + 'a;

/// One page of a list. The items are decoded individually.
#[derive(Deserialize)]
struct Page<'a> {
    #[serde(default)]
    metadata: ListMeta,
    #[serde(borrow)]
    items: Option<Vec<&'a RawValue>>,
}

/// Calls `visit` with each listed object, and returns the list's resource version. The pages get smaller where the
/// objects are too large for the limit on a response.
///
/// The future is boxed, because the code of an `async fn` is generated again in each crate that awaits it.
pub(super) fn for_each<'a>(
    client: &'a Client,
    collection_path: String,
    options: &'a ListOptions,
    visit: &'a mut Visitor<'_>,
) -> BoxFuture<'a, Result<String, ClientError>> {
    Box::pin(async move {
        let mut continue_token = String::new();
        let limits = client.options();
        let mut page_size = limits.page_size;
        loop {
            let mut parameters = options.parameters();
            parameters.push(format!("limit={page_size}"));
            if !continue_token.is_empty() {
                parameters.push(format!("continue={}", encode(&continue_token)));
            }
            let request =
                ApiRequest::new(Method::GET, format!("{collection_path}?{}", parameters.join("&")), Bytes::new());
            let bytes = match client.request_bytes(&request).await {
                Err(ClientError::Transport { source, .. }) if source.is::<ResponseTooLong>() && page_size > 1 => {
                    page_size = page_size.div_ceil(PAGE_SIZE_DIVISOR);
                    continue;
                }
                result => result?,
            };
            if bytes.len() < limits.max_response_bytes / 4 {
                page_size = page_size.saturating_mul(2).min(limits.page_size);
            }
            let decode_error = |source| ClientError::Decode { method: Method::GET, path: request.path.clone(), source };
            let page: Page<'_> = serde_json::from_slice(&bytes).map_err(decode_error)?;
            let mut decoded_bytes = 0;
            for item in page.items.unwrap_or_default() {
                visit(item).map_err(decode_error)?;
                decoded_bytes += item.get().len();
                if decoded_bytes > YIELD_BYTES {
                    decoded_bytes = 0;
                    tokio::task::yield_now().await;
                }
            }
            match page.metadata.continue_ {
                Some(next) if !next.is_empty() => continue_token = next,
                _ => return Ok(page.metadata.resource_version.unwrap_or_default()),
            }
        }
    })
}
