//! Administers an etcd server that does not require authentication yet.

use http::uri::PathAndQuery;
use prost::Message;
use std::net::SocketAddr;
use tonic::client::Grpc;
use tonic::transport::{Channel, Endpoint};
use tonic_prost::ProstCodec;

pub(crate) struct EtcdAdmin(Grpc<Channel>);

/// Most requests start with one or two strings.
#[derive(Message)]
struct Strings {
    #[prost(string, tag = "1")]
    first: String,
    #[prost(string, tag = "2")]
    second: String,
}

#[derive(Message)]
struct GrantRequest {
    #[prost(string, tag = "1")]
    role: String,
    #[prost(message, optional, tag = "2")]
    permission: Option<Permission>,
}

#[derive(Message)]
struct Permission {
    #[prost(int32, tag = "1")]
    access: i32,
    #[prost(string, tag = "2")]
    key: String,
    #[prost(string, tag = "3")]
    range_end: String,
}

#[derive(Clone, Copy)]
pub(crate) enum Access {
    Read = 0,
    ReadWrite = 2,
}

impl EtcdAdmin {
    pub(crate) async fn connect(address: SocketAddr) -> Self {
        let endpoint = Endpoint::from_shared(format!("http://{address}")).unwrap();
        Self(Grpc::new(endpoint.connect().await.unwrap()))
    }

    pub(crate) async fn put(&mut self, key: &str, value: &str) {
        self.call("/etcdserverpb.KV/Put", strings(key, value)).await;
    }

    /// Adds a user with a role of the same name.
    pub(crate) async fn add_user(&mut self, name: &str, password: &str) {
        self.call("/etcdserverpb.Auth/UserAdd", strings(name, password)).await;
        self.call("/etcdserverpb.Auth/RoleAdd", strings(name, "")).await;
        self.call("/etcdserverpb.Auth/UserGrantRole", strings(name, name)).await;
    }

    pub(crate) async fn grant(&mut self, role: &str, access: Access, key: &str, range_end: &str) {
        let permission = Permission { access: access as i32, key: key.to_owned(), range_end: range_end.to_owned() };
        let request = GrantRequest { role: role.to_owned(), permission: Some(permission) };
        self.call("/etcdserverpb.Auth/RoleGrantPermission", request).await;
    }

    pub(crate) async fn enable_authentication(&mut self) {
        self.call("/etcdserverpb.Auth/AuthEnable", ()).await;
    }

    async fn call<M: Message + 'static>(&mut self, path: &'static str, message: M) {
        self.0.ready().await.unwrap();
        let codec = ProstCodec::<M, ()>::default();
        self.0.unary(tonic::Request::new(message), PathAndQuery::from_static(path), codec).await.unwrap();
    }
}

fn strings(first: &str, second: &str) -> Strings {
    Strings { first: first.to_owned(), second: second.to_owned() }
}
