//! `serve --vault=openbao`, which runs OpenBao and applies the spec of its OpenBaoServer.

use super::*;
use data_encoding::BASE64URL_NOPAD;
use e2e::Artifacts;
use e2e::openbao::BaoCli;
use os_linux::process::{Process, ProcessId, start_ticks};
use rcgen::SigningKey as _;

const KIND: &str = "openbaoservers";
const READER_POLICY: &str = r#"path "apps/data/*" { capabilities = ["read"] }"#;

fn start() -> Result<(TestEnv, BaoCli)> {
    let flags = [server_flags()?, vec!["--no-prepare".to_owned()]].concat();
    let env = TestEnv::new(Artifacts::from_environment()?, &as_strs(&flags))?;
    wait_for_condition(&env.root_kubectl(), KIND, "Synced", "Synced")?;
    let directory = env.directory().join("state/openbao");
    let cli = BaoCli {
        url: string(&env.root_kubectl().get("openbaoserver/default")?["status"]["address"])?,
        ca_file: Some(directory.join("ca.pem")),
        token: fs::read_to_string(directory.join("root-token"))?.trim().to_owned(),
    };
    Ok((env, cli))
}

fn manifest(spec: &Value) -> String {
    let metadata = json!({"name": "default"});
    json!({"apiVersion": "socialweb.computer/v1alpha1", "kind": "OpenBaoServer", "metadata": metadata, "spec": spec})
        .to_string()
}

fn apply(root: &Kubectl, spec: &Value, reason: &str) -> Result<String> {
    root.apply(&manifest(spec))?;
    wait_for_condition(root, KIND, "Synced", reason)
}

fn jwt(key: &rcgen::KeyPair, subject: &str) -> Result<String> {
    let now = jiff::Timestamp::now().as_second();
    let claims = json!({"sub": subject, "aud": "bao", "iat": now, "nbf": now, "exp": now + 3600});
    let input = [json!({"alg": "EdDSA"}), claims].map(|part| BASE64URL_NOPAD.encode(part.to_string().as_bytes()));
    let input = input.join(".");
    Ok(format!("{input}.{}", BASE64URL_NOPAD.encode(&key.sign(input.as_bytes())?)))
}

/// Opens the process that the HostProcess object names.
fn host_process(root: &Kubectl) -> Result<Process> {
    let pid = serde_json::from_value(root.get("hostprocess/openbao")?["status"]["pid"].clone())?;
    let start_ticks = start_ticks(pid)?.context("OpenBao has exited")?;
    Process::open(ProcessId { pid, start_ticks })?.context("OpenBao has exited")
}

mod long {
    use super::*;

    #[test]
    fn declared_engines_policies_and_auth_methods_work_and_drift_is_corrected() -> Result<()> {
        let (env, bao) = start()?;
        let (root, issuer_key) = (env.root_kubectl(), rcgen::KeyPair::generate_for(&rcgen::PKCS_ED25519)?);
        let web_role =
            json!({"allowed_domains": "example.test", "allow_subdomains": true, "key_type": "ec", "ttl": "1h"});
        let jwt_config =
            json!({"jwt_validation_pubkeys": [issuer_key.public_key_pem()], "jwt_supported_algs": ["EdDSA"]});
        let ci_role = json!({
            "role_type": "jwt", "user_claim": "sub", "bound_subject": "ci", "bound_audiences": ["bao"],
            "token_policies": ["reader"],
        });
        let spec = json!({
            "mounts": [
                {"path": "apps", "type": "kv-v2"},
                {"path": "pki", "type": "pki", "maxLeaseSeconds": 86400, "rootCommonName": "Example CA",
                 "settings": [{"path": "roles/web", "data": web_role}]},
            ],
            "policies": [{"name": "reader", "rules": READER_POLICY}],
            "authMethods": [{"path": "jwt", "type": "jwt",
                "settings": [{"path": "config", "data": jwt_config}, {"path": "role/ci", "data": ci_role}]}],
        });
        apply(&root, &spec, "Synced")?;

        let issue = |name: &str| bao.write("pki/issue/web", &json!({"common_name": name}));
        let issued = issue("www.example.test")?["data"].take();
        assert!(string(&issued["certificate"])?.starts_with("-----BEGIN CERTIFICATE-----"));
        assert!(issue("other.test").unwrap_err().to_string().contains("not allowed by this role"));

        until("the KV engine", WAIT_TIMEOUT, || Ok(bao.run("kv put apps/db password=hunter2").is_ok()))?;
        let log_in = |subject| bao.write("auth/jwt/login", &json!({"role": "ci", "jwt": jwt(&issuer_key, subject)?}));
        assert!(log_in("intruder").unwrap_err().to_string().contains("subject"));
        let ci = BaoCli { token: string(&log_in("ci")?["auth"]["client_token"])?, ..bao.clone() };
        assert_eq!(ci.run("read apps/data/db")?["data"]["data"]["password"], "hunter2");
        assert!(ci.run("read socialweb/data/vault/owner").unwrap_err().to_string().contains("permission denied"));

        // The driver logs in with the same method.
        let file = env.directory().join("jwt");
        fs::write(&file, jwt(&issuer_key, "ci")?)?;
        let login = vault_openbao::Login::Jwt { mount: "jwt".into(), role: "ci".into(), file };
        let mut options = vault_openbao::RemoteOptions::new(&bao.url, login);
        options.ca_file.clone_from(&bao.ca_file);
        e2e::gateway::block_on(vault_openbao::OpenBao::connect(&vault_openbao::Source::Remote(options), WAIT_TIMEOUT))?;

        for drift in [
            "policy delete reader",
            "auth disable jwt",
            "secrets tune -max-lease-ttl=48h pki",
            "patch pki/roles/web allow_any_name=true",
            "secrets enable -path=undeclared transit",
        ] {
            bao.run(drift)?;
        }
        until("the correction of all drift", WAIT_TIMEOUT, || {
            Ok(bao.run("policy read reader").is_ok()
                && bao.run("read sys/mounts/pki/tune")?["data"]["max_lease_ttl"] == 86400
                && bao.run("read pki/roles/web")?["data"]["allow_any_name"] == false
                && log_in("ci").is_ok())
        })?;
        assert_eq!(issue("www.example.test")?["data"]["issuing_ca"], issued["issuing_ca"]);

        let reserved = manifest(&json!({"mounts": [{"path": "socialweb", "type": "kv"}]}));
        root.run_with(&["apply", "-f", "-"], reserved)?.expect_error("is reserved")?;
        let message = apply(&root, &json!({"mounts": [{"path": "apps", "type": "transit"}]}), "SyncFailed")?;
        assert!(message.contains("sys/mounts/apps: it has the type kv"), "{message}");
        assert_eq!(bao.run("policy list")?, json!(["default", "root"]));
        assert_eq!(bao.run("auth list")?.get("jwt/"), None);
        let mounts = bao.run("secrets list")?;
        assert!(["apps/", "pki/", "undeclared/"].iter().all(|path| mounts.get(path).is_some()), "{mounts}");

        env.cluster("tenant", &[])?.run(&["get", KIND])?.expect_error("doesn't have a resource type")?;
        env.teardown()
    }

