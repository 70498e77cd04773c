//! A job runs its tests in a temporary cluster, as `docs/guides/test-clusters.md` describes it.

use super::Runner;
use crate::remote_cli::Fixture;
use anyhow::{Result, ensure};
use e2e::{Artifacts, Cli, IMAGE, Mode, WAIT_TIMEOUT, until};
use std::process::Command;

const GUIDE: &str = include_str!("../../../../../../docs/guides/test-clusters.md");

/// Returns `cluster run` for a shell script, which finds kubectl in `$KUBECTL`.
fn run_script(cli: &Cli, flags: &str, script: &str) -> Result<Command> {
    let mut command = cli.command(&format!("cluster run {flags} -- sh -ec"));
    command.arg(script).env("KUBECTL", Artifacts::from_environment()?.kubectl);
    command.env("HOME", cli.home()).env("TMPDIR", cli.home());
    Ok(command)
}

impl Runner {
    fn script(&self, token: &str, flags: &str, script: &str) -> Result<Command> {
        let mut command = run_script(&self.cli, flags, script)?;
        command.env("SOCIALWEB_GATEWAY", &self.gateway_url).env("SOCIALWEB_TOKEN", token);
        Ok(command)
    }
}

#[test]
fn a_token_runs_a_command_with_a_loaded_image_and_gets_the_log_of_a_failed_pod() -> Result<()> {
    let fixture = Fixture::with_mode(Mode::InProcess, &[])?;
    let token = fixture.cli.output("token create tests --allow test --cluster ci-*")?;
    let runner = Runner::new(&fixture)?;
    let script = format!(
        r#"stat -c 'mode %a' "$KUBECONFIG"
        "$KUBECTL" run job --image={IMAGE} --image-pull-policy=Never --restart=Never --command -- sh -c 'echo broken; exit 7'
        "$KUBECTL" wait pod/job --for=jsonpath={{.status.phase}}=Failed --timeout={}s
        "$KUBECTL" get pod/job -o 'jsonpath={{.spec.containers[0].imagePullPolicy}} {{.spec.containers[0].image}}'
        echo " in $SOCIALWEB_TEST_CLUSTER"
        exit 3"#,
        WAIT_TIMEOUT.as_secs()
    );
    let result = Cli::run_command(&mut runner.script(&token, "--load shop.tar", &script)?)?;
    ensure!(result.status.code() == Some(3), "{result:?}");
    for text in ["mode 600", "IfNotPresent ", "/socialweb-test/busybox@sha256:", " in ci-"] {
        ensure!(result.output.contains(text), "{text:?} is not in {result:?}");
    }
    for text in ["Pod/job", "of Pod default/job exited with 7", "| broken"] {
        ensure!(result.errors.contains(text), "{text:?} is not in {result:?}");
    }
    let mut files = std::fs::read_dir(runner.cli.home())?.flatten();
    ensure!(!files.any(|file| file.path().extension().is_some_and(|end| end == "kubeconfig")), "a kubeconfig is left");
    until("the deletion", WAIT_TIMEOUT, || Ok(fixture.cli.output("cluster list")?.contains("no clusters")))?;
    fixture.gateway.env.teardown()
}

mod long {
    use super::super::issuer::Issuer;
    use super::*;
    use crate::copies::with_user;
    use crate::tutorials::code_blocks;
    use anyhow::Context;
    use api::account::{workspace_name, workspace_path};
    use e2e::gateway::{Credential, string};
    use e2e::ingress::LISTEN_FLAG;
    use e2e::{Kubectl, Streaming, Tools, archive_with_script};
    use serde_json::json;
    use std::fs;
    use std::time::Duration;

