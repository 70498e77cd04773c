//! The vault of each cluster: the `secret` commands, and access by the operator and by the accounts of a gateway.

mod lifecycle;
mod openbao;

use anyhow::{Result, ensure};
use e2e::gateway::{Credential, GatewayEnv, User, local_network};
use e2e::{Artifacts, Cli, Mode, TestEnv, WAIT_TIMEOUT, until};
use serde_json::{Value, json};
use std::fs;

const PASSWORD: &str = "correct-horse-battery";

/// Uses every command on a new cluster `dev`. The flag `target` selects the server.
fn use_every_command(cli: &Cli, target: &str) -> Result<()> {
    let line = |command: &str, flags: &str| format!("secret {command} dev apps/db {flags} {target}");
    let run = |command: &str, flags: &str| cli.run(&line(command, flags));
    let json = |command: &str, flags: &str| cli.json(&line(command, flags));
    run("history", "")?.expect_error("there is no cluster \"dev\"")?;
    cli.output(&format!("cluster create dev {target}"))?;
    assert_eq!(cli.output(&format!("secret list dev {target}"))?, "no secrets\n");
    run("get", "")?.expect_error("secret \"apps/db\" not found")?;

    fs::write(cli.home().join("keystore"), [0xff, 0, 1])?;
    let first = line("put", "--from-file password=- --from-file keystore --from-literal user=app --cas 0");
    assert_eq!(cli.run_with_input(&first, PASSWORD.as_bytes())?.ok()?, "wrote version 1 of secret apps/db\n");
    cli.run_with_input(&first, b"other")?.expect_error("already exists, at version 1")?;
    assert_eq!(run("get", "--key password")?.ok()?, PASSWORD);
    run("get", "--key missing")?.expect_error("its keys are: keystore, password, user")?;

    cli.run_with_input(&line("put", "--merge --from-json -"), b"\xef\xbb\xbf{\"password\": \"a\\u001b[2J\\n\"}")?
        .ok()?;
    let second = json("get", "")?;
    assert_eq!(second["data"], json!({"password": "a\u{1b}[2J\n", "user": "app"}));
    assert_eq!((&second["version"], &second["binaryData"]), (&json!(2), &json!({"keystore": "/wAB"})));
    let table = run("get", "")?.ok()?;
    ensure!(table.contains(r#""a\u{1b}[2J\n""#) && table.contains("3 bytes of binary data"), "{table}");

    cli.run_with_input(&line("put", "--from-env-file - --cas 2"), b"# comment\n\nURL=db?a=b\r\n")?.ok()?;
    assert_eq!(json("get", "")?["data"], json!({"URL": "db?a=b"}));
    assert_eq!(json("rollback", "--version 1")?["version"], 4);
    assert_eq!(json("get", "--key password")?["data"], json!({"password": PASSWORD}));

    run("delete", "")?.ok()?;
    run("get", "")?.expect_error("version 4 of secret \"apps/db\" is deleted")?;
    run("destroy", "--version 2,3")?.ok()?;
    run("undelete", "--version 2")?.expect_error("was destroyed")?;
    run("get", "--version 5")?.expect_error("it has versions 1 to 4")?;
    let history = json("history", "")?;
    let states: Vec<&Value> = history.as_array().into_iter().flatten().map(|version| &version["state"]).collect();
    assert_eq!(states, ["active", "destroyed", "destroyed", "deleted"]);
    run("undelete", "")?.ok()?;

    // JSON escapes each byte of this value as six.
    let large = format!("secret put dev large --from-file k=- {target}");
    cli.run_with_input(&large, &[1; 65_535])?.ok()?;
    cli.run_with_input(&large, &[1; 65_536])?.expect_error("larger than the limit of 64 KiB")?;
    assert_eq!(cli.output(&format!("secret get dev large --key k {target}"))?.len(), 65_535);
    let listed = cli.output(&format!("secret list dev apps/ {target}"))?;
    let rows: Vec<Vec<&str>> = listed.lines().map(|row| row.split_whitespace().take(4).collect()).collect();
    assert_eq!(rows, [["PATH", "VERSION", "STATE", "KEYS"], ["apps/db", "4", "active", "3"]]);

    run("purge", "")?.ok()?;
    run("history", "")?.expect_error("not found")?;
    Ok(())
}

#[test]
fn the_commands_work_and_leave_no_value_in_a_file() -> Result<()> {
    let directory = tempfile::tempdir()?;
    let (policy, audit_log) = (directory.path().join("policy.yaml"), directory.path().join("audit.log"));
    fs::write(&policy, "{apiVersion: audit.k8s.io/v1, kind: Policy, rules: [{level: RequestResponse}]}")?;
    let env = TestEnv::with_mode(
        Mode::ChildProcess,
        &[&format!("--audit-policy-file={}", policy.display()), &format!("--audit-log-path={}", audit_log.display())],
    )?;
    let cli = Cli::new(Artifacts::from_environment()?)?;
    let server = env.directory();
    let target = format!("--state={}", server.join("state").display());
    use_every_command(&cli, &target)?;

    for (flags, input, expected) in [
        ("a", "", "--from-file"),
        ("../a --from-file k=-", "", "invalid secret path"),
        ("a --from-file -", "", "write KEY=-"),
        ("a --from-file k=missing", "", "cannot read missing"),
        ("a --from-file k=/dev/zero", "", "larger than the limit"),
        ("a --from-file k=- --from-json -", "", "only one flag"),
        ("a --from-file k=- --from-literal k=v", "", "more than once"),
        ("a --from-file a/b=-", PASSWORD, "invalid key"),
        ("a --from-env-file -", PASSWORD, "line 1 is not KEY=VALUE"),
        ("a --from-env-file -", &format!("a=b\nexport c={PASSWORD}"), "line 2 has a space"),
        ("a --from-env-file -", &format!("a=b\n{PASSWORD}/=c"), "line 2: invalid key"),
        ("a --from-json -", &format!("{{\n\"a\": {PASSWORD:?},}}"), "invalid JSON at line 2"),
        ("a --from-json -", r#"{"port": 5432}"#, r#"the value of "port" is not a string"#),
        ("a --from-json -", &format!("[{PASSWORD:?}]"), "a JSON object of strings"),
    ] {
        let errors = cli
            .run_with_input(&format!("secret put dev {flags} {target}"), input.as_bytes())?
            .expect_error(expected)?;
        ensure!(!errors.contains(PASSWORD), "{errors}");
    }

    until("the audit event", WAIT_TIMEOUT, || Ok(fs::read_to_string(&audit_log)?.contains("purgeSecret")))?;
    let store = fs::read_dir(server.join("state/store"))?.map(|entry| Ok(entry?.path())).collect::<Result<Vec<_>>>()?;
    for file in store.into_iter().chain([audit_log, server.join("serve.log")]) {
        ensure!(!String::from_utf8_lossy(&fs::read(&file)?).contains(PASSWORD), "{} has the value", file.display());
    }
    env.teardown()
}

#[test]
fn only_the_owner_and_the_operator_reach_a_vault() -> Result<()> {
    let network = local_network()?;
    let gateway = GatewayEnv::simulated(&network, &["--allow-anyone"])?;
    let (env, first) = (&gateway.env, User::create(&network, "first.test")?);
    let (owner, other) = (first.tokens(), User::create(&network, "second.test")?.tokens());
    let (kubectl, _) = gateway.cluster(&owner, "ci")?;
    gateway.cluster(&owner, "staging")?;
    gateway.cluster(&other, "ci")?;
    let secret = json!({"cluster": "ci", "path": "db", "data": {"password": PASSWORD}});
    gateway.call(&owner, "putSecret", &secret)?;
    let read = |credential: &Credential, cluster: &str, path: &str| {
        gateway.outcome(credential, "getSecret", &json!({"cluster": cluster, "path": path}))
    };
    assert_eq!(read(&owner, "ci", "db")?, "200");
    assert_eq!(read(&owner, "staging", "db")?, "404 SecretNotFound");
    assert_eq!(read(&other, "ci", "db")?, "404 SecretNotFound");
    assert_eq!(read(&other, "staging", "db")?, "404 ClusterNotFound");
    assert_eq!(read(&other, "ci", "../db")?, "400 InvalidRequest");

    // A service token is valid for one method.
    let claims = atproto::service_auth::Claims::new(
        first.did.clone(),
        &gateway.did,
        &e2e::gateway::lexicon("listSecrets")?.0,
        WAIT_TIMEOUT,
    );
    assert_eq!(read(&Credential::Bearer(claims.sign(&first.key).expose().to_owned()), "ci", "db")?, "401 Unauthorized");

    // The subresource is served in the account's workspace, where a cluster's own credentials are not valid.
    let listed = gateway.call(&owner, "listClusters", &json!({}))?;
    let server = e2e::gateway::string(&listed["clusters"][0]["server"])?;
    let workspace = format!("--server={}", server.trim_end_matches(":ci:clusters"));
    let url = format!("/apis/{}/clusters/ci/vault?method=getSecret", api::API_VERSION);
    let (request, body) = ([&workspace, "create", "--raw", &url, "-f", "-"], r#"{"path": "db"}"#);
    ensure!(env.root_kubectl().run_with(&request, body)?.ok()?.contains(PASSWORD));
    kubectl.run_with(&request, body)?.expect_error("You must be logged in")?;
    env.root_kubectl().run(&[&workspace, "get", "--raw", &url])?.expect_error("MethodNotAllowed")?;

    env.run(&["admin", "account", "suspend", first.did.as_str()])?;
    assert_eq!(read(&owner, "ci", "db")?, "403 IdentityRevoked");
    env.run(&["admin", "account", "resume", first.did.as_str()])?;
    assert_eq!(gateway.call(&owner, "getSecret", &secret)?["data"]["password"], PASSWORD);
    gateway.call(&owner, "revokeIdentity", &json!({}))?;
    assert_eq!(read(&owner, "ci", "db")?, "403 IdentityRevoked");

    gateway.call(&other, "putSecret", &secret)?;
    assert_eq!(lifecycle::stored_secrets(env)?, 2);
    env.run(&["admin", "account", "delete", first.did.as_str(), "--yes"])?;
    assert_eq!(lifecycle::stored_secrets(env)?, 1);
    assert_eq!(read(&other, "ci", "db")?, "200");
    gateway.env.teardown()
}
