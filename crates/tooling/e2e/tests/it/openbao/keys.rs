//! Wrapping the store's key file with OpenBao's transit engine.

use super::*;
use crate::copies::recovery::{run_with_input, set_up_secret};
use crate::copies::restores::{BackupDirectory, back_up};
use e2e::Artifacts;

/// Starts a server that has a Secret, and returns the content of its plain key file.
fn start() -> Result<(TestEnv, String)> {
    let env = TestEnv::new(Artifacts::from_environment()?, &["--no-prepare"])?;
    env.cluster("app", &[])?.run_ok(&["create", "secret", "generic", "db", "--from-literal=password=hunter2"])?;
    let plain = key_file(&env)?;
    Ok((env, plain))
}

fn key_file(env: &TestEnv) -> Result<String> {
    Ok(fs::read_to_string(env.directory().join("state/encryption.key"))?)
}

fn check_secret(env: &TestEnv) -> Result<()> {
    assert_eq!(env.kubectl("app")?.get("secret/db")?["data"]["password"], "aHVudGVyMg==");
    Ok(())
}

#[test]
fn the_servers_own_openbao_starts_before_the_store() -> Result<()> {
    let (mut env, _) = start()?;
    let unseal_key = env.directory().join("unseal-key");
    let mut flags = server_flags()?;
    flags.push(format!("--openbao-unseal-key-file={}", unseal_key.display()));
    env.crash();
    env.run(&[&["admin", "key", "wrap"], &as_strs(&flags)[..]].concat())?;
    assert_eq!(vault_openbao::find_server(&env.directory().join("state/openbao"))?, None);

    let moved = env.directory().join("moved");
    fs::rename(&unseal_key, &moved)?;
    expect_failure(&env, "serve", &flags, "cannot unseal OpenBao");
    fs::rename(&moved, &unseal_key)?;
    flags.push("--no-prepare".to_owned());
    env.set_flags(&as_strs(&flags));
    env.start()?;
    check_secret(&env)?;
    assert!(env.run(&["admin", "key", "status"])?.contains("socialweb-transit/store"));
    env.teardown()
}

mod long {
    use super::*;

    #[test]
    fn a_remote_server_wraps_an_existing_key_until_it_is_unwrapped() -> Result<()> {
        let ((env, plain), bao) = (start()?, OpenBao::start_with_tls()?);
        let wrap = "admin key wrap --transit-key=transit/socialweb";
        let flags = approle_flags(&bao)?;
        bao.cli.run("secrets enable transit")?;
        expect_failure(&env, wrap, &flags, "transit/encrypt/socialweb");
        assert_eq!(key_file(&env)?, plain);
        bao.cli.run("write -f transit/keys/socialweb")?;
        env.run(&wrap.split(' ').chain(as_strs(&flags)).collect::<Vec<_>>())?;
        let first_key =
            plain.lines().last().and_then(|line| line.split(' ').next()).context("the key file is empty")?;
        assert!(!key_file(&env)?.contains(first_key));

        env.crash();
        env.run(&["admin", "key", "rotate"])?;
        let status: Value = serde_json::from_str(&env.run(&["admin", "key", "status", "--output=json"])?)?;
        assert_eq!(
            (&status["keys"][1]["state"], &status["wrappedBy"]["transitKey"]),
            (&json!("active"), &json!("transit/socialweb"))
        );

        bao.seal()?;
        expect_failure(&env, "admin key status", &[], "is sealed");
        expect_failure(&env, "serve --openbao-wait=1s", &[], "is sealed");
        std::thread::scope(|scope| {
            let log = env.directory().join("serve.log");
            let bao = &bao;
            let unseal = scope.spawn(move || {
                until("the server to wait", WAIT_TIMEOUT, || {
                    Ok(fs::read_to_string(&log)?.contains("waiting for OpenBao"))
                })?;
                bao.unseal()
            });
            env.start().and(unseal.join().unwrap())
        })?;
        check_secret(&env)?;

        let path = |name: &str| env.directory().join(name).to_string_lossy().into_owned();
        let verify = |key: &str| {
            env.run(&["admin", "restore", &path("backup"), "--verify-only", "--encryption-key-file", &path(key)])
        };
        env.run(&["admin", "backup", &path("backup")])?;
        verify("state/encryption.key")?;
        env.run(&["admin", "key", "unwrap", "--to", &path("copy.key")])?;
        expect_failure(&env, "admin key unwrap --to", &[path("copy.key")], "already exists");
        env.run(&["admin", "key", "unwrap"])?;
        assert!(key_file(&env)?.starts_with(&plain));

        drop(bao);
        verify("copy.key")?;
        env.crash();
        env.start()?;
        check_secret(&env)?;
        env.teardown()
    }

    #[test]
    fn the_recovery_secret_restores_a_server_whose_key_service_is_lost() -> Result<()> {
        let (mut env, _) = start()?;
        let bao = OpenBao::start_with_tls()?;
        let flags = approle_flags(&bao)?;
        bao.cli.run("secrets enable transit")?;
        bao.cli.run("write -f transit/keys/socialweb")?;
        env.run(&[&["admin", "key", "wrap", "--transit-key=transit/socialweb"], &as_strs(&flags)[..]].concat())?;
        env.stop()?;
        let repository = BackupDirectory::new()?;
        env.set_flags(&["--no-prepare", "--backup-interval=0", &repository.flag()]);
        env.start()?;
        let secret = set_up_secret(&env)?;
        back_up(&env)?;
        env.discard()?;
        drop(bao);

        let restored = TestEnv::without_server(Artifacts::from_environment()?, &["--no-prepare"])?;
        let from = format!("--from={}", repository.path().display());
        run_with_input(&restored, &["admin", "restore", "--replace", &from], &secret)?.ok()?;
        restored.start()?;
        check_secret(&restored)?;
        restored.teardown()
    }
}
