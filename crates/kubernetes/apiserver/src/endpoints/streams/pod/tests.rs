//! Tests container selection and its error messages.

use super::Target;
use crate::request::{ClusterScope, RequestContext, RequestInfo};
use apimachinery::auth::UserInfo;
use serde_json::{Value, json};

fn context() -> RequestContext {
    RequestContext {
        info: RequestInfo {
            cluster: ClusterScope::One("c".into()),
            verb: "get".into(),
            path: String::new(),
            resource: None,
            query: Vec::new(),
        },
        user: UserInfo::anonymous(),
        create_refusal: None,
        signer: None,
        notes: Default::default(),
    }
}

fn select_container(spec: Value, requested: Option<&str>) -> Result<String, String> {
    let pod = json!({"metadata": {"name": "p", "namespace": "n", "uid": "u"}, "spec": spec});
    let context = context();
    Target::new(&context, &pod).and_then(|target| target.container(requested)).map_err(|error| error.message)
}

#[test]
fn selects_the_requested_or_only_container() {
    let two_containers = json!({"containers": [{"name": "a"}, {"name": "b"}], "initContainers": [{"name": "i"}]});
    assert_eq!(select_container(json!({"containers": [{"name": "a"}]}), None).as_deref(), Ok("a"));
    assert_eq!(select_container(two_containers.clone(), Some("i")).as_deref(), Ok("i"));
    assert_eq!(select_container(two_containers.clone(), Some("x")).unwrap_err(), "container x is not valid for pod p");
    assert_eq!(
        select_container(two_containers, None).unwrap_err(),
        "a container name must be specified for pod p, choose one of: [a b] or one of the init containers: [i]"
    );
}

#[test]
fn an_unscheduled_pod_is_rejected() {
    let pod = json!({"metadata": {"name": "p"}, "spec": {}});
    let context = context();
    let error = Target::new(&context, &pod).and_then(|target| target.node().map(str::to_owned)).unwrap_err();
    assert_eq!((error.code, error.message.as_str()), (400, "pod p does not have a host assigned"));
}
