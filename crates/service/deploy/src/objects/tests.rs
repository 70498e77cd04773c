use super::*;
use crate::hosts::tests::cluster;

const ARGUMENT_KEY: &str = ".config-_SOCIALWEB_ARGUMENT_COMMAND_1";

fn settings(mut fields: Value) -> Settings {
    fields["name"] = "shop".into();
    fields.as_object_mut().unwrap().entry("image").or_insert("shop:1".into());
    serde_json::from_value(fields).unwrap()
}

fn run(fields: Value, current: &Objects) -> Result<Objects, Error> {
    build(&settings(fields), &cluster(), current, Timestamp::UNIX_EPOCH)
}

fn first_run() -> Objects {
    let fields = json!({
        "port": 80, "env": {"A": "1"}, "secrets": {"B": "2"}, "volumes": [{"path": "/var/data/", "sizeMiB": 64}],
        "replicas": 2, "domains": ["shop.test"], "command": ["echo", "$(A) $B"],
    });
    run(fields, &Objects::new()).unwrap()
}

fn of_kind(objects: &Objects, kind: Kind) -> &Value {
    objects.iter().find(|(key, _)| key.0 == kind).unwrap().1
}

fn pod(objects: &Objects) -> &Value {
    &of_kind(objects, Kind::Deployment)["spec"]["template"]["spec"]
}

fn field_of_each<'a>(list: &'a Value, field: &str) -> Vec<&'a str> {
    elements(list).iter().map(|item| text(&item[field])).collect()
}

#[test]
fn the_first_run_creates_connected_objects() {
    let objects = first_run();
    let (claim, container) = (of_kind(&objects, Kind::PersistentVolumeClaim), &pod(&objects)["containers"][0]);
    assert!(objects.len() == 5 && objects.values().all(is_managed));
    assert_eq!(field_of_each(&container["env"], "name"), ["PORT", "A", "B", "SOCIALWEB_ARGUMENT_COMMAND_1"]);
    assert_eq!(container["command"], json!(["echo", "$(SOCIALWEB_ARGUMENT_COMMAND_1)"]));
    assert_eq!(of_kind(&objects, Kind::Secret)["data"], json!({"B": "Mg==", ARGUMENT_KEY: BASE64.encode(b"$(A) $B")}));
    assert_eq!(claim["spec"]["resources"]["requests"]["storage"], "64Mi");
    assert_eq!(pod(&objects)["volumes"][0]["persistentVolumeClaim"]["claimName"], claim["metadata"]["name"]);
    assert_eq!(
        container["volumeMounts"],
        json!([{"name": pod(&objects)["volumes"][0]["name"], "mountPath": "/var/data"}])
    );
    assert_eq!(of_kind(&objects, Kind::Deployment)["spec"]["strategy"], json!({"type": "Recreate"}));
    let rules = &of_kind(&objects, Kind::Ingress)["spec"]["rules"];
    assert_eq!(field_of_each(rules, "host"), ["shop-1.apps.test", "shop.test"]);
}

#[test]
fn a_later_run_changes_only_the_given_settings() {
    let mut current = first_run();
    current.retain(|key, _| key.0 != Kind::PersistentVolumeClaim);
    let key = (Kind::Deployment, "shop".to_owned());
    current.get_mut(&key).unwrap()["spec"]["template"]["spec"]["containers"][0]["resources"] = json!({"limits": {}});
    let desired = run(json!({"image": "shop:2"}), &current).unwrap();
    current.get_mut(&key).unwrap()["spec"]["template"]["spec"]["containers"][0]["image"] = "shop:2".into();
    assert_eq!(desired, current);
}

#[test]
fn a_repeated_volume_and_a_rollback_keep_a_claim_that_the_user_has_mounted() {
    let mut current = first_run();
    current.retain(|key, _| key.0 != Kind::PersistentVolumeClaim);
    let deployment = current.get_mut(&(Kind::Deployment, "shop".to_owned())).unwrap();
    deployment["spec"]["template"]["spec"]["volumes"][0]["persistentVolumeClaim"]["claimName"] = "restored".into();
    let fields = json!({"volumes": [{"path": "/var/data"}]});
    let desired = run(fields.clone(), &current).unwrap();
    assert_eq!(desired, current);
    assert!(volume_warnings(&settings(fields), &desired)[0].starts_with("/var/data keeps the claim restored"));

    let without_volume = run(json!({"port": 80}), &Objects::new()).unwrap();
    for earlier in [first_run(), without_volume] {
        let mut template = of_kind(&earlier, Kind::Deployment)["spec"]["template"].clone();
        keep_volumes(&of_kind(&desired, Kind::Deployment)["spec"]["template"], &mut template);
        assert_eq!(Vec::from_iter(persistent_mounts(&template["spec"])), [("/var/data", "restored")]);
    }
}

