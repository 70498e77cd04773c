//! The vaults of clusters in a real OpenBao, which is sealed and unsealed while the server runs.

use super::PASSWORD;
use anyhow::{Result, ensure};
use e2e::gateway::{GatewayEnv, User, local_network, string};
use e2e::openbao::OpenBao;
use e2e::{WAIT_TIMEOUT, until};
use serde_json::json;
use std::fs;

mod long {
    use super::*;

    #[test]
    fn a_sealed_openbao_fails_requests_and_delays_a_deletion() -> Result<()> {
        let (bao, network) = (OpenBao::start()?, local_network()?);
        let token_file = bao.directory().join("server-token");
        fs::write(&token_file, &bao.cli.token)?;
        let (vault, token) =
            (format!("--vault={}", bao.cli.url), format!("--openbao-token-file={}", token_file.display()));
        let gateway =
            GatewayEnv::new(&network, &["--allow-anyone", "--no-prepare", "--openbao-allow-http", &vault, &token])?;
        let run = |line: &str| gateway.env.run(&line.split_whitespace().collect::<Vec<_>>());
        let owner = User::create(&network, "first.test")?.tokens();
        let session = gateway.sign_in("first.test")?;
        gateway.cluster(&owner, "ci")?;
        let secret = json!({"cluster": "ci", "path": "apps/db", "data": {"password": PASSWORD}});
        gateway.call(&owner, "putSecret", &secret)?;
        run("cluster create source")?;
        run("secret put source apps/db --from-literal password=first")?;
        run("secret put source apps/db --from-literal password=second --cas 1")?;
        run("cluster fork source fork")?;
        let archive = gateway.env.directory().join("source.cluster");
        run(&format!("cluster export source {}", archive.display()))?;
        let import = format!("cluster import {} imported", archive.display());
        let (root, workspace_file) = (gateway.env.root_kubectl(), gateway.env.directory().join("workspace.kubeconfig"));
        fs::write(
            &workspace_file,
            string(&gateway.call(&owner, "getWorkspaceKubeconfig", &json!({}))?["kubeconfig"])?,
        )?;
        let workspace = root.with_kubeconfig(workspace_file);
        let read_subresource = || {
            let path = "--raw=/apis/socialweb.computer/v1alpha1/clusters/ci/vault?method=getSecret";
            workspace.run_with(&["create", "-f", "-", path], r#"{"path": "apps/db"}"#)
        };
        ensure!(
            read_subresource()?.ok()?.contains(PASSWORD),
            "the owner's workspace kubeconfig cannot read the secret"
        );

        bao.seal()?;
        for line in ["secret get fork apps/db", "secret list fork", "cluster fork fork second-fork", &import] {
            let result = run(line);
            ensure!(result.as_ref().is_err_and(|error| error.to_string().contains("sealed")), "{line}: {result:?}");
        }
        let errors = read_subresource()?.expect_error("ServiceUnavailable")?;
        ensure!(!errors.contains("OpenBao"), "the account sees the driver's error: {errors}");
        for credential in [&owner, &session] {
            assert_eq!(gateway.outcome(credential, "getSecret", &secret)?, "503 VaultUnavailable");
        }
        run("cluster delete source --no-wait")?;
        run("cluster get source")?;

        bao.unseal()?;
        until("the vault", WAIT_TIMEOUT, || Ok(run("secret list fork").is_ok()))?;
        until("the deletion", WAIT_TIMEOUT, || Ok(!run("cluster list")?.contains("source")))?;
        assert_eq!(run("secret get fork apps/db --version 1 --key password")?, "first");
        assert_eq!(gateway.call(&session, "getSecret", &secret)?["data"]["password"], PASSWORD);
        assert_eq!(crate::secrets::lifecycle::stored_secrets(&gateway.env)?, 2);

        let env = gateway.env;
        env.crash();
        env.start()?;
        let log = fs::read_to_string(env.directory().join("serve.log"))?;
        ensure!(
            !log.contains("discarding an unfinished fork or import"),
            "a failed copy has left objects in the store"
        );
        env.teardown()
    }
}
