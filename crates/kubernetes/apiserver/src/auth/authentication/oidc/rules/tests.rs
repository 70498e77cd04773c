//! Tests claim mappings and validation rules.

use super::*;
use crate::auth::authentication::oidc::config;

fn compile_authenticator(fields: &str) -> Result<ClaimMapper, String> {
    let text = format!(
        "{{apiVersion: apiserver.config.k8s.io/v1, kind: AuthenticationConfiguration, jwt: [{{issuer: {{url: \
         'https://id.example', audiences: [me]}}, {fields}}}]}}"
    );
    ClaimMapper::compile(&config::parse(&text).unwrap()[0])
}

fn sample_claims() -> Value {
    json!({"sub": "1", "email": "ann@example.com", "email_verified": true, "groups": ["dev", "ops"], "hd": "example.com"})
}

#[test]
fn maps_claims_with_prefixes() {
    let mapper = compile_authenticator(
        "claimMappings: {username: {claim: email, prefix: 'id:'}, groups: {claim: groups, prefix: ''}, uid: {claim: sub}}",
    )
    .unwrap();
    let user = mapper.map_to_user(&sample_claims()).unwrap();
    assert_eq!((user.name.as_str(), user.uid.as_str()), ("id:ann@example.com", "1"));
    assert_eq!(user.groups, ["dev", "ops", "system:authenticated"]);
    let mut unverified = sample_claims();
    unverified["email_verified"] = false.into();
    assert_eq!(mapper.map_to_user(&unverified), Err("email not verified".to_owned()));
    assert_eq!(mapper.map_to_user(&json!({"sub": "1"})).unwrap_err(), "the token has no user name");
}

#[test]
fn maps_and_validates_claims_with_expressions() {
    let mapper = compile_authenticator(
        "claimValidationRules: [{claim: hd, requiredValue: example.com}, {expression: 'claims.email_verified == true', \
         message: unverified}], claimMappings: {username: {expression: \"claims.email.split('@')[0]\"}, groups: \
         {expression: 'claims.groups.map(g, \"x:\" + g)'}, extra: [{key: example.com/tenant, valueExpression: \
         claims.hd}]}, userValidationRules: [{expression: \"!user.username.startsWith('system:')\", message: reserved}]",
    )
    .unwrap();
    let user = mapper.map_to_user(&sample_claims()).unwrap();
    assert_eq!((user.name.as_str(), &user.groups[..2]), ("ann", &["x:dev".to_owned(), "x:ops".to_owned()][..]));
    assert_eq!(user.extra["example.com/tenant"], ["example.com"]);
    let error_with = |field: &str, value: Value| {
        let mut claims = sample_claims();
        claims[field] = value;
        mapper.map_to_user(&claims).unwrap_err()
    };
    assert_eq!(error_with("hd", json!("elsewhere")), "the claim \"hd\" does not have the required value");
    assert_eq!(error_with("email_verified", json!(false)), "unverified");
    assert_eq!(error_with("email", json!("system:admin@example.com")), "reserved");
}

#[test]
fn tokens_cannot_grant_the_controllers_group() {
    let mapper = compile_authenticator(
        "claimMappings: {username: {claim: sub, prefix: ''}, groups: {claim: groups, prefix: ''}}",
    );
    let user = mapper.unwrap().map_to_user(&json!({"sub": "1", "groups": [GROUP_CONTROLLERS, "a"]})).unwrap();
    assert_eq!(user.groups, ["a", "system:authenticated"]);
}

#[test]
fn invalid_configurations_are_rejected() {
    for (invalid, expected) in [
        ("claimMappings: {username: {}}", "claim or expression is required"),
        ("claimMappings: {username: {claim: sub}}", "prefix is required"),
        ("claimMappings: {username: {claim: sub, prefix: '', expression: claims.sub}}", "can't both be set"),
        ("claimMappings: {username: {expression: 'claims.sub +'}}", "compilation failed"),
        ("claimMappings: {username: {expression: claims.email}}", "claims.email_verified must be used"),
        (
            "claimMappings: {username: {expression: claims.sub}, extra: [{key: Upper/x, valueExpression: claims.sub}]}",
            "key must be a lower-case",
        ),
        (
            "claimValidationRules: [{}], claimMappings: {username: {expression: claims.sub}}",
            "either claim or expression",
        ),
    ] {
        let error = compile_authenticator(invalid).unwrap_err();
        assert!(error.contains(expected), "{invalid}: {error}");
    }
}
