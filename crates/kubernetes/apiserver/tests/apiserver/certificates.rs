//! CertificateSigningRequests: creation, approval and signing.

use crate::support::{get, post, send, start};
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use controller_runtime::{ClientCredential, Transport};
use serde_json::{Value, json};

const CSRS: &str = "/apis/certificates.k8s.io/v1/certificatesigningrequests";
const CLIENT_SIGNER: &str = "kubernetes.io/kube-apiserver-client";
/// A key and a CSR for `/O=dev/O=ops/O=qa/CN=jane`, generated with OpenSSL.
const RSA_KEY_AND_CSR: [&str; 2] = [include_str!("data/rsa.key"), include_str!("data/rsa.csr")];
const EC_KEY_AND_CSR: [&str; 2] = [include_str!("data/ec.key"), include_str!("data/ec.csr")];

fn csr_object(name: &str, signer: &str, pem: &str) -> Value {
    let spec = json!({
        "request": STANDARD.encode(pem), "signerName": signer, "usages": ["client auth"], "expirationSeconds": 3600,
        "username": "spoofed", "groups": ["system:masters"],
    });
    json!({"metadata": {"name": name}, "spec": spec})
}

/// Approves or denies a CSR as `kubectl certificate` does, by updating it with a condition.
async fn set_approval(client: &impl Transport, name: &str, type_: &str) -> crate::support::TestResponse {
    let mut request = get(client, &format!("{CSRS}/{name}")).await.json();
    let condition = json!({"type": type_, "status": "True", "reason": "Kubectl", "message": "set by a test"});
    request["status"]["conditions"] = json!([condition]);
    send(client, "PUT", &format!("{CSRS}/{name}/approval"), request).await
}

#[tokio::test]
async fn approved_csr_is_signed_immediately() {
    let env = start().await;
    env.create_cluster("a").await;
    let admin = env.admin("a").await;
    for (name, [key, pem]) in [("rsa", RSA_KEY_AND_CSR), ("ec", EC_KEY_AND_CSR)] {
        let created = post(&admin, CSRS, csr_object(name, CLIENT_SIGNER, pem)).await;
        assert_eq!(created.status, 201, "{}", created.text());
        assert_eq!(created.json()["spec"]["username"], "admin", "the server sets the requesting user");
        let approved = set_approval(&admin, name, "Approved").await;
        assert_eq!(approved.status, 200, "{}", approved.text());
        let status = &approved.json()["status"];
        let certificate = STANDARD.decode(status["certificate"].as_str().unwrap()).unwrap();
        let credential = ClientCredential { certificate: String::from_utf8(certificate).unwrap(), key: key.into() };
        let jane = env.with_certificate(&credential);
        let review = post(&jane, "/apis/authentication.k8s.io/v1/selfsubjectreviews", json!({})).await;
        assert_eq!(review.status, 201, "{}", review.text());
        let user = &review.json()["status"]["userInfo"];
        assert_eq!(user["username"], "jane");
        assert_eq!(user["groups"], json!(["dev", "ops", "qa", "system:authenticated"]));
        assert_eq!(get(&jane, "/clusters/root/api/v1/pods").await.status, 401, "valid only in its own cluster");
    }
}

