//! Tests that the credentials obtained with an account's workspace certificate end with that certificate.

use super::revocation::{service_account_token, wait_for_end, watch};
use super::*;
use crate::support::{CREDENTIAL_LIFETIME, get, send_with};
use api::account::{Denial, account_of};
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use controller_runtime::ClientCredential;
use std::time::Duration;

const SECRETS: &str = "/api/v1/namespaces/default/secrets";
const TOKEN_REQUEST: &str = "/api/v1/namespaces/default/serviceaccounts/default/token";

/// Stands in for the `kubeconfig` subresource, and returns the certificate and the key of a Cluster's administrator.
struct Kubeconfigs(apiserver::Administration);

#[async_trait::async_trait]
impl apiserver::connect::ConnectHandler for Kubeconfigs {
    async fn connect(
        &self,
        context: &apiserver::request::RequestContext,
        cluster: Value,
        _request: http::Request<controller_runtime::Body>,
    ) -> Result<http::Response<controller_runtime::Body>, apimachinery::status::ApiError> {
        use http_body_util::{BodyExt as _, Full};
        let (cluster, groups) = (cluster["status"]["logicalCluster"].as_str().unwrap(), [GROUP_MASTERS.to_owned()]);
        let issued =
            self.0.issue_derived_credential(context, cluster, "admin", &groups, CREDENTIAL_LIFETIME).await.unwrap();
        let body = Full::new(bytes::Bytes::from(json!([issued.certificate, issued.key]).to_string()));
        Ok(http::Response::new(body.map_err(|never| match never {}).boxed_unsync()))
    }
}

/// Starts a server with the cluster `ci`, and returns the ID of its account.
async fn start_with_account() -> (TestServer, String) {
    let builder = builder(Arc::new(store::Memory::default()), Options::default()).await;
    let clusters = GroupResource { group: api::GROUP.into(), resource: "clusters".into() };
    let handler = Arc::new(Kubeconfigs(builder.administration()));
    let env = start_with(builder.connect(clusters, api::KUBECONFIG, handler)).await;
    let account = account_of(&create_cluster(&env, ALICE, "ci").await).unwrap().to_owned();
    (env, account)
}

fn decode(value: &Value) -> String {
    String::from_utf8(STANDARD.decode(value.as_str().unwrap()).unwrap()).unwrap()
}

async fn token_from_secret(client: &impl Transport, name: &str) -> String {
    let secret = json!({"type": "kubernetes.io/service-account-token",
        "metadata": {"name": name, "annotations": {"kubernetes.io/service-account.name": "default"}}});
    decode(&post(client, SECRETS, secret).await.expect(201)["data"]["token"])
}

/// Creates and approves a request that tries to name another certificate as its parent.
async fn certificate_from_csr(client: &impl Transport, forged_parent: &str) -> ClientCredential {
    let (key, mut parameters) =
        (rcgen::KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).unwrap(), rcgen::CertificateParams::default());
    let uri = format!("urn:socialweb-computer:parent:{forged_parent}");
    parameters.subject_alt_names.push(rcgen::SanType::URI(uri.try_into().unwrap()));
    let pem = parameters.serialize_request(&key).unwrap().pem().unwrap();
    let spec = json!({"request": STANDARD.encode(pem), "signerName": "kubernetes.io/kube-apiserver-client",
        "usages": ["client auth"]});
    let requests = "/apis/certificates.k8s.io/v1/certificatesigningrequests";
    let mut request = post(client, requests, json!({"metadata": {"name": "r"}, "spec": spec})).await.expect(201);
    request["status"] = json!({"conditions": [{"type": "Approved", "status": "True"}]});
    let approved = send(client, "PUT", &format!("{requests}/r/approval"), request).await.expect(200);
    ClientCredential { certificate: decode(&approved["status"]["certificate"]), key: key.serialize_pem() }
}

async fn cluster_admin(env: &TestServer, client: &impl Transport) -> HttpTransport {
    let issued = post(client, &in_workspace(ALICE, "clusters/ci/kubeconfig"), json!({})).await.expect(200);
    let [certificate, key] = serde_json::from_value(issued).unwrap();
    env.with_certificate(&ClientCredential { certificate, key })
}

async fn assert_status(clients: &[(&str, HttpTransport)], status: u16) {
    for (name, client) in clients {
        assert_eq!(get(client, "/api").await.status, status, "{name}");
    }
}

