//! Tests a strategy that is registered from outside, using only the public API.

use crate::registry::{Options, Strategy, Transaction, WriteContext};
use crate::server::{Server, ServerBuilder};
use crate::storage::Part;
use apimachinery::auth::{GROUP_MASTERS, UserInfo};
use apimachinery::definition::GroupResource;
use apimachinery::status::ApiError;
use async_trait::async_trait;
use bytes::Bytes;
use controller_runtime::Transport as _;
use serde_json::{Value, json};
use std::sync::Arc;
use store::{Condition, KeyRange, Op};

const CONFIG_MAPS: &str = "/api/v1/namespaces/default/configmaps";
const OWNER_KEY: &str = "singleton/root/owner";

/// Allows one ConfigMap per cluster, and records its creator in a field that clients cannot change.
#[derive(Debug)]
struct Singleton;

#[async_trait]
impl Strategy for Singleton {
    fn applies_to(&self, resource: &GroupResource) -> bool {
        resource.resource == "configmaps"
    }

    async fn admit_create(&self, context: &mut WriteContext<'_>, object: &mut Value) -> Result<(), ApiError> {
        object["data"]["creator"] = context.user.name.as_str().into();
        context.warnings.push("only one is allowed".into());
        Ok(())
    }

    fn preserve_fields(&self, _part: Part, old: &Value, new: &mut Value) {
        new["data"]["creator"] = old["data"]["creator"].clone();
    }

    async fn before_commit(
        &self,
        transaction: &mut Transaction<'_>,
        old: Option<&Value>,
        new: Option<&Value>,
    ) -> Result<(), ApiError> {
        let key = Bytes::from(format!("singleton/{}/owner", transaction.target.record.name));
        if old.is_none() {
            transaction.txn.conditions.push((key.clone(), Condition::Absent));
            transaction.txn.ops.push(Op::Put { key: key.clone(), value: transaction.target.name.to_owned().into() });
            transaction.fail_on_conflict(key, ApiError::new(403, "Forbidden", "a ConfigMap exists"));
        } else if new.is_none() {
            transaction.txn.ops.push(Op::Delete { key });
        }
        Ok(())
    }

    fn cluster_keys(&self, cluster: &str) -> Vec<KeyRange> {
        vec![KeyRange::prefix(format!("singleton/{cluster}/"))]
    }
}

async fn server() -> Server {
    let options = Options { strategies: vec![Arc::new(Singleton)], ..Options::default() };
    let base = |_: &str| vec![json!({"apiVersion": "v1", "kind": "Namespace", "metadata": {"name": "default"}})];
    let (store, definitions) = (Arc::new(store::Memory::default()), apimachinery::builtin::definitions());
    ServerBuilder::open(store, definitions, base, crate::Options::default(), options).await.unwrap().build()
}

async fn send(server: &Server, method: &str, path: &str, name: &str) -> http::response::Parts {
    let user = UserInfo { name: "admin".into(), groups: vec![GROUP_MASTERS.into()], ..UserInfo::default() };
    let body = json!({"metadata": {"name": name, "labels": {"method": method}}}).to_string();
    let request = http::Request::builder().method(method).uri(path).body(body.into()).unwrap();
    server.local(user).send(request).await.unwrap().into_parts().0
}

async fn owner(server: &Server) -> Option<Bytes> {
    server.registry().store().get(OWNER_KEY.as_bytes(), None).await.unwrap().map(|entry| entry.value)
}

#[tokio::test]
async fn hooks_run_only_for_the_selected_kind() {
    let server = server().await;
    let secret = send(&server, "POST", "/api/v1/namespaces/default/secrets", "a").await;
    assert_eq!((secret.status.as_u16(), secret.headers.get("warning")), (201, None));

    let created = send(&server, "POST", CONFIG_MAPS, "a").await;
    assert_eq!(created.headers["warning"], "299 - \"only one is allowed\"");
    assert_eq!(send(&server, "PUT", &format!("{CONFIG_MAPS}/a"), "a").await.status, 200);
    let resource = GroupResource { group: String::new(), resource: "configmaps".into() };
    let stored = server.registry().get("root", &resource, Some("default"), "a").await.unwrap().unwrap();
    assert_eq!(stored["metadata"]["labels"]["method"], "PUT");
    assert_eq!(stored["data"]["creator"], "admin");
}

#[tokio::test]
async fn strategy_keys_are_committed_and_purged_with_the_object() {
    let server = server().await;
    assert_eq!(send(&server, "POST", &format!("{CONFIG_MAPS}?dryRun=All"), "a").await.status, 201);
    assert_eq!(owner(&server).await, None);

    assert_eq!(send(&server, "POST", CONFIG_MAPS, "a").await.status, 201);
    assert_eq!(send(&server, "POST", CONFIG_MAPS, "b").await.status, 403);
    assert_eq!(owner(&server).await.unwrap(), "a");

    assert_eq!(send(&server, "DELETE", &format!("{CONFIG_MAPS}/a"), "a").await.status, 200);
    assert_eq!(send(&server, "POST", CONFIG_MAPS, "b").await.status, 201);
    assert_eq!(owner(&server).await.unwrap(), "b");

    server.registry().purge_logical_cluster("root").await.unwrap();
    assert_eq!(owner(&server).await, None);
}