    const REFUSED: &str = "You must be logged in";
    const CHART_TIMEOUT: Duration = Duration::from_secs(900);
    /// The server has an image of the same name, which serves no page.
    const SITE_SCRIPT: &str = "mkdir -p /www; echo loaded > /www/index.html; httpd -f -p 80 -h /www";
    const CHART: &str = "
apiVersion: apps/v1
kind: Deployment
metadata: {name: shop}
spec:
  selector: {matchLabels: {app: shop}}
  template:
    metadata: {labels: {app: shop}}
    spec:
      containers:
        - {name: shop, image: 'IMAGE', imagePullPolicy: Never, readinessProbe: {httpGet: {port: 80}, periodSeconds: 2}}
---
apiVersion: v1
kind: Service
metadata: {name: shop}
spec: {selector: {app: shop}, ports: [{port: 80}]}
---
apiVersion: v1
kind: Pod
metadata: {name: shop-test, annotations: {helm.sh/hook: test}}
spec:
  restartPolicy: Never
  initContainers:
    - {name: wait, image: 'IMAGE', command: [sh, -c, 'until busybox wget -qO- http://shop; do sleep 1; done']}
  containers:
    - {name: test, image: 'IMAGE', command: [sh, -c, 'busybox wget -qO- http://shop | busybox grep loaded']}
";
    const TOKEN_SECRET: &str = "
apiVersion: v1
kind: Secret
type: kubernetes.io/service-account-token
metadata: {name: key, annotations: {kubernetes.io/service-account.name: default}}";
    const SHORT_NAME: &str = "
apiVersion: networking.k8s.io/v1
kind: Ingress
metadata:
  name: shop
  annotations: {socialweb.computer/short-names: shop, socialweb.computer/short-names-cluster: ci-1}
spec: {defaultBackend: {service: {name: shop, port: {number: 80}}}}";

    fn probe(kubectl: &Kubectl) -> Result<e2e::CommandOutput> {
        kubectl.run(&["get", "--raw", "/api"])
    }

    fn kubectl_of(fixture: &Fixture, runner: &Runner, token: &str, cluster: &str) -> Result<Kubectl> {
        fixture.gateway.kubectl(&runner.run(token, &format!("cluster kubeconfig {cluster}"))?.ok()?)
    }

    fn wait_for_no_clusters(cli: &Cli) -> Result<()> {
        until("no clusters", WAIT_TIMEOUT, || Ok(cli.output("cluster list")?.contains("no clusters")))
    }

    #[test]
    fn a_token_installs_and_tests_a_helm_chart_on_a_vm() -> Result<()> {
        let fixture = Fixture::with_mode(Mode::Vms, &[])?;
        let token = fixture.cli.output("token create tests --allow test --cluster ci-*")?;
        let runner = Runner::new(&fixture)?;
        let home = runner.cli.home();
        archive_with_script(home, SITE_SCRIPT)?;
        fs::create_dir_all(home.join("chart/templates"))?;
        fs::write(home.join("chart/Chart.yaml"), "{apiVersion: v2, name: shop, version: 1.0.0}")?;
        fs::write(home.join("chart/templates/shop.yaml"), CHART.replace("IMAGE", IMAGE))?;

        let script =
            code_blocks(GUIDE, "sh").find(|block| block.contains("helm test")).context("the guide has changed")?;
        let client = Artifacts::from_environment()?.client();
        let programs = client.parent().context("the client has no directory")?.display();
        let mut shell = Command::new("sh");
        shell.args(["-ec", &script.replace("shop:dev", "web.tar")]).current_dir(home).env_clear().env("HOME", home);
        shell.env("PATH", format!("{programs}:{}/bin:/usr/bin:/bin", std::env::var(Tools::variable())?));
        shell.env("SOCIALWEB_GATEWAY", &runner.gateway_url).env("SOCIALWEB_TOKEN", &token);
        let output = Cli::run_command_within(&mut shell, CHART_TIMEOUT)?.ok()?;
        ensure!(output.contains("shop-test") && output.contains("Succeeded"), "{output}");
        wait_for_no_clusters(&fixture.cli)?;
        fixture.gateway.env.teardown()
    }

    #[test]
    fn the_cluster_of_a_killed_client_expires() -> Result<()> {
        let fixture = Fixture::with_mode(Mode::InProcess, &[])?;
        let token = fixture.cli.output("token create tests --allow test --cluster ci-*")?;
        let runner = Runner::new(&fixture)?;
        let script = r#"cp "$KUBECONFIG" saved; echo started; cat"#;
        let job = Streaming::start(&mut runner.script(&token, "--expires-after 30s", script)?)?;
        job.wait_for_output("started", WAIT_TIMEOUT)?;
        // This sends SIGKILL.
        drop(job);
        let kubectl = fixture.gateway.kubectl(&fs::read_to_string(runner.cli.home().join("saved"))?)?;
        probe(&kubectl)?.ok()?;
        let list = fixture.cli.output("cluster list")?;
        ensure!(list.contains("EXPIRES") && list.contains("   in "), "{list}");
        let name = string(&fixture.cli.json("cluster list")?[0]["metadata"]["name"])?;

        wait_for_no_clusters(&fixture.cli)?;
        probe(&kubectl)?.expect_error(REFUSED)?;
        runner.run(&token, &format!("cluster delete {name}"))?.expect_error("there is no cluster")?;
        runner.run(&token, &format!("cluster delete {name} --ignore-not-found"))?.ok()?;
        fixture.gateway.env.teardown()
    }

