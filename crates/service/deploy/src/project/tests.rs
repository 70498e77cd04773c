use super::*;
use crate::hosts::tests::cluster;
use crate::objects::{Objects, persistent_mounts};
use crate::releases::History;
use controller_runtime::FakeApi;
use serde_json::json;
use std::sync::Arc;

fn plan(mut services: Value) -> Result<Plan, Error> {
    for service in services.as_array_mut().unwrap() {
        service["image"]["reference"] = "shop:1".into();
    }
    Plan::new(&serde_json::from_value(json!({"name": "shop", "services": services})).unwrap())
}

fn build(service: Value, current: &Objects) -> Objects {
    objects::build(&plan(json!([service])).unwrap().services[0], &cluster(), current, Timestamp::UNIX_EPOCH).unwrap()
}

fn pod(objects: &Objects) -> &Value {
    &objects.iter().find(|(key, _)| key.0 == Kind::Deployment).unwrap().1["spec"]["template"]["spec"]
}

#[test]
fn a_service_follows_its_dependencies_and_waits_for_those_of_a_one_time_service() {
    let plan = plan(json!([
        {"name": "proxy", "dependsOn": ["web"]},
        {"name": "web", "dependsOn": ["migrate"]},
        {"name": "migrate", "runsOnce": true, "dependsOn": ["db"]},
        {"name": "db"},
    ]))
    .unwrap();
    let order: Vec<Value> = plan.services.iter().map(|settings| json!([settings.name, settings.depends_on])).collect();
    assert_eq!(json!(order), json!([["db", []], ["migrate", ["db"]], ["web", ["db"]], ["proxy", ["web"]]]));
    assert_eq!(["db", "web", "proxy"].map(|changed| plan.is_released_with("migrate", changed)), [true, true, false]);
    assert!(plan.depends_on("proxy", "db") && !plan.is_released_with("web", "db"));
}

#[test]
fn each_invalid_service_names_its_cause() {
    for (mut service, expected) in [
        (json!({"dependsOn": ["web"]}), "have a cycle"),
        (json!({"dependsOn": ["db"]}), "service web: it depends on db"),
        (json!({"urlVariables": {"URL": "web"}}), "needs the URL of web"),
        (json!({"hasUrl": true}), "needs a port"),
        (json!({"domains": ["a.test"]}), "has no URL"),
        (json!({"aliases": ["a,b"]}), "aliases"),
        (json!({"addedCapabilities": ["SYS_ADMIN"]}), "cannot add the capability"),
        (json!({"variables": {".config-a": "b"}}), "the name of a variable"),
        (json!({"mounts": {"/a": {"directory": {}}}}), "has no files"),
        (json!({"mounts": {"/a": {"directory": {"../b": {}}}}}), "invalid file name"),
        (json!({"mounts": {"/a": {"file": {"content": "AAAA".repeat(200_000)}}}}), "copy them into its image"),
    ] {
        service["name"] = "web".into();
        let error = plan(json!([service])).err().unwrap().to_string();
        assert!(error.contains(expected), "{expected}: {error}");
    }
}

#[test]
fn a_service_is_ready_by_its_check_else_by_the_port_of_its_own_program_else_by_running() {
    let web = json!({"ports": [8000], "program": "python", "healthCheck": {"command": ["curl"]}});
    let database = json!({"ports": [3306, 33060], "program": "mysqld"});
    for (defaults, mut service, expected) in [
        (&web, json!({}), Some("exec")),
        (&web, json!({"arguments": ["python", "worker.py"]}), None),
        (&web, json!({"arguments": ["python", "api.py"], "port": 9000}), Some("tcpSocket")),
        (&web, json!({"healthPath": "/up"}), Some("httpGet")),
        (&web, json!({"healthCheck": {}}), None),
        (&database, json!({"arguments": ["--verbose"]}), Some("tcpSocket")),
        (&database, json!({"arguments": ["mysqld", "--port=3307"]}), None),
        (&database, json!({"arguments": ["sh", "backup.sh"]}), None),
    ] {
        service["name"] = "app".into();
        service["image"] = json!({"defaults": defaults});
        let objects = build(service.clone(), &Objects::new());
        let probe = &pod(&objects)["containers"][0]["readinessProbe"];
        assert_eq!(
            ["exec", "httpGet", "tcpSocket"].into_iter().find(|kind| probe[*kind].is_object()),
            expected,
            "{service}"
        );
        assert!(objects.keys().all(|(kind, _)| *kind != Kind::Ingress));
    }
}