#[test]
fn only_a_replaced_or_removed_secret_counts_as_changed() {
    let current = first_run();
    let changed = |fields: Value| changed_secrets(&settings(fields.clone()), &current, &run(fields, &current).unwrap());
    assert!(changed(json!({"secrets": {"B": "2", "C": "new"}})).is_empty());
    assert_eq!(changed(json!({"secrets": {"B": "3"}})), ["B"]);
    assert_eq!(changed(json!({"unset": ["B"]})), ["B"]);
}

#[test]
fn unset_removes_variables_mounts_and_domains() {
    let objects = run(json!({"unset": ["A", "B", "/var/data", "shop.test"], "command": []}), &first_run()).unwrap();
    let container = &pod(&objects)["containers"][0];
    assert_eq!(field_of_each(&container["env"], "name"), ["PORT"]);
    assert!(
        container["volumeMounts"].is_null() && container["command"].is_null() && pod(&objects)["volumes"].is_null()
    );
    assert_eq!(of_kind(&objects, Kind::Secret)["data"], json!({}));
    assert_eq!(of_kind(&objects, Kind::Deployment)["spec"]["strategy"], rolling_update());
    assert_eq!(field_of_each(&of_kind(&objects, Kind::Ingress)["spec"]["rules"], "host"), ["shop-1.apps.test"]);
}

#[test]
fn the_port_variable_follows_the_port_unless_it_was_changed() {
    let port_variable = |objects: &Objects| pod(objects)["containers"][0]["env"][0]["value"].clone();
    assert_eq!(port_variable(&run(json!({"port": 81}), &first_run()).unwrap()), "81");
    let changed = run(json!({"env": {"PORT": "7"}}), &first_run()).unwrap();
    assert_eq!(port_variable(&run(json!({"port": 81}), &changed).unwrap()), "7");
    assert!(run(json!({}), &Objects::new()).unwrap_err().to_string().contains("needs the port"));
}

#[test]
fn a_url_that_returns_has_its_former_port() {
    let first = run(json!({"env": {"PORT": "7"}}), &first_run()).unwrap();
    let worker = run(json!({"hasUrl": false}), &first).unwrap();
    assert_eq!(main_port(&pod(&worker)["containers"][0]), None);
    let repeated = run(json!({}), &worker).unwrap();
    let restored = run(json!({"hasUrl": true}), &repeated).unwrap();
    assert_eq!(of_kind(&restored, Kind::Deployment), of_kind(&first, Kind::Deployment));
}

#[test]
fn an_object_of_another_origin_is_not_changed() {
    let foreign = |kind, name: &str| Objects::from([((kind, name.to_owned()), json!({"metadata": {"name": name}}))]);
    assert!(matches!(run(json!({"port": 80}), &foreign(Kind::Service, "shop")), Err(Error::Conflict(_))));
    let secret = foreign(Kind::Secret, "shop-env");
    assert_eq!(run(json!({"port": 80}), &secret).unwrap().len(), 3);
    assert!(matches!(run(json!({"port": 80, "secrets": {"A": ""}}), &secret), Err(Error::Conflict(_))));
}

#[test]
fn a_manifest_has_no_stored_secret_value() {
    let fields = json!({"secrets": {"C": "3"}});
    let secret = of_kind(&run(fields.clone(), &first_run()).unwrap(), Kind::Secret).clone();
    assert!(secret["data"]["B"] == "Mg==" && secret["data"][ARGUMENT_KEY].is_string());
    assert_eq!(to_manifest(secret, &settings(fields))["data"], json!({"C": "Mw=="}));

    let fields = json!({"command": ["echo", "3"]});
    let secret = of_kind(&run(fields.clone(), &first_run()).unwrap(), Kind::Secret).clone();
    assert_eq!(to_manifest(secret, &settings(fields))["data"], json!({ARGUMENT_KEY: "Mw=="}));
}

fn mounted_paths(objects: &Objects) -> Vec<&str> {
    persistent_mounts(pod(objects)).map(|(path, _)| path).collect()
}

