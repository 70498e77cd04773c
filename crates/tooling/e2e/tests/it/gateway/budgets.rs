//! The memory of a call is charged to its account.

use super::*;
use serde_json::json;

#[test]
fn a_call_is_refused_before_it_decodes_too_much() -> Result<()> {
    let (_network, gateway, _) = open_gateway(Mode::InProcess, &[])?;
    let session = gateway.sign_in(HANDLE)?;
    gateway.cluster(&session, "ci")?;
    let nested = format!("{}0{}", "{a: ".repeat(100), "}".repeat(100));
    let apply = |copies: usize| {
        let header = "apiVersion: v1\nkind: ConfigMap\nmetadata: {name: x}";
        let manifests = format!("{header}\nn: &n {nested}\nl: [{}]\n#{}", "*n,".repeat(copies), "x".repeat(900_000));
        gateway.call(&session, "applyManifests", &json!({"cluster": "ci", "manifests": manifests}))
    };
    let error = format!("{:#}", apply(5000).unwrap_err());
    assert!(error.contains("the call would take about"), "{error}");

    // This call fills the share by itself. Its own request must still reach the API server, which rejects the fields.
    let result = apply(400)?["results"][0].take();
    assert!(result["error"].as_str().is_some_and(|error| error.contains("field not declared in schema")), "{result}");
    gateway.env.teardown()
}
