//! Changing the vault of an existing server. A CLI session, which is stored in the vault, must survive each move.

use super::*;
use e2e::Artifacts;
use e2e::gateway::{Credential, GatewayEnv, User, local_network};

const HANDLE: &str = "alice.test";

fn is_signed_in(gateway: &GatewayEnv, session: &Credential) -> Result<bool> {
    Ok(gateway.outcome(session, "listClusters", &json!({}))? == "200")
}

mod long {
    use super::*;

    #[test]
    fn secrets_follow_the_vault_flag_and_are_part_of_backups() -> Result<()> {
        let (network, bao) = (local_network()?, OpenBao::start_with_tls()?);
        User::create(&network, HANDLE)?;
        let common = format!(
            "--no-prepare --allow-anyone --gateway-listen=127.0.0.1:0 --atproto-allow-network=127.0.0.0/8 \
             --atproto-allow-network=::1/128 --plc-url={} --handle-resolver={}",
            network.plc_url(),
            network.pds_url()
        );
        let restart = |mut env: TestEnv, flags: &[String]| {
            env.crash();
            env.set_flags(&common.split(' ').chain(as_strs(flags)).collect::<Vec<_>>());
            env.start()?;
            GatewayEnv::connect(env)
        };
        let new_env = || TestEnv::without_server(Artifacts::from_environment()?, &[]);
        let gateway = restart(new_env()?, &[])?;
        let session = gateway.device_login(&gateway.sign_in(HANDLE)?, HANDLE)?;
        let remote = approle_flags(&bao)?;
        let previous_remote = [&[remote[0].replace("--vault", "--previous-vault")], &remote[1..]].concat();
        let with = |flags: &[String], flag: &str| [flags, &[flag.to_owned()]].concat();

        gateway.env.crash();
        expect_failure(&gateway.env, "serve", &with(&remote, "--openbao-kv-path=secret/other"), "add to the policy");
        expect_failure(&gateway.env, "serve", &remote[1..], "require --vault=URL");
        expect_failure(&gateway.env, "serve --store=etcd://127.0.0.1:0", &server_flags()?, "other replicas");
        let gateway = restart(gateway.env, &remote)?;
        assert!(is_signed_in(&gateway, &session)?);
        assert_ne!(bao.cli.run("kv list secret/socialweb/secrets")?, json!([]));

        // A backup needs no OpenBao, and the restored copy cannot take over the original's secrets.
        let (backup, key) =
            (gateway.env.directory().join("backup"), gateway.env.directory().join("state/encryption.key"));
        let (backup, key_flag) = (backup.to_string_lossy(), format!("--encryption-key-file={}", key.display()));
        gateway.env.run(&["admin", "backup", &backup])?;
        let restored = new_env()?;
        restored.run(&["admin", "restore", "--replace", &backup, &key_flag])?;
        expect_failure(&restored, "serve", &with(&remote, &key_flag), "holds the secrets of another server");
        let restored = restart(restored, std::slice::from_ref(&key_flag))?;
        assert!(is_signed_in(&restored, &session)?);
        restored.env.teardown()?;

        gateway.env.crash();
        expect_failure(&gateway.env, "serve", &[], &format!("--previous-vault={}", bao.cli.url));
        expect_failure(&gateway.env, "serve", &server_flags()?, "does not hold this server's secrets");
        let gateway = restart(gateway.env, &[server_flags()?, previous_remote].concat())?;
        assert!(is_signed_in(&gateway, &session)?);
        assert!(bao.cli.run("read secret/data/socialweb/owner").unwrap_err().to_string().contains("No value found"));

        // A restored server does not report the original's OpenBao process as its own.
        let root = gateway.env.root_kubectl();
        until("the HostProcess", WAIT_TIMEOUT, || Ok(!root.names(&["hostprocesses"])?.is_empty()))?;
        let (backup, restored) = (format!("{backup}-2"), new_env()?);
        gateway.env.run(&["admin", "backup", &backup])?;
        restored.run(&["admin", "restore", "--replace", &backup, &key_flag])?;
        let restored = restart(restored, &[key_flag])?;
        let root = restored.env.root_kubectl();
        until("the removal of the restored HostProcess", WAIT_TIMEOUT, || {
            Ok(root.names(&["hostprocesses"])?.is_empty())
        })?;
        restored.env.teardown()?;

        let gateway = restart(gateway.env, &with(&server_flags()?[1..], "--previous-vault=openbao"))?;
        assert!(is_signed_in(&gateway, &session)?);
        let root = gateway.env.root_kubectl();
        until("the removal of the HostProcess", WAIT_TIMEOUT, || Ok(root.names(&["hostprocesses"])?.is_empty()))?;

        // A vault that has lost its data is reported, and is used again only at the operator's request.
        let gateway = restart(gateway.env, &remote)?;
        bao.cli.run("secrets disable secret")?;
        bao.cli.run("secrets enable -path=secret kv-v2")?;
        until("the report of the loss", WAIT_TIMEOUT, || {
            let message = wait_for_condition(&gateway.env.root_kubectl(), "remoteopenbaos", "Ready", "AccessFailed")?;
            Ok(message.contains("no longer holds this server's secrets"))
        })?;
        assert_eq!(gateway.outcome(&session, "listClusters", &json!({}))?, "503 VaultUnavailable");
        gateway.env.crash();
        expect_failure(&gateway.env, "serve", &remote, "--previous-vault=lost");
        let gateway = restart(gateway.env, &with(&remote, "--previous-vault=lost"))?;
        assert!(!is_signed_in(&gateway, &session)?);
        gateway.env.teardown()
    }
}
