//! An ExternalSecret that reads the cluster's vault, on a server whose vault is a remote OpenBao.

use super::*;
use e2e::Mode;
use e2e::openbao::OpenBao;

mod long {
    use super::*;

    #[test]
    fn a_sealed_or_stopped_server_vault_deletes_no_secret() -> Result<()> {
        let mut env = start(Mode::ChildProcess, &[])?;
        let mut bao = OpenBao::start_with_tls()?;
        env.cluster("shop", &[])?;
        put_password(&env, "shop", "first")?;
        // The restart moves the cluster's secret from the embedded vault to OpenBao.
        let flags = crate::openbao::approle_flags(&bao)?;
        env.crash();
        env.set_flags(&flags.iter().map(String::as_str).chain(["--no-prepare"]).collect::<Vec<_>>());
        env.start()?;

        let kubectl = env.kubectl("shop")?;
        apply(&kubectl, "ClusterSecretStore", "vault", json!({"provider": {"vault": {"server": "cluster"}}}))?;
        let spec = with(extract("vault", "apps/db"), "target", json!({"deletionPolicy": "Delete"}));
        apply(&kubectl, "ExternalSecret", "db", spec)?;
        wait_for_data(&kubectl, "db", &json!({"user": "app", "password": "first"}))?;
        let uid = || anyhow::Ok(kubectl.get("secret/db")?["metadata"]["uid"].take());
        let original = uid()?;

        bao.seal()?;
        kubectl.run_ok(&["annotate", "es/db", "force-sync=1"])?;
        wait_for_error(&kubectl, "db", "the vault is sealed or unreachable")?;
        let status = kubectl.get("es/db")?["status"].to_string();
        ensure!(!status.contains("OpenBao"), "the status has the driver's error: {status}");
        ensure!(put_password(&env, "shop", "lost").is_err(), "a write to a sealed vault succeeded");
        bao.stop();
        crate::openbao::wait_for_condition(&env.root_kubectl(), "remoteopenbaos", "Ready", "Unreachable")?;
        ensure!(secret_data(&kubectl, "db")?["password"] == "first", "the outage changed the Secret");

        bao.restart()?;
        wait_for_ready(&kubectl, "es/db", "True SecretSynced", "")?;
        put_password(&env, "shop", "second")?;
        wait_for_data(&kubectl, "db", &json!({"user": "app", "password": "second"}))?;
        ensure!(uid()? == original, "the Secret was deleted and recreated");
        env.teardown()
    }
}
