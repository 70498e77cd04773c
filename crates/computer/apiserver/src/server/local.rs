//! The transport for in-process clients, which have a fixed identity and need no connection.

use crate::filters::{Caller, FilterChain};
use crate::http_util::respond;
use apimachinery::auth::UserInfo;
use async_trait::async_trait;
use bytes::Bytes;
use controller_runtime::{Body, BoxError, Transport};
use http::{Request, Response};
use std::sync::Arc;

/// A [`Transport`] that hands requests to the server in this process.
#[derive(Clone)]
pub struct LocalTransport {
    filters: Arc<FilterChain>,
    user: UserInfo,
}

impl std::fmt::Debug for LocalTransport {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("LocalTransport").field("user", &self.user).finish_non_exhaustive()
    }
}

impl LocalTransport {
    pub(crate) fn new(filters: Arc<FilterChain>, user: UserInfo) -> Self {
        Self { filters, user }
    }
}

#[async_trait]
impl Transport for LocalTransport {
    async fn send(&self, request: Request<Bytes>) -> Result<Response<Body>, BoxError> {
        Ok(self.filters.serve(Caller::Local(&self.user), request.map(respond::full_body)).await)
    }
}