    #[test]
    fn a_run_passes_on_signals_and_exit_codes() -> Result<()> {
        let fixture = Fixture::with_mode(Mode::InProcess, &[])?;
        let cli = &fixture.cli;
        let state = fixture.gateway.env.directory().join("state");
        let target = ("SOCIALWEB_STATE", &*state.to_string_lossy());
        let run = |line: &str| cli.run_with_env(line, &[target]);
        run("cluster create staging --sleep-after 1h")?.ok()?;
        let kubectl = fixture.gateway.kubectl(&run("cluster kubeconfig staging")?.ok()?)?;
        kubectl.run_ok(&["create", "configmap", "data"])?;
        for (flags, script, exit_code) in [
            ("", r#""$KUBECTL" get namespace default"#, 0),
            ("", r#""$KUBECTL" get configmap data"#, 1),
            ("--fork-of staging", r#""$KUBECTL" get configmap data"#, 0),
            ("--memory 1Gi", "trap 'exit 9' TERM; kill -TERM $PPID; while true; do sleep 1; done", 9),
            ("", "kill -KILL $$", 137),
        ] {
            let result = Cli::run_command(run_script(cli, flags, script)?.envs([target]))?;
            ensure!(result.status.code() == Some(exit_code), "{result:?}");
        }
        assert_eq!(run("cluster run -- no-such-program")?.status.code(), Some(127));
        run("cluster run --load missing.tar -- true")?.expect_error("neither a file nor")?;
        run("cluster run --expires-after 2d -- true")?.expect_error("the maximum is 24h")?;

        ensure!(run("cluster fork staging copy --expires-after 1h")?.ok()?.contains("it expires at"));
        run("cluster create staging --expires-after 1s")?.expect_error("already exists")?;
        run("cluster create brief --expires-after 5s")?.ok()?;
        ensure!(run("cluster list")?.ok()?.contains("never"));
        for name in ["staging", "copy"] {
            run(&format!("cluster delete {name}"))?.ok()?;
        }
        until("no clusters", WAIT_TIMEOUT, || Ok(run("cluster list")?.ok()?.contains("no clusters")))?;
        fixture.gateway.env.teardown()
    }

    #[test]
    fn isolation_of_a_test_token_from_all_but_its_own_clusters() -> Result<()> {
        let fixture = Fixture::with_mode(Mode::InProcess, &[LISTEN_FLAG])?;
        let Fixture { cli, gateway, .. } = &fixture;
        let runner = Runner::new(&fixture)?;
        for cluster in ["prod", "staging", "ci-lasting", "ci-preview --expires-after 1h"] {
            cli.output(&format!("cluster create {cluster}"))?;
        }
        let staging = cli.kubectl("staging", "staging")?;
        staging.apply(TOKEN_SECRET)?;
        let token = cli.output("token create tests --allow test --cluster ci-* --fork-of staging")?;
        let wide = cli.output("token create wide --allow test,deploy --cluster *")?;
        let earlier =
            cli.output("token create earlier --allow deploy,delete,push --cluster * --fork-of * --image *")?;
        runner.run(&wide, "cluster create ci-other --expires-after 1h")?.ok()?;
        runner.run(&token, "cluster fork staging ci-1 --expires-after 1h")?.ok()?;
        runner.run(&token, "cluster wake ci-1")?.ok()?;

        let not_created = "this token has not created";
        let deploy = format!("deploy {IMAGE} --port 80 --cluster ci-1 --expires-after 30d --no-wait");
        for cluster in ["ci-lasting", "ci-preview", "ci-other", "prod", "staging"] {
            for command in ["get", "kubeconfig", "wake", "delete", "list-kubeconfigs"] {
                runner.run(&token, &format!("cluster {command} {cluster}"))?.expect_error("this token")?;
            }
        }
        for (token, line, expected) in [
            (&token, "cluster create ci-2", "without an expiry"),
            (&token, "cluster fork ci-1 ci-2", "without an expiry"),
            (&token, "cluster create ci-2 --expires-after 25h", "to 24 hours"),
            (&token, "cluster create other --expires-after 1h", "does not cover"),
            (&token, "cluster create ci-1 --expires-after 24h", "already exists"),
            (&token, "cluster create ci-lasting --expires-after 1s", "already exists"),
            (&token, "cluster create ci-2 --expires-after 1h --node-provider market", "node provider"),
            (&token, "cluster fork prod ci-2 --expires-after 1h", "may not fork"),
            (&token, "cluster fork ci-lasting ci-2 --expires-after 1h", "may not fork"),
            (&token, "cluster fork ci-other ci-2 --expires-after 1h", "may not fork"),
            (&token, "cluster fork staging other --expires-after 1h", "does not cover"),
            (&token, "cluster kubeconfig ci-1 --no-expiry", "must expire"),
            (&token, "cluster update ci-1 --max-nodes 9", "no token may"),
            (&token, "cluster export ci-1 archive", "no token may"),
            (&token, "secret list ci-1", "no token may"),
            (&token, "workspace kubeconfig", "no token may"),
            (&token, "token list", "no token may"),
            (&token, "app list --cluster ci-lasting", not_created),
            (&token, "registry push shop.tar shop:1", "may not push"),
            (&token, "registry push shop.tar socialweb-test/shop:prod.1", "may not push"),
            (&token, "registry push shop.tar socialweb-test/shop:ci-other.1", not_created),
            (&token, "registry push shop.tar socialweb-test/shop:ci-2.1", "there is no test cluster"),
            (&wide, "registry push shop.tar socialweb-test/shop:prod.1", not_created),
            (&token, deploy.as_str(), "may not deploy"),
            (&wide, deploy.as_str(), "expiry of a test cluster"),
            (&wide, "cluster kubeconfig prod", not_created),
            (&wide, "cluster delete prod", not_created),
            (&wide, "cluster fork prod ci-2 --expires-after 1h", "may not fork"),
            (&earlier, "cluster run -- true", "--allow test"),
            (&earlier, "cluster kubeconfig ci-1", "--allow test"),
            (&earlier, deploy.as_str(), "expiry of a test cluster"),
        ] {
            runner.run(token, line)?.expect_error(expected)?;
        }
        let bearer = Credential::Bearer(token.trim().to_owned());
        assert_eq!(gateway.outcome(&bearer, "getKubeconfig", &json!({"name": "ci-2"}))?, "404 ClusterNotFound");
        assert_eq!(runner.run(&token, "cluster list")?.ok()?.lines().count(), 2);
        assert_eq!(cli.output("cluster list")?.lines().count(), 7);

        let kubectl = kubectl_of(&fixture, &runner, &token, "ci-1")?;
        let workspace = gateway.call(&gateway.sign_in("first.test")?, "getWorkspaceKubeconfig", &json!({}))?;
        let did = fixture.user("first.test")?.did;
        let clusters = format!("apis/{}/clusters", api::API_VERSION);
        for (owner, name, path) in [
            (staging.clone(), staging.logical_cluster()?, "api/v1/namespaces"),
            (
                gateway.kubectl(&string(&workspace["kubeconfig"])?)?,
                workspace_path(&workspace_name(did.as_str())),
                &*clusters,
            ),
            (gateway.env.root_kubectl(), "root".to_owned(), &*clusters),
        ] {
            // kubectl puts the path of the kubeconfig's server before a raw path.
            let server = crate::workspaces::origin(&owner)?;
            let request = ["--server", &server, "get", "--raw", &format!("/clusters/{name}/{path}")];
            owner.run_ok(&request)?;
            ensure!(!kubectl.run(&request)?.status.success(), "the kubeconfig reaches {name}");
        }
        let secret_of = |kubectl: &Kubectl| string(&kubectl.get("secret/key")?["data"]["token"]);
        ensure!(secret_of(&kubectl)? != secret_of(&staging)?, "the fork has a credential of its source");
        kubectl.apply(SHORT_NAME)?;
        until("the refusal", WAIT_TIMEOUT, || {
            Ok(cli.output("cluster get ci-1")?.contains("test cluster cannot take"))
        })?;

        let derived_token = kubectl.output(&["create", "token", "default"])?;
        let derived = with_user(&kubectl, json!({"token": derived_token.trim()}))?;
        probe(&derived)?.ok()?;
        let other = kubectl_of(&fixture, &runner, &wide, "ci-other")?;
        cli.output("token revoke tests")?;
        probe(&kubectl)?.expect_error(REFUSED)?;
        probe(&derived)?.expect_error(REFUSED)?;
        probe(&other)?.ok()?;
        fixture.gateway.env.teardown()
    }

    #[test]
    fn the_cleanup_keeps_the_loaded_images_that_workloads_name() -> Result<()> {
        let fixture = Fixture::with_mode(Mode::InProcess, &[])?;
        let token = fixture.cli.output("token create tests --allow test --cluster ci-*")?;
        let runner = Runner::new(&fixture)?;
        let run = |line: &str| runner.run(&token, line)?.ok();
        let count_after_cleanup = || -> Result<usize> {
            run("cluster run -- true")?;
            Ok(fixture.cli.json("registry list")?["images"].as_array().map_or(0, Vec::len))
        };
        let delete = |cluster: &str| -> Result<()> {
            run(&format!("cluster delete {cluster}"))?;
            until("the deletion", WAIT_TIMEOUT, || {
                Ok(!fixture.cli.output("cluster list")?.contains(&format!("{cluster} ")))
            })
        };
        run("cluster create ci-source --expires-after 1h")?;
        run("cluster load ci-source shop.tar")?;
        let kubectl = kubectl_of(&fixture, &runner, &token, "ci-source")?;
        let image = format!("--image={IMAGE}");
        let mut loaded = String::new();
        until("the policy", WAIT_TIMEOUT, || {
            let path = "jsonpath={.spec.containers[0].image}";
            loaded = kubectl.output(&["run", "job", &image, "--dry-run=server", "-o", path])?;
            Ok(loaded.contains("@sha256:"))
        })?;
        kubectl.run_ok(&["create", "deployment", "shop", "--replicas=0", &format!("--image={}", loaded.trim())])?;

        // A reload takes the tag from the first image.
        archive_with_script(runner.cli.home(), "echo newer")?;
        run("cluster load ci-source web.tar")?;
        assert_eq!(count_after_cleanup()?, 2);
        run("cluster fork ci-source ci-copy --expires-after 1h")?;
        delete("ci-source")?;
        assert_eq!(count_after_cleanup()?, 2);
        delete("ci-copy")?;
        until("the removal", WAIT_TIMEOUT, || Ok(count_after_cleanup()? == 1))?;
        fixture.gateway.env.teardown()
    }

    #[test]
    fn an_exchanged_token_lasts_as_long_as_its_cluster_and_ends_with_its_rule() -> Result<()> {
        let fixture = Fixture::with_mode(Mode::InProcess, &[])?;
        let Fixture { cli, gateway, .. } = &fixture;
        let runner = Runner::new(&fixture)?;
        let issuer = Issuer::start()?;
        let rule = "token create tests --allow test --cluster ci-* --oidc-claim repository=team/shop";
        let audience = cli.output(&format!("{rule} --oidc-issuer {}", issuer.url))?;
        let exchange = || {
            let input = json!({"token": issuer.sign(audience.trim(), "team/shop")});
            string(&gateway.call(&Credential::Anonymous, "exchangeOidcToken", &input)?["token"])
        };
        let token = exchange()?;
        runner.run(&token, "cluster create ci-1 --expires-after 5h")?.ok()?;
        let bearer = Credential::Bearer(token.clone());
        let issued = gateway.call(&bearer, "getKubeconfig", &json!({"name": "ci-1", "ttlSeconds": 86_400}))?;
        for end in [&issued["notAfter"], &gateway.call(&bearer, "getSession", &json!({}))?["expiresAt"]] {
            let minutes = jiff::Timestamp::now().duration_until(string(end)?.parse()?).as_mins();
            ensure!((280..=310).contains(&minutes), "it ends in {minutes} minutes");
        }

        // A later job deletes the cluster of the first. The next cluster removes its image, because that is not the newest.
        runner.run(&token, "cluster load ci-1 shop.tar")?.ok()?;
        runner.run(&exchange()?, "cluster delete ci-1")?.ok()?;
        let pushed_at = string(&cli.json("registry list")?["images"][0]["pushedAt"])?.parse::<jiff::Timestamp>()?;
        until("a later second", WAIT_TIMEOUT, || Ok(jiff::Timestamp::now().as_second() > pushed_at.as_second() + 1))?;
        archive_with_script(runner.cli.home(), "echo newer")?;
        runner.run(&token, "cluster run --load web.tar -- true")?.ok()?;
        runner.run(&token, "cluster create ci-2 --expires-after 1h")?.ok()?;
        let images = cli.output("registry list")?;
        ensure!(images.lines().count() == 2 && !images.contains("ci-1."), "{images}");

        let kubectl = kubectl_of(&fixture, &runner, &token, "ci-2")?;
        probe(&kubectl)?.ok()?;
        cli.output("token revoke tests")?;
        probe(&kubectl)?.expect_error(REFUSED)?;
        runner.run(&token, "cluster list")?.expect_error("does not accept SOCIALWEB_TOKEN")?;
        fixture.gateway.env.teardown()
    }
}
