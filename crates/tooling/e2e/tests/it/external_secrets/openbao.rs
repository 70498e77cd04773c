//! A tenant's own OpenBao server as the provider.

use super::{
    apply, extract, secret_data, start, wait_for_data, wait_for_error, wait_for_password, wait_for_ready, with,
};
use anyhow::{Context, Result, ensure};
use data_encoding::{BASE64, BASE64URL_NOPAD, HEXLOWER};
use e2e::openbao::OpenBao;
use e2e::{Kubectl, Mode, WAIT_TIMEOUT, until};
use serde_json::{Value, json};
use std::io::ErrorKind;
use std::net::TcpListener;

const ALLOW_LOOPBACK: &str = "--secret-store-allow-network=127.0.0.0/8";
const POLICY: &str = r#"path "secret/*" { capabilities = ["read", "list"] }"#;
/// The DER encoding of a P-256 public key, up to its coordinates.
const P256_KEY_PREFIX: &[u8] = b"3059301306072a8648ce3d020106082a8648ce3d03010703420004";

fn create_secret(kubectl: &Kubectl, name: &str, token: &str) -> Result<()> {
    let secret =
        json!({"apiVersion": "v1", "kind": "Secret", "metadata": {"name": name}, "stringData": {"token": token}});
    kubectl.apply(&secret.to_string())
}

fn token_store(server: &str) -> Value {
    let auth = json!({"tokenSecretRef": {"name": "bao-token", "key": "token", "namespace": "default"}});
    json!({"provider": {"vault": {"server": server, "path": "secret", "version": "v2", "auth": auth}}})
}

/// The PEM public key that verifies the cluster's ServiceAccount tokens.
fn token_key(kubectl: &Kubectl) -> Result<String> {
    let keys: Value = serde_json::from_str(&kubectl.output(&["get", "--raw", "/openid/v1/jwks"])?)?;
    let mut der = HEXLOWER.decode(P256_KEY_PREFIX)?;
    for coordinate in ["x", "y"] {
        der.extend(BASE64URL_NOPAD.decode(keys["keys"][0][coordinate].as_str().context("no EC key")?.as_bytes())?);
    }
    Ok(format!("-----BEGIN PUBLIC KEY-----\n{}\n-----END PUBLIC KEY-----\n", BASE64.encode(&der)))
}