    #[test]
    fn the_server_is_restarted_unsealed_and_adopted() -> Result<()> {
        let (env, bao) = start()?;
        let root = env.root_kubectl();
        let owner = || bao.run("read socialweb/data/vault/owner").map(|mut response| response["data"].take());
        let (before, first) = (owner()?, host_process(&root)?);

        // Without its key, the restarted server stays sealed for long enough to be observed.
        let (key, moved) = (env.directory().join("state/openbao/unseal-key"), env.directory().join("unseal-key"));
        fs::rename(&key, &moved)?;
        first.kill()?;
        let message = wait_for_condition(&root, KIND, "Ready", "Sealed")?;
        assert!(message.contains("unseal-key"), "{message}");
        fs::rename(&moved, &key)?;
        wait_for_condition(&root, KIND, "Ready", "Ready")?;
        assert_eq!(owner()?, before);
        bao.run("operator seal")?;
        until("OpenBao to be unsealed", WAIT_TIMEOUT, || Ok(owner().is_ok()))?;

        let restarted = host_process(&root)?;
        assert_ne!(restarted.id(), first.id());

        root.run_ok(&["delete", "--wait=false", "hostprocess/openbao"])?;
        assert!(restarted.wait_ended(WAIT_TIMEOUT)?);
        until("a restart for the deleted HostProcess", WAIT_TIMEOUT, || {
            Ok(owner().is_ok() && host_process(&root).is_ok_and(|found| found.id() != restarted.id()))
        })?;

        let second = host_process(&root)?;
        env.crash();
        assert_eq!(owner()?, before);
        env.start()?;
        root.run_ok(&["delete", "--wait=false", "openbaoserver/default"])?;
        wait_for_condition(&root, KIND, "Synced", "Synced")?;
        until(
            "the HostProcess",
            WAIT_TIMEOUT,
            || Ok(host_process(&root).is_ok_and(|found| found.id() == second.id())),
        )?;

        let published = root.output(&["get", "vaults,hostprocesses", "-o", "yaml"])?;
        let published = published + &fs::read_to_string(env.directory().join("serve.log"))?;
        assert!(!published.contains(&bao.token) && !published.contains(fs::read_to_string(&key)?.trim()));
        env.teardown()?;
        assert!(second.wait_ended(WAIT_TIMEOUT)?);
        Ok(())
    }

    #[test]
    fn abandoned_secrets_are_kept_until_the_operator_disables_their_engine() -> Result<()> {
        let (mut env, bao) = start()?;
        // OpenBao keeps running after each crash.
        env.crash();
        env.set_flags(&["--no-prepare", "--previous-vault=lost"]);
        env.start()?;
        env.cluster("dev", &[])?;
        env.run(&["secret", "put", "dev", "db", "--from-literal=password=new"])?;
        env.crash();

        let flags = [server_flags()?, vec!["--no-prepare".to_owned()]].concat();
        expect_failure(&env, "serve", &flags, "`bao secrets disable socialweb`");
        bao.run("secrets disable socialweb")?;
        env.set_flags(&as_strs(&flags));
        env.start()?;
        assert_eq!(env.run(&["secret", "get", "dev", "db", "--key=password"])?, "new");
        env.teardown()
    }
}