#[test]
fn a_volume_of_the_image_gets_a_claim_unless_a_mount_covers_it_or_the_user_has_removed_it() {
    let image = json!({"volumes": ["/var/data/db", "/cache", "/var"]});
    let without_parent = json!({"volumes": ["/var/data/db", "/cache"]});
    let first = run(json!({"imageDefaults": without_parent}), &first_run()).unwrap();
    assert_eq!(mounted_paths(&first), ["/var/data", "/cache"]);
    let removed = run(json!({"imageDefaults": image, "unset": ["/cache/"]}), &first).unwrap();
    assert_eq!(mounted_paths(&removed), ["/var/data", "/var"]);
    let repeated = run(json!({"imageDefaults": image}), &removed).unwrap();
    assert_eq!(mounted_paths(&repeated), ["/var/data", "/var"]);
    let added = run(json!({"volumes": [{"path": "/cache"}]}), &repeated).unwrap();
    let template = &of_kind(&added, Kind::Deployment)["spec"]["template"];
    assert_eq!(annotation(template, node_api::image_volumes::REQUIRE_ANNOTATION), "[]");

    let paths: Vec<String> = (0..16).map(|index| format!("/{index}")).collect();
    let error = run(json!({"imageDefaults": {"volumes": paths}}), &first_run()).unwrap_err();
    assert!(error.to_string().contains("at most 16 volumes"), "{error}");
}

#[test]
fn a_claim_grows_until_its_size_is_stated_and_never_shrinks() {
    let with_size = |size: Value, current: &Objects| {
        run(json!({"port": 80, "volumes": [{"path": "/data", "sizeMiB": size}]}), current)
    };
    let state = |objects: &Objects| {
        let claim = of_kind(objects, Kind::PersistentVolumeClaim);
        json!([claim["spec"]["resources"]["requests"]["storage"], annotation(claim, GROW_ANNOTATION)])
    };
    assert_eq!(state(&first_run()), json!(["64Mi", ""]));
    let mut objects = with_size(Value::Null, &Objects::new()).unwrap();
    assert_eq!(state(&objects), json!(["1024Mi", "true"]));
    let (_, claim) = objects.iter_mut().find(|(key, _)| key.0 == Kind::PersistentVolumeClaim).unwrap();
    claim["spec"]["resources"]["requests"]["storage"] = "4Gi".into();
    claim["status"]["capacity"]["storage"] = "4Gi".into();
    for (size, expected) in [
        (Value::Null, json!(["4Gi", "true"])),
        (json!(2048), json!(["4Gi", ""])),
        (json!(2048), json!(["4Gi", ""])),
        (json!(8192), json!(["8192Mi", ""])),
        (Value::Null, json!(["8192Mi", ""])),
    ] {
        objects = with_size(size, &objects).unwrap();
        assert_eq!(state(&objects), expected);
    }
    assert!(with_size(json!(2048), &objects).unwrap_err().to_string().contains("cannot shrink"));
}

#[test]
fn an_argument_stays_in_the_secret_while_a_command_has_it() {
    let fields = json!({
        "port": 80, "secrets": {"PASSWORD": "other"}, "command": ["serve", "--key=hunter2$$"],
        "healthCheck": {"command": ["/bin/sh", "-c", "ping hunter2"]}, "releaseCommand": ["migrate", "hunter2"],
    });
    let first = run(fields, &Objects::new()).unwrap();
    assert!(!of_kind(&first, Kind::Deployment).to_string().contains("hunter2"));
    assert_eq!(pod(&first)["containers"][0]["command"], json!(["serve", "$(SOCIALWEB_ARGUMENT_COMMAND_1)"]));
    let stored = &of_kind(&first, Kind::Secret)["data"][ARGUMENT_KEY];
    assert_eq!(*stored, BASE64.encode(b"--key=hunter2$$"));
    assert_eq!(run(json!({}), &first).unwrap(), first);

    let reset = run(json!({"command": [], "healthCheck": {}, "releaseCommand": []}), &first).unwrap();
    assert_eq!(field_of_each(&pod(&reset)["containers"][0]["env"], "name"), ["PORT", "PASSWORD"]);
    assert_eq!(secrets::values_of(of_kind(&reset, Kind::Secret)).len(), 1);
}

#[test]
fn a_literal_run_leaves_the_arguments_where_they_are() {
    let given = settings(json!({"hasUrl": false, "command": ["redis-server", "--requirepass", "horse"]}));
    let literal = Settings { is_literal: true, ..given.clone() };
    let apply = |settings, current: &Objects| build(settings, &cluster(), current, Timestamp::UNIX_EPOCH).unwrap();
    let earlier = apply(&literal, &Objects::new());
    assert_eq!(pod(&earlier)["containers"][0]["command"][2], "horse");
    assert_eq!(pod(&apply(&literal, &earlier)), pod(&earlier));
    let hidden = apply(&given, &earlier);
    assert!(!pod(&hidden).to_string().contains("horse"));
    assert_eq!(pod(&apply(&literal, &hidden)), pod(&hidden));
}