#[test]
fn the_volumes_of_an_image_are_persistent_and_a_named_one_is_shared() {
    let claims = |name: &str| {
        let image = json!({"defaults": {"volumes": ["/cache", "/code/data/", "/srv/db"]}});
        let mounts = json!({"/cache": {"memory": {}}, "/code": "image", "/srv": {"volume": {"name": "db_data"}}});
        let objects = build(json!({"name": name, "image": image, "mounts": mounts}), &Objects::new());
        json!(persistent_mounts(pod(&objects)).collect::<BTreeMap<_, _>>())
    };
    let [web, worker] = ["web", "worker"].map(claims);
    assert_eq!(web.as_object().unwrap().keys().collect::<Vec<_>>(), ["/code/data", "/srv"]);
    assert!(web["/srv"] == worker["/srv"] && web["/code/data"] != worker["/code/data"]);
}

#[test]
fn a_run_removes_what_it_omits_but_keeps_a_variable_without_a_value() {
    let first = json!({
        "name": "web", "hasUrl": true, "port": 80, "user": "1:2", "domains": ["a.test"], "addedDomains": ["b.test"],
        "variables": {"KEPT": "1", "OLD": "2"}, "mounts": {"/etc/a.conf": {"file": {"content": "YQ=="}}},
    });
    let second = json!({"name": "web", "hasUrl": true, "port": 80, "variables": {"KEPT": null, "NEVER_SET": null}});
    let objects = build(second, &build(first, &Objects::new()));
    assert_eq!(objects[&(Kind::Secret, "web-env".to_owned())]["data"], json!({"KEPT": "MQ=="}));
    let container = &pod(&objects)["containers"][0];
    assert_eq!(crate::elements(&container["env"]).len(), 1);
    assert!(container["securityContext"].is_null() && pod(&objects)["volumes"].is_null());
    let hosts: Vec<&str> = crate::hosts::hosts_of(&objects[&(Kind::Ingress, "web".to_owned())]).collect();
    assert_eq!(hosts, ["web.shop-1.apps.test", "b.test"]);
}

/// Returns the plan of a service with `MAIL: ${MAIL_:-}`, for this value of `MAIL_`.
fn mail_plan(value: Option<&str>) -> Plan {
    let variables = json!({"MAIL": value.unwrap_or_default()});
    let mut service = json!({"name": "worker", "image": {"defaults": {}}, "variables": variables});
    match value {
        None => service["unsetVariables"] = json!({"MAIL_": ["MAIL"]}),
        Some("") => {}
        Some(_) => service["givenVariables"] = json!(["MAIL_"]),
    }
    plan(json!([service])).unwrap()
}

/// Deploys a [`mail_plan`], and records the outcome in place of the controller.
async fn deploy_mail(client: &Client, value: &str, outcome: Outcome) {
    mail_plan(Some(value)).deploy(client, client, &cluster(), false).await.unwrap();
    let deployment = client.dynamic(Kind::Deployment.api_kind()).get(NAMESPACE, "worker").await.unwrap().unwrap();
    let mut record = History::read(client, &deployment).await.unwrap().current().clone();
    record.outcome = outcome;
    record.store(client, &deployment).await.unwrap();
}

#[tokio::test]
async fn an_unset_variable_is_compared_with_the_newest_release_that_has_not_failed() {
    for (working_value, newest_value, outcome, is_refused) in [
        ("a", "", Outcome::Pending, false),
        ("a", "", Outcome::Failed, true),
        ("", "a", Outcome::Pending, true),
        ("", "a", Outcome::Failed, false),
    ] {
        let client = Client::wildcard(Arc::new(FakeApi::default())).cluster("shop-1");
        deploy_mail(&client, working_value, Outcome::Worked).await;
        deploy_mail(&client, newest_value, outcome).await;
        let error = mail_plan(None).preview(Some(&client), &cluster()).await.err().map(|error| error.to_string());
        assert_eq!(error.is_some(), is_refused, "{newest_value:?} is {outcome:?}: {error:?}");
        assert!(error.as_ref().is_none_or(|message| message.contains("lacks MAIL_;")), "{error:?}");
    }
}
