//! Which rule decides, and what is refused.

use super::*;

const POLICY: &str = r#"
apiVersion: audit.k8s.io/v1
kind: Policy
omitStages: [RequestReceived]
rules:
- level: None
  users: ["system:kube-proxy"]
  verbs: [watch]
  resources: [{group: "", resources: [endpoints, services]}]
- level: None
  userGroups: ["system:authenticated"]
  nonResourceURLs: ["/api*", /version]
- level: Request
  namespaces: [kube-system]
  resources: [{group: "", resources: [configmaps], resourceNames: [one]}]
- level: RequestResponse
  omitManagedFields: true
  omitStages: [ResponseStarted]
  resources:
  - group: ""
    resources: ["pods", "*/status", "secrets", "serviceaccounts/*"]
  - group: apps
- level: Metadata
"#;

fn decide(user: &str, asked: &str) -> Decision {
    let parts: Vec<&str> = asked.split(' ').collect();
    let asked = match parts[..] {
        [verb, path] => Attributes { verb: verb.into(), path: Some(path.into()), ..Attributes::default() },
        [verb, group, resource, subresource, namespace, name] => {
            let text = |part: &str| if part == "-" { String::new() } else { part.to_owned() };
            Attributes {
                verb: verb.into(),
                path: None,
                group: text(group),
                version: "v1".into(),
                resource: resource.into(),
                subresource: text(subresource),
                namespace: text(namespace),
                name: text(name),
            }
        }
        _ => panic!("{asked}"),
    };
    let user = UserInfo { name: user.into(), groups: vec!["system:authenticated".into()], ..UserInfo::default() };
    Policy::parse(POLICY).unwrap().decide(&user, &asked)
}

#[test]
fn the_first_rule_that_fits_decides() {
    for (user, asked, level) in [
        ("system:kube-proxy", "watch - services - - -", Level::None),
        ("system:kube-proxy", "list - services - - -", Level::Metadata),
        ("u", "watch - services - - -", Level::Metadata),
        ("u", "get /apis/apps", Level::None),
        ("u", "get /version", Level::None),
        ("u", "get /versions", Level::Metadata),
        ("u", "get - configmaps - kube-system one", Level::Request),
        ("u", "get - configmaps - kube-system two", Level::Metadata),
        ("u", "get - configmaps - default one", Level::Metadata),
        ("u", "create - pods - default p", Level::RequestResponse),
        ("u", "get - pods log default p", Level::Metadata),
        ("u", "get - pods status default p", Level::RequestResponse),
        ("u", "get - nodes status - n", Level::RequestResponse),
        ("u", "get apps deployments scale default d", Level::RequestResponse),
    ] {
        assert_eq!(decide(user, asked).level, level, "{user} {asked}");
    }
    let decision = decide("u", "create - pods - default p");
    assert_eq!(decision.omit_stages, [Stage::RequestReceived, Stage::ResponseStarted]);
    assert!(decision.omit_managed_fields);
}

#[test]
fn secrets_are_never_written_down() {
    for asked in ["create - secrets - default s", "create - serviceaccounts token default a"] {
        assert_eq!(decide("u", asked).level, Level::Metadata, "{asked}");
    }
}

#[test]
fn what_is_no_policy_is_refused() {
    let policy = |rules: &str| format!("{{apiVersion: audit.k8s.io/v1, kind: Policy, rules: [{rules}]}}");
    for wrong in [
        String::new(),
        policy(""),
        policy("{level: Everything}"),
        policy("{level: None, user: [a]}"),
        policy("{level: None, nonResourceURLs: [a]}"),
        policy("{level: None, nonResourceURLs: ['/a*b']}"),
        policy("{level: None, nonResourceURLs: ['/a'], namespaces: [a]}"),
        policy("{level: None, resources: [{resourceNames: [a]}]}"),
        policy("{level: None}").replace("/v1", "/v1alpha1"),
    ] {
        assert!(Policy::parse(&wrong).is_err(), "{wrong}");
    }
    assert!(Policy::parse(&policy("{level: None, nonResourceURLs: ['/a*', '*']}")).is_ok());
}