/// Enables each auth method with the role or user `app`, and returns the `auth` of a store for each.
fn enable_auth_methods(bao: &OpenBao, kubectl: &Kubectl) -> Result<[(&'static str, Value); 4]> {
    let cli = &bao.cli;
    cli.write("sys/policies/acl/read", &json!({"policy": POLICY}))?;
    for method in ["approle", "userpass", "jwt", "kubernetes"] {
        cli.run(&format!("auth enable {method}"))?;
    }
    let role = |fields: Value| with(fields, "token_policies", json!(["read"]));
    cli.write("auth/approle/role/app", &role(json!({"role_id": "app"})))?;
    cli.write("auth/approle/role/app/custom-secret-id", &json!({"secret_id": "shared"}))?;
    cli.write("auth/userpass/users/app", &role(json!({"password": "shared"})))?;
    create_secret(kubectl, "login", "shared\n")?;

    let discovery: Value =
        serde_json::from_str(&kubectl.output(&["get", "--raw", "/.well-known/openid-configuration"])?)?;
    let keys = [token_key(kubectl)?];
    let config =
        json!({"jwt_validation_pubkeys": keys, "jwt_supported_algs": ["ES256"], "bound_issuer": discovery["issuer"]});
    cli.write("auth/jwt/config", &config)?;
    let subject = "system:serviceaccount:default:default";
    let claims =
        json!({"role_type": "jwt", "user_claim": "sub", "bound_subject": subject, "bound_audiences": ["vault"]});
    cli.write("auth/jwt/role/app", &role(claims))?;

    let server = kubectl.output(&["config", "view", "-o=jsonpath={.clusters[0].cluster.server}"])?;
    let ca = kubectl.get("configmap/kube-root-ca.crt")?["data"]["ca.crt"].take();
    let config = json!({"kubernetes_host": server, "kubernetes_ca_cert": ca, "disable_local_ca_jwt": true});
    cli.write("auth/kubernetes/config", &config)?;
    let accounts = json!({"bound_service_account_names": ["default"], "bound_service_account_namespaces": ["default"]});
    cli.write("auth/kubernetes/role/app", &role(accounts))?;
    let binding = ["--clusterrole=system:auth-delegator", "--serviceaccount=default:default"];
    kubectl.run_ok(&[&["create", "clusterrolebinding", "reviewer"], &binding[..]].concat())?;

    let (secret, account) = (json!({"name": "login"}), json!({"name": "default"}));
    Ok([
        ("approle", json!({"appRole": {"roleId": "app", "secretRef": secret}})),
        ("userpass", json!({"userPass": {"username": "app", "secretRef": secret}})),
        ("jwt", json!({"jwt": {"role": "app", "kubernetesServiceAccountToken": {"serviceAccountRef": account}}})),
        ("kubernetes", json!({"kubernetes": {"role": "app", "serviceAccountRef": account}})),
    ])
}

mod long {
    use super::*;

    #[test]
    fn every_auth_method_and_engine_version_works_over_tls() -> Result<()> {
        let env = start(Mode::InProcess, &[ALLOW_LOOPBACK])?;
        let bao = OpenBao::start_with_tls()?;
        let kubectl = env.cluster("shop", &[])?;
        let ca = std::fs::read_to_string(bao.cli.ca_file.as_ref().context("no CA")?)?;
        kubectl.run_ok(&["create", "configmap", "bao-ca", &format!("--from-literal=ca.crt={ca}")])?;
        for (path, value) in [("team/db", "old"), ("team/db", "new"), ("team/mail/smtp", "mail")] {
            bao.cli.write(&format!("secret/data/{path}"), &json!({"data": {"value": value}}))?;
        }
        for (name, auth) in enable_auth_methods(&bao, &kubectl)? {
            let ca_provider = json!({"type": "ConfigMap", "name": "bao-ca", "key": "ca.crt"});
            let provider = json!({"server": bao.cli.url, "path": "secret", "caProvider": ca_provider, "auth": auth});
            apply(&kubectl, "ClusterSecretStore", name, json!({"provider": {"openBao": provider}}))?;
            apply(&kubectl, "ExternalSecret", name, extract(name, "team/db"))?;
            wait_for_data(&kubectl, name, &json!({"value": "new"}))?;
        }
        wait_for_ready(&kubectl, "css/jwt", "True ValidationUnknown", "the namespace of each ExternalSecret")?;
        until("the revocation of all tokens but the root token", WAIT_TIMEOUT, || {
            Ok(bao.cli.run("list auth/token/accessors")?.as_array().map(Vec::len) == Some(1))
        })?;

        bao.cli.run("secrets enable -path=legacy -version=1 kv")?;
        bao.cli.write("legacy/app", &json!({"legacy": "yes"}))?;
        bao.cli.write("secret/metadata/team/mail/smtp", &json!({"custom_metadata": {"use": "mail"}}))?;
        let mut store = token_store(&bao.cli.url);
        store["provider"]["vault"]["path"] = json!("legacy");
        store["provider"]["vault"]["version"] = json!("v1");
        apply(&kubectl, "ClusterSecretStore", "legacy", store.clone())?;
        wait_for_ready(&kubectl, "css/legacy", "False InvalidProviderConfig", "default/bao-token does not exist")?;
        create_secret(&kubectl, "bao-token", &bao.cli.token)?;
        wait_for_ready(&kubectl, "css/legacy", "False ValidationFailed", "certificate")?;
        store["provider"]["vault"]["caBundle"] = json!(BASE64.encode(ca.as_bytes()));
        apply(&kubectl, "ClusterSecretStore", "legacy", store)?;
        let legacy = json!({"storeRef": {"kind": "ClusterSecretStore", "name": "legacy"}});
        let entries = json!([
            {"extract": {"key": "team/db", "version": "1"}},
            {"find": {"path": "team", "tags": {"use": "mail"}},
                "rewrite": [{"regexp": {"source": "^.*/", "target": ""}}]},
            {"extract": {"key": "app"}, "sourceRef": legacy},
            {"find": {"name": {"regexp": "^app$"}}, "sourceRef": legacy},
        ]);
        apply(&kubectl, "ExternalSecret", "mixed", with(extract("approle", ""), "dataFrom", entries))?;
        let expected =
            json!({"value": "old", "smtp": r#"{"value":"mail"}"#, "legacy": "yes", "app": r#"{"legacy":"yes"}"#});
        wait_for_data(&kubectl, "mixed", &expected)?;
        env.teardown()
    }

    #[test]
    fn a_private_server_is_refused_unless_allowed_and_then_delays_only_its_cluster() -> Result<()> {
        let mut env = start(Mode::ChildProcess, &[])?;
        // This server accepts connections and never responds.
        let listener = TcpListener::bind("127.0.0.1:0")?;
        listener.set_nonblocking(true)?;
        let (slow, other) = (env.cluster("slow", &[])?, env.cluster("other", &[])?);
        create_secret(&slow, "bao-token", "token")?;
        for (name, host) in [("address", "127.0.0.1"), ("name", "localhost")] {
            apply(
                &slow,
                "ClusterSecretStore",
                name,
                token_store(&format!("http://{host}:{}", listener.local_addr()?.port())),
            )?;
            apply(&slow, "ExternalSecret", name, extract(name, "db"))?;
            wait_for_error(&slow, name, "is not a public address")?;
        }
        ensure!(
            listener.accept().is_err_and(|error| error.kind() == ErrorKind::WouldBlock),
            "the server was contacted"
        );

        env.crash();
        env.set_flags(&[ALLOW_LOOPBACK]);
        env.start()?;
        // A controller that waited for each of these in turn would not reach the other cluster within the timeout.
        let items = (0..200).map(|index| {
            let (metadata, spec) = (json!({"name": format!("slow-{index}")}), extract("address", "db"));
            json!({"apiVersion": "external-secrets.io/v1", "kind": "ExternalSecret",
                "metadata": metadata, "spec": spec})
        });
        let list = json!({"apiVersion": "v1", "kind": "List", "items": items.collect::<Vec<_>>()});
        slow.run_with(&["create", "--validate=false", "-f", "-"], list.to_string())?.ok()?;
        let mut connection = None;
        until("a connection", WAIT_TIMEOUT, || {
            connection = listener.accept().ok();
            Ok(connection.is_some())
        })?;
        crate::external_secrets::put_password(&env, "other", "first")?;
        other.apply(crate::external_secrets::EXAMPLE)?;
        wait_for_password(&other, "first")?;
        ensure!(secret_data(&slow, "address")?.is_null(), "a Secret was written without a response");
        // Closing the sockets ends the pending requests, so that the server stops promptly.
        slow.run_ok(&["delete", "css", "--all"])?;
        drop((connection, listener));
        env.teardown()
    }

    #[test]
    fn a_sealed_or_stopped_server_deletes_no_secret() -> Result<()> {
        let env = start(Mode::InProcess, &[ALLOW_LOOPBACK])?;
        let mut bao = OpenBao::start()?;
        let kubectl = env.cluster("shop", &[])?;
        let rotate =
            |bao: &OpenBao, password: &str| bao.cli.write("secret/data/db", &json!({"data": {"password": password}}));
        rotate(&bao, "first")?;
        create_secret(&kubectl, "bao-token", &bao.cli.token)?;
        apply(&kubectl, "SecretStore", "bao", token_store(&bao.cli.url))?;
        let spec = json!({
            "refreshInterval": "1s",
            "secretStoreRef": {"name": "bao", "kind": "SecretStore"},
            "target": {"name": "db", "deletionPolicy": "Delete"},
            "data": [{"secretKey": "password", "remoteRef": {"key": "db", "property": "password"}}],
        });
        apply(&kubectl, "ExternalSecret", "db", spec)?;
        wait_for_data(&kubectl, "db", &json!({"password": "first"}))?;
        rotate(&bao, "second")?;
        wait_for_data(&kubectl, "db", &json!({"password": "second"}))?;
        let version = || anyhow::Ok(kubectl.get("secret/db")?["metadata"]["resourceVersion"].take());
        let synced_version = version()?;

        bao.seal()?;
        wait_for_error(&kubectl, "db", "sealed")?;
        wait_for_ready(&kubectl, "ss/bao", "False ValidationFailed", "sealed")?;
        bao.unseal()?;
        wait_for_ready(&kubectl, "es/db", "True SecretSynced", "")?;
        wait_for_ready(&kubectl, "ss/bao", "True Valid", "")?;
        bao.stop();
        wait_for_error(&kubectl, "db", "cannot reach")?;
        bao.restart()?;
        wait_for_ready(&kubectl, "es/db", "True SecretSynced", "")?;
        // A missing mount causes the same HTTP status as a missing secret.
        let set_path = |path: &str| {
            let patch = json!({"spec": {"provider": {"vault": {"path": path}}}}).to_string();
            kubectl.run_ok(&["patch", "ss/bao", "--type=merge", "-p", &patch])
        };
        set_path("unmounted")?;
        wait_for_error(&kubectl, "db", "404")?;
        set_path("secret")?;
        ensure!(version()? == synced_version, "the Secret was written during a failure");

        rotate(&bao, "third")?;
        wait_for_data(&kubectl, "db", &json!({"password": "third"}))?;
        bao.cli.run("kv delete secret/db")?;
        wait_for_data(&kubectl, "db", &Value::Null)?;
        let visible = kubectl.output(&["get", "es,ss,events", "-o=yaml"])?;
        ensure!(!visible.contains(&bao.cli.token) && !visible.contains("third"), "a secret is visible: {visible}");
        env.teardown()
    }
}