#[tokio::test]
async fn approval_and_signing_require_signer_permissions() {
    let env = start().await;
    let admin = env.admin("root").await;
    let rbac = "/apis/rbac.authorization.k8s.io/v1";
    let rule = |verbs: &[&str], resource: &str, names: &[&str]| json!({"apiGroups": ["certificates.k8s.io"], "verbs": verbs, "resources": [resource], "resourceNames": names});
    let roles = [
        ("ann", vec![]),
        ("ben", vec![rule(&["approve"], "signers", &[CLIENT_SIGNER])]),
        ("cat", vec![rule(&["approve"], "signers", &["kubernetes.io/*"])]),
        ("dan", vec![rule(&["approve", "sign"], "signers", &["example.com/x"])]),
    ];
    for (user, mut rules) in roles {
        rules.push(rule(&["get"], "certificatesigningrequests", &[]));
        rules.push(rule(&["update"], "certificatesigningrequests/approval", &[]));
        rules.push(rule(&["patch"], "certificatesigningrequests/status", &[]));
        let role = json!({"metadata": {"name": user}, "rules": rules});
        assert_eq!(post(&admin, &format!("{rbac}/clusterroles"), role).await.status, 201);
        let binding = json!({
            "metadata": {"name": user}, "subjects": [{"kind": "User", "name": user}],
            "roleRef": {"apiGroup": "rbac.authorization.k8s.io", "kind": "ClusterRole", "name": user},
        });
        assert_eq!(post(&admin, &format!("{rbac}/clusterrolebindings"), binding).await.status, 201);
    }
    // (signer, user, `Ok(whether a certificate is issued)` or `Err(signer named in the error)`)
    let table = [
        (CLIENT_SIGNER, "ann", Err(CLIENT_SIGNER)),
        (CLIENT_SIGNER, "ben", Ok(true)),
        (CLIENT_SIGNER, "cat", Ok(true)),
        (CLIENT_SIGNER, "dan", Err(CLIENT_SIGNER)),
        ("example.com/x", "ben", Err("example.com/x")),
        ("example.com/x", "dan", Ok(false)),
    ];
    for (number, (signer, user, expected)) in table.into_iter().enumerate() {
        let name = format!("r{number}");
        assert_eq!(post(&admin, CSRS, csr_object(&name, signer, EC_KEY_AND_CSR[1])).await.status, 201);
        let client = env.user("root", user, &[]).await;
        let response = set_approval(&client, &name, "Approved").await;
        match expected {
            Ok(signed) => {
                assert_eq!(response.status, 200, "{user} {signer}: {}", response.text());
                assert_eq!(response.json()["status"]["certificate"].is_string(), signed, "{user} {signer}");
            }
            Err(signer) => {
                let error_text = format!("user not permitted to approve requests with signerName {signer:?}");
                assert_eq!(response.status, 403, "{user} {signer}: {}", response.text());
                assert!(response.json()["message"].as_str().unwrap().ends_with(&error_text), "{}", response.text());
            }
        }
    }
    // Only the signer may set the certificate, and the status subresource cannot approve or deny.
    let certificate = json!({"status": {"certificate": STANDARD.encode(env.ca_pem())}});
    let path = format!("{CSRS}/r5/status");
    let (ben, dan) = (env.user("root", "ben", &[]).await, env.user("root", "dan", &[]).await);
    assert_eq!(send(&ben, "PATCH", &path, certificate.clone()).await.status, 403);
    assert_eq!(send(&ben, "PATCH", &path, json!({"metadata": {"labels": {"a": "b"}}})).await.status, 200);
    assert_eq!(send(&dan, "PATCH", &path, certificate).await.status, 200);
    let denied = json!({"status": {"conditions": [{"type": "Denied", "status": "True"}]}});
    assert_eq!(send(&dan, "PATCH", &path, denied).await.status, 422);
}

#[tokio::test]
async fn invalid_and_denied_csrs_get_no_certificate() {
    let env = start().await;
    let admin = env.admin("root").await;
    let mut der = x509_parser::pem::parse_x509_pem(EC_KEY_AND_CSR[1].as_bytes()).unwrap().1.contents;
    *der.last_mut().unwrap() ^= 1;
    let forged =
        format!("-----BEGIN CERTIFICATE REQUEST-----\n{}\n-----END CERTIFICATE REQUEST-----\n", STANDARD.encode(der));
    let rejected = post(&admin, CSRS, csr_object("x", CLIENT_SIGNER, &forged)).await;
    assert_eq!(rejected.status, 422, "{}", rejected.text());
    let mut params = rcgen::CertificateParams::default();
    params.distinguished_name.push(rcgen::DnType::OrganizationName, "system:masters");
    let masters_csr = params
        .serialize_request(&rcgen::KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).unwrap())
        .unwrap()
        .pem()
        .unwrap();
    let rejected = post(&admin, CSRS, csr_object("x", CLIENT_SIGNER, &masters_csr)).await;
    assert_eq!(rejected.status, 403, "{}", rejected.text());
    let error_text = "use of kubernetes.io/kube-apiserver-client signer with system:masters group is not allowed";
    assert!(rejected.json()["message"].as_str().unwrap().ends_with(error_text), "{}", rejected.text());
    // The kubelet signer fails a CSR whose subject is not a node.
    let created =
        post(&admin, CSRS, csr_object("node", "kubernetes.io/kube-apiserver-client-kubelet", EC_KEY_AND_CSR[1])).await;
    assert_eq!(created.status, 201, "{}", created.text());
    let failed = set_approval(&admin, "node", "Approved").await.json();
    assert!(failed["status"]["certificate"].is_null());
    let condition = &failed["status"]["conditions"][1];
    assert_eq!((&condition["type"], &condition["reason"]), (&json!("Failed"), &json!("SignerValidationFailure")));
    assert_eq!(condition["message"], "subject organization is not system:nodes");
    // A denied CSR gets no certificate and cannot be approved later.
    assert_eq!(post(&admin, CSRS, csr_object("denied", CLIENT_SIGNER, EC_KEY_AND_CSR[1])).await.status, 201);
    assert!(set_approval(&admin, "denied", "Denied").await.json()["status"]["certificate"].is_null());
    assert_eq!(set_approval(&admin, "denied", "Approved").await.status, 422);
}
