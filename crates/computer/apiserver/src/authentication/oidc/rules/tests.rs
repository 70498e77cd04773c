//! Whom claims make.

use super::*;
use crate::authentication::oidc::config;

fn compile_one(rest: &str) -> Result<Rules, String> {
    let text = format!(
        "{{apiVersion: apiserver.config.k8s.io/v1, kind: AuthenticationConfiguration, jwt: [{{issuer: {{url: \
         'https://id.example', audiences: [me]}}, {rest}}}]}}"
    );
    Rules::compile(&config::parse(&text).unwrap()[0])
}

fn claims() -> Value {
    json!({"sub": "1", "email": "ann@example.com", "email_verified": true, "groups": ["dev", "ops"], "hd": "example.com"})
}

#[test]
fn claims_with_prefixes() {
    let rules = compile_one(
        "claimMappings: {username: {claim: email, prefix: 'id:'}, groups: {claim: groups, prefix: ''}, uid: {claim: sub}}",
    )
    .unwrap();
    let user = rules.user(&claims()).unwrap();
    assert_eq!((user.name.as_str(), user.uid.as_str()), ("id:ann@example.com", "1"));
    assert_eq!(user.groups, ["dev", "ops", "system:authenticated"]);
    let mut unverified = claims();
    unverified["email_verified"] = false.into();
    assert_eq!(rules.user(&unverified), Err("email not verified".to_owned()));
    assert!(rules.user(&json!({"sub": "1"})).is_err());
}

#[test]
fn expressions() {
    let rules = compile_one(
        "claimValidationRules: [{claim: hd, requiredValue: example.com}, {expression: 'claims.email_verified == true', \
         message: unverified}], claimMappings: {username: {expression: \"claims.email.split('@')[0]\"}, groups: \
         {expression: 'claims.groups.map(g, \"x:\" + g)'}, extra: [{key: example.com/tenant, valueExpression: \
         claims.hd}]}, userValidationRules: [{expression: \"!user.username.startsWith('system:')\", message: reserved}]",
    )
    .unwrap();
    let user = rules.user(&claims()).unwrap();
    assert_eq!((user.name.as_str(), &user.groups[..2]), ("ann", &["x:dev".to_owned(), "x:ops".to_owned()][..]));
    assert_eq!(user.extra["example.com/tenant"], ["example.com"]);
    let refused = |field: &str, value: Value| {
        let mut claims = claims();
        claims[field] = value;
        rules.user(&claims).unwrap_err()
    };
    assert_eq!(refused("hd", json!("elsewhere")), "the claim \"hd\" has not the required value");
    assert_eq!(refused("email_verified", json!(false)), "unverified");
    assert_eq!(refused("email", json!("system:admin@example.com")), "reserved");
}

#[test]
fn nobody_is_a_controller_by_a_token() {
    let rules = compile_one("claimMappings: {username: {claim: sub, prefix: ''}, groups: {claim: groups, prefix: ''}}");
    let user = rules.unwrap().user(&json!({"sub": "1", "groups": [GROUP_CONTROLLERS, "a"]})).unwrap();
    assert_eq!(user.groups, ["a", "system:authenticated"]);
}

#[test]
fn what_cannot_be_meant_is_refused() {
    for wrong in [
        "claimMappings: {username: {}}",
        "claimMappings: {username: {claim: sub}}",
        "claimMappings: {username: {claim: sub, prefix: '', expression: claims.sub}}",
        "claimMappings: {username: {expression: 'claims.sub +'}}",
        "claimMappings: {username: {expression: claims.email}}",
        "claimMappings: {username: {expression: claims.sub}, extra: [{key: Upper/x, valueExpression: claims.sub}]}",
        "claimValidationRules: [{}], claimMappings: {username: {expression: claims.sub}}",
    ] {
        assert!(compile_one(wrong).is_err(), "{wrong}");
    }
}
