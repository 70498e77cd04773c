//! Tests rule matching and policy validation.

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

fn decide(user: &str, attributes: &str) -> Decision {
    let parts: Vec<&str> = attributes.split(' ').collect();
    let attributes = match parts[..] {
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
        _ => panic!("{attributes}"),
    };
    let user = UserInfo { name: user.into(), groups: vec!["system:authenticated".into()], ..UserInfo::default() };
    Policy::parse(POLICY).unwrap().decide(&user, &attributes)
}

#[test]
fn the_first_matching_rule_applies() {
    for (user, attributes, level) in [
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
        assert_eq!(decide(user, attributes).level, level, "{user} {attributes}");
    }
    let decision = decide("u", "create - pods - default p");
    assert_eq!(decision.omit_stages, [Stage::RequestReceived, Stage::ResponseStarted]);
    assert!(decision.omit_managed_fields);
}

#[test]
fn bodies_with_credentials_are_never_logged() {
    for attributes in ["create - secrets - default s", "create - serviceaccounts token default a"] {
        assert_eq!(decide("u", attributes).level, Level::Metadata, "{attributes}");
    }
}

#[test]
fn invalid_policies_are_rejected() {
    let policy = |rules: &str| format!("{{apiVersion: audit.k8s.io/v1, kind: Policy, rules: [{rules}]}}");
    for (invalid, expected) in [
        (String::new(), "missing field `apiVersion`"),
        (policy(""), "0 rules"),
        (policy("{level: Everything}"), "unknown variant `Everything`"),
        (policy("{level: None, user: [a]}"), "unknown field `user`"),
        (policy("{level: None, nonResourceURLs: [a]}"), "must begin with a '/'"),
        (policy("{level: None, nonResourceURLs: ['/a*b']}"), "must be the final character"),
        (policy("{level: None, nonResourceURLs: ['/a'], namespaces: [a]}"), "cannot apply to both"),
        (policy("{level: None, resources: [{resourceNames: [a]}]}"), "requires at least one resource"),
        (policy("{level: None}").replace("/v1", "/v1alpha1"), "is not an audit.k8s.io/v1 Policy"),
    ] {
        let error = Policy::parse(&invalid).unwrap_err();
        assert!(error.contains(expected), "{invalid}: {error}");
    }
    assert!(Policy::parse(&policy("{level: None, nonResourceURLs: ['/a*', '*']}")).is_ok());
}
