//! Tests of how the namespace controller empties a terminating namespace and reports the remaining objects.

use super::*;

#[test]
fn each_namespaced_kind_is_listed_once() {
    let kinds = deletable_kinds(apimachinery::builtin::all());
    let count = |plural: &str, group: &str| {
        kinds.iter().filter(|kind| kind.kind.plural == plural && kind.kind.group == group).count()
    };
    assert_eq!(count("pods", ""), 1);
    assert_eq!(count("deployments", "apps"), 1);
    assert_eq!(count("configmaps", ""), 1);
    assert_eq!(count("nodes", ""), 0, "not in a namespace");
    assert_eq!(count("namespaces", ""), 0);
}

#[test]
fn objects_with_gc_finalizers_are_deleted_again() {
    // A second delete request switches a foreground or orphan deletion to the background, so that it cannot block.
    for (is_terminating, finalizers, expected) in [
        (false, &[][..], true),
        (true, &[], false),
        (true, &["example.com/hold"], false),
        (true, &["example.com/hold", FOREGROUND], true),
        (true, &[ORPHAN], true),
    ] {
        assert_eq!(needs_delete(&summary(is_terminating, finalizers)), expected, "{finalizers:?}");
    }
}

fn summary(is_terminating: bool, finalizers: &[&str]) -> ObjectSummary {
    let finalizers = finalizers.iter().map(|finalizer| (*finalizer).to_owned()).collect();
    ObjectSummary { is_terminating, finalizers, ..ObjectSummary::default() }
}

/// Fails each list until the corrupt object `n/bad` is deleted.
#[derive(Default)]
struct UnreadableCollection(std::sync::atomic::AtomicBool);

#[async_trait]
impl controller_runtime::Transport for UnreadableCollection {
    async fn send(
        &self,
        request: http::Request<bytes::Bytes>,
    ) -> Result<http::Response<controller_runtime::Body>, BoxError> {
        use http_body_util::BodyExt as _;
        let is_delete = request.method() == http::Method::DELETE && request.uri().path().ends_with("/n/pods/bad");
        let was_deleted = self.0.fetch_or(is_delete, std::sync::atomic::Ordering::Relaxed);
        let details = serde_json::json!({"name": "bad", "namespace": "n", "causes": [{"reason": "CorruptObject"}]});
        let error = apimachinery::status::ApiError::internal("corrupt").with_details(details);
        let (status, body) =
            if is_delete || was_deleted { (200, "{}".to_owned()) } else { (500, error.to_status().to_string()) };
        let body = http_body_util::Full::new(bytes::Bytes::from(body)).map_err(|never| match never {});
        Ok(http::Response::builder().status(status).body(controller_runtime::Body::new(body))?)
    }
}

#[tokio::test]
async fn a_corrupt_object_that_fails_the_list_is_deleted() {
    let client = Client::new(Arc::new(UnreadableCollection::default()), "c");
    let kind =
        DeletableKind { kind: ApiKind::of::<k8s_openapi::api::core::v1::Pod>(), supports_delete_collection: true };
    let mut remaining = RemainingContent::default();
    delete_all(&client, "n", &kind, &mut remaining).await.unwrap();
    assert!(remaining.is_empty());
}

#[test]
fn conditions_report_remaining_content() {
    let mut remaining = RemainingContent::default();
    assert!(remaining.is_empty());
    let kind = ApiKind::of::<k8s_openapi::api::core::v1::Pod>();
    remaining.record(&kind, &[summary(false, &["example.com/hold"])]);
    assert!(!remaining.is_empty());
    let at = |second| jiff::Timestamp::from_second(second).unwrap();
    let status = remaining.status(NamespaceStatus::default(), at(1));
    let conditions = status.conditions.clone().unwrap();
    let condition = |type_: &str| conditions.iter().find(|condition| condition.type_ == type_).unwrap();
    assert_eq!(condition("NamespaceDeletionContentFailure").status, "False");
    assert_eq!(
        condition("NamespaceContentRemaining").message.as_deref(),
        Some("Some resources are remaining: pods. has 1 resource instances")
    );
    assert!(condition("NamespaceFinalizersRemaining").message.as_deref().unwrap().contains("example.com/hold in 1"));
    assert_eq!(remaining.status(status.clone(), at(9)), status, "the status is unchanged");
}
