//! Makes gRPC calls to one etcd member, and renews the user's token.

use super::messages::{
    AuthenticateRequest, AuthenticateResponse, CompactionRequest, RangeRequest, RangeResponse, TxnRequest, TxnResponse,
    WatchCreateRequest, WatchRequest, WatchResponse,
};
use futures_util::{StreamExt as _, stream};
use http::uri::PathAndQuery;
use prost::Message;
use tokio::sync::{Mutex, oneshot};
use tonic::client::Grpc;
use tonic::metadata::AsciiMetadataValue;
use tonic::transport::Channel;
use tonic::{Code, Request, Status, Streaming};
use tonic_prost::ProstCodec;

/// The largest message that etcd sends. tonic's default of 4 MiB is less than a page of entries.
const MAX_RESPONSE_BYTES: usize = i32::MAX as usize;

type Token = AsciiMetadataValue;

pub(super) struct Connection {
    channel: Channel,
    login: Option<Login>,
}

struct Login {
    credentials: AuthenticateRequest,
    /// Held while renewing, so that only one caller does.
    token: Mutex<Token>,
}

/// An open watch. Dropping it cancels the watch.
pub(super) struct Watch {
    pub(super) responses: Streaming<WatchResponse>,
    /// Keeps the stream of requests open.
    _requests: oneshot::Sender<()>,
}

impl Connection {
    /// Authenticates, if there are `credentials`.
    pub(super) async fn new(channel: Channel, credentials: Option<AuthenticateRequest>) -> Result<Self, Status> {
        let mut connection = Self { channel, login: None };
        if let Some(credentials) = credentials {
            let token = connection.authenticate(&credentials).await?;
            connection.login = Some(Login { credentials, token: Mutex::new(token) });
        }
        Ok(connection)
    }

    pub(super) async fn range(&self, request: RangeRequest) -> Result<RangeResponse, Status> {
        self.with_token(request, |request| self.unary("/etcdserverpb.KV/Range", request)).await
    }

    pub(super) async fn txn(&self, request: TxnRequest) -> Result<TxnResponse, Status> {
        self.with_token(request, |request| self.unary("/etcdserverpb.KV/Txn", request)).await
    }

    pub(super) async fn compact(&self, revision: i64) -> Result<(), Status> {
        self.with_token(CompactionRequest { revision }, |request| self.unary("/etcdserverpb.KV/Compact", request)).await
    }

    pub(super) async fn watch(&self, create: WatchCreateRequest) -> Result<Watch, Status> {
        self.with_token(WatchRequest { create: Some(create) }, |request| self.open_watch(request)).await
    }

    /// Sends `message` with the current token. If etcd rejects the token, renews it and sends the message once more.
    async fn with_token<M: Clone, R, F>(&self, message: M, send: impl Fn(Request<M>) -> F) -> Result<R, Status>
    where
        F: Future<Output = Result<R, Status>>,
    {
        let Some(login) = &self.login else { return send(new_request(message, None)).await };
        let token = login.token.lock().await.clone();
        match send(new_request(message.clone(), Some(token.clone()))).await {
            Err(status) if is_invalid_token(&status) => {}
            result => return result,
        }
        let renewed = {
            let mut current = login.token.lock().await;
            if *current == token {
                *current = self.authenticate(&login.credentials).await?;
            }
            current.clone()
        };
        send(new_request(message, Some(renewed))).await
    }

    async fn authenticate(&self, credentials: &AuthenticateRequest) -> Result<Token, Status> {
        let request = new_request(credentials.clone(), None);
        let response: AuthenticateResponse = self.unary("/etcdserverpb.Auth/Authenticate", request).await?;
        let mut token = Token::try_from(response.token).map_err(|_| Status::internal("etcd sent a malformed token"))?;
        token.set_sensitive(true);
        Ok(token)
    }

    async fn unary<M, R>(&self, path: &'static str, request: Request<M>) -> Result<R, Status>
    where
        M: Message + 'static,
        R: Message + Default + 'static,
    {
        let mut client = self.client().await?;
        let response = client.unary(request, PathAndQuery::from_static(path), ProstCodec::default()).await?;
        Ok(response.into_inner())
    }

    async fn open_watch(&self, request: Request<WatchRequest>) -> Result<Watch, Status> {
        let (sender, dropped) = oneshot::channel();
        let requests = request.map(|create| stream::iter([create]).chain(stream::pending()).take_until(dropped));
        let path = PathAndQuery::from_static("/etcdserverpb.Watch/Watch");
        let response = self.client().await?.streaming(requests, path, ProstCodec::default()).await?;
        Ok(Watch { responses: response.into_inner(), _requests: sender })
    }

    /// Returns a client that is ready for one call.
    async fn client(&self) -> Result<Grpc<Channel>, Status> {
        let mut client = Grpc::new(self.channel.clone()).max_decoding_message_size(MAX_RESPONSE_BYTES);
        client.ready().await.map_err(|error| Status::unknown(format!("the connection is not ready: {error}")))?;
        Ok(client)
    }
}

fn new_request<M>(message: M, token: Option<Token>) -> Request<M> {
    let mut request = Request::new(message);
    // A member that is cut off from the leader then fails requests and watches instead of blocking them.
    request.metadata_mut().insert("hasleader", AsciiMetadataValue::from_static("true"));
    if let Some(token) = token {
        request.metadata_mut().insert("token", token);
    }
    request
}

/// Some of etcd's handlers report an invalid token without its status code.
fn is_invalid_token(status: &Status) -> bool {
    status.code() == Code::Unauthenticated || status.message() == "etcdserver: invalid auth token"
}