#[tokio::test]
async fn revoking_a_workspace_certificate_ends_the_credentials_derived_from_it() {
    let (env, account) = start_with_account().await;
    let ((parent, serial), (other, other_serial)) =
        (owner(&env, ALICE, &account).await, owner(&env, ALICE, &account).await);
    let token = service_account_token(&parent).await;
    let (robot, in_cluster) = (env.with_token(&token), cluster_admin(&env, &parent).await);
    let as_other_user = [
        ("content-type", "application/json"),
        ("impersonate-user", "other"),
        ("impersonate-group", GROUP_MASTERS),
        ("impersonate-extra-socialweb.computer%2fparent", &other_serial),
    ];
    let impersonated = send_with(&parent, "POST", TOKEN_REQUEST, &as_other_user, "{}".into()).await.expect(201);
    let derived = [
        ("a token Secret", env.with_token(&token_from_secret(&parent, "first").await)),
        ("a CSR", env.with_certificate(&certificate_from_csr(&parent, &other_serial).await)),
        ("impersonation", env.with_token(impersonated["status"]["token"].as_str().unwrap())),
        ("a token's token", env.with_token(&token_from_secret(&robot, "second").await)),
        ("a token's kubeconfig", cluster_admin(&env, &robot).await),
        ("a token in the cluster", env.with_token(&service_account_token(&in_cluster).await)),
        ("a token", robot),
    ];
    let unaffected = [
        ("another certificate's token", env.with_token(&token_from_secret(&other, "third").await)),
        ("a token Secret that Pods can mount", env.with_token(&token_from_secret(&in_cluster, "pods").await)),
    ];
    assert_status(&derived, 200).await;
    let watching = env.with_token(&token);
    let watches = [watch(&watching).await, watch(&in_cluster).await];

    assert!(env.server.accounts().revoke_certificate(&account, &serial).await.unwrap());
    for body in watches {
        wait_for_end(body).await;
    }
    assert_status(&derived, 401).await;
    assert_status(&unaffected, 200).await;
    get(&restart(env).await.with_token(&token), "/api").await.expect(401);
}

#[tokio::test]
async fn a_derived_credential_outlives_the_expiry_of_its_parent_but_not_a_sign_out() {
    let (env, account) = start_with_account().await;
    let accounts = env.server.accounts();
    let (credential, mut record) = accounts.issue_certificate(&account, ALICE, None, "session").await.unwrap();
    let token = env.with_token(&token_from_secret(&env.with_certificate(&credential), "t").await);
    // Let the parent's record expire, and issue another certificate, which removes the records that are not needed.
    record.not_after = jiff::Timestamp::UNIX_EPOCH;
    let key = format!("tenancy/lc/{account}/certificates/{}", record.serial).into();
    let ops = vec![store::Op::Put { key, value: serde_json::to_vec(&record).unwrap().into() }];
    env.server.registry().store().commit(store::Txn { conditions: Vec::new(), ops }).await.unwrap();
    owner(&env, ALICE, &account).await;
    get(&token, "/api").await.expect(200);

    assert_eq!(accounts.revoke_certificates_issued_by(&account, "session").await.unwrap(), 0, "it had expired");
    get(&token, "/api").await.expect(401);
    owner(&env, ALICE, &account).await;
    get(&token, "/api").await.expect(401);
}

#[tokio::test]
async fn signing_out_everywhere_ends_every_credential_of_the_workspaces() {
    let (env, account) = start_with_account().await;
    let (accounts, (parent, _)) = (env.server.accounts(), owner(&env, ALICE, &account).await);
    let nested = post(&parent, WORKSPACES, named("dev")).await.expect(201)["spec"]["cluster"].clone();
    let bootstrap = json!({"metadata": {"name": "bootstrap-token-abcdef"}, "type": "bootstrap.kubernetes.io/token",
        "stringData": {"token-id": "abcdef", "token-secret": "0123456789abcdef", "usage-bootstrap-authentication": "true"}});
    post(&parent, "/api/v1/namespaces/kube-system/secrets", bootstrap).await.expect(201);
    let (bootstrap, discovery) = (env.with_token("abcdef.0123456789abcdef"), format!("/clusters/{account}/api"));
    // These name no parent, like the credentials that earlier releases issued.
    let nested_admin = env.admin(nested.as_str().unwrap()).await;
    let without_parent =
        [("a token", env.with_token(&token_from_secret(&nested_admin, "t").await)), ("a certificate", nested_admin)];
    let workload = env.with_token(&token_from_secret(&cluster_admin(&env, &parent).await, "t").await);

    accounts.deny(ALICE, Denial::Operator).await.unwrap();
    accounts.lift_denial(ALICE, Denial::Operator).await.unwrap();
    assert_status(&without_parent, 200).await;
    get(&bootstrap, &discovery).await.expect(200);

    let derived = env.with_token(&token_from_secret(&owner(&env, ALICE, &account).await.0, "t").await);
    accounts.deny(ALICE, Denial::User).await.unwrap();
    accounts.lift_denial(ALICE, Denial::User).await.unwrap();
    assert_status(&without_parent, 401).await;
    get(&bootstrap, &discovery).await.expect(401);
    get(&derived, "/api").await.expect(401);
    get(&workload, "/api").await.expect(200);

    let new_token = token_from_secret(&owner(&env, ALICE, &account).await.0, "new").await;
    get(&env.with_token(&new_token), "/api").await.expect(200);
    // Issue times have a resolution of one second.
    tokio::time::sleep(Duration::from_millis(1100)).await;
    get(&env.admin(&account).await, "/api").await.expect(200);
}
