//! The methods for the accounts that `--operator-account` names.

use super::*;
use ::gateway::ROUTES;
use e2e::Mode;
use serde_json::json;

const OPERATOR: &str = "operator.test";

#[test]
fn only_the_session_of_an_operator_can_use_an_operator_route() -> Result<()> {
    let (network, gateway, user) = open_gateway(Mode::InProcess, &["--operator-account", OPERATOR])?;
    let operator = User::create(&network, OPERATOR)?;
    let (session, operator_session) = (gateway.sign_in(HANDLE)?, gateway.sign_in(OPERATOR)?);
    let cli_session = gateway.device_login(&session, HANDLE)?;
    assert_eq!(gateway.call(&session, "getSession", &json!({}))?["operator"], Value::Null);
    assert_eq!(gateway.call(&operator_session, "getSession", &json!({}))?["operator"], true);

    let routes = ROUTES.iter().filter(|route| route.is_for_operators());
    let methods: Vec<_> = routes.filter_map(|route| route.path.rsplit('.').next()).collect();
    assert_eq!(methods, ["listAccounts", "getAccount", "updateAccount", "getDoctorReport", "getAccountRequests"]);
    gateway.call(&session, "createCluster", &json!({"name": "ci"}))?;
    let input = json!({"subject": user.did, "name": "ci", "limits": {"nodes": 99}});
    for method in &methods {
        assert_eq!(gateway.outcome(&Credential::Anonymous, method, &input)?, "401 Unauthorized", "{method}");
        for credential in [&session, &cli_session, &user.tokens(), &operator.tokens()] {
            assert_eq!(gateway.outcome(credential, method, &input)?, "403 Forbidden", "{method}");
        }
    }
    assert_eq!(gateway.call(&session, "getSession", &json!({}))?["limits"]["nodes"], 10);
    for method in &methods {
        assert_eq!(gateway.outcome(&operator_session, method, &input)?, "200", "{method}");
    }
    assert_eq!(gateway.call(&session, "getSession", &json!({}))?["limits"]["nodes"], 99);
    gateway.env.teardown()
}

#[test]
fn an_operator_lists_limits_and_suspends_accounts() -> Result<()> {
    let network = local_network()?;
    let (user, operator) = (User::create(&network, HANDLE)?, User::create(&network, OPERATOR)?);
    // The sign-in policy does not list the operator.
    let flags = ["--allow-account", HANDLE, "--operator-account", operator.did.as_str()];
    let gateway = GatewayEnv::simulated(&network, &flags)?;
    let (session, operator_session) = (gateway.sign_in(HANDLE)?, gateway.sign_in(OPERATOR)?);
    let call = |method: &str, input: Value| gateway.call(&operator_session, method, &input);
    let outcome = |method: &str, input: Value| gateway.outcome(&operator_session, method, &input);
    let (kubectl, _) = gateway.cluster(&session, "ci")?;

    let first = call("listAccounts", json!({"limit": 1}))?;
    assert_eq!((&first["total"], &first["accounts"][0]["handle"]), (&json!(2), &json!(HANDLE)));
    assert_eq!(first["accounts"][0]["usage"]["clusters"], 1);
    let second = call("listAccounts", json!({"limit": 1, "cursor": first["cursor"]}))?;
    assert_eq!((&second["cursor"], &second["accounts"][0]["handle"]), (&Value::Null, &json!(OPERATOR)));
    assert_eq!(call("listAccounts", json!({"search": "@Oper"}))?["total"], 1);

    let limited = call("updateAccount", json!({"subject": user.did, "limits": {"clusters": 1}}))?;
    assert_eq!((&limited["overridden"], &limited["clusters"][0]["name"]), (&json!(["clusters"]), &json!("ci")));
    assert_eq!(gateway.outcome(&session, "createCluster", &json!({"name": "second"}))?, "403 Forbidden");
    let reset = call("updateAccount", json!({"subject": user.did, "resetLimits": ["clusters"]}))?;
    assert_eq!((&reset["overridden"], &reset["limits"]["clusters"]), (&json!([]), &json!(10)));
    for invalid in [
        json!({"subject": user.did, "limits": {"nodes": -1}}),
        json!({"subject": user.did, "limits": {"gpus": 1}}),
        json!({"subject": operator.did, "suspended": true}),
        json!({"subject": user.did, "suspended": true, "reason": "two\nlines"}),
        json!({"subject": user.did, "reason": "spam"}),
    ] {
        assert_eq!(outcome("updateAccount", invalid)?, "400 InvalidRequest");
    }
    assert_eq!(outcome("getAccount", json!({"subject": "did:web:missing.test"}))?, "404 NotFound");

    let suspended = call("updateAccount", json!({"subject": user.did, "suspended": true, "reason": "spam"}))?;
    assert_eq!((&suspended["state"], &suspended["suspensionReason"]), (&json!("Suspended"), &json!("spam")));
    assert_eq!(gateway.outcome(&session, "getSession", &json!({}))?, "403 IdentityRevoked");
    expect_revoked(&kubectl)?;
    assert_eq!(call("updateAccount", json!({"subject": user.did, "suspended": false}))?["state"], "Active");
    gateway.call(&gateway.sign_in(HANDLE)?, "getSession", &json!({}))?;

    let report = call("getDoctorReport", json!({}))?;
    assert!(report["findings"].to_string().contains("no backups are scheduled"), "{report}");
    gateway.env.teardown()
}
