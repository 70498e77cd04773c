//! With default settings, `deploy` replaces no other app, loses no data and exposes nothing.

use super::projects::write_project;
use super::{SHOP_SCRIPT, deploy_script, site};
use crate::remote_cli::Fixture;
use anyhow::{Result, ensure};
use api::volumes::GROW_ANNOTATION;
use e2e::gateway::string;
use e2e::ingress::LISTEN_FLAG;
use e2e::{Artifacts, Cli, IMAGE, Kubectl, Mode, TestEnv, WAIT_TIMEOUT, until};
use node_api::image_volumes::REQUIRE_ANNOTATION;
use serde_json::json;

#[test]
fn an_inferred_name_replaces_no_other_app_and_a_deleted_one_keeps_its_data_and_secrets() -> Result<()> {
    let fixture = Fixture::with_mode(Mode::InProcess, &[LISTEN_FLAG])?;
    let cli = &fixture.cli;
    let shop = "localhost/shop/web:1 --from registry --port 80";
    let blog = "deploy localhost/blog/web:1 --from registry --port 80 --no-wait";
    let site = site(&deploy_script(cli, &format!("{shop} --volume /data --secret ROW=shop"), SHOP_SCRIPT)?.ok()?)?;
    cli.run(&format!("{blog} --short-name blog"))?.expect_error("has its image from shop/web, not from blog/web")?;
    let session = fixture.gateway.sign_in("first.test")?;
    let refused = fixture.gateway.try_call(&session, "deployImage", &json!({"image": "localhost/blog/web:1"}))?;
    ensure!(String::from_utf8_lossy(&refused.body).contains("not from blog/web"));
    let app = cli.json("app get web")?;
    ensure!(app["image"] == "localhost/shop/web:1" && app["shortName"].is_null(), "{app}");

    let preview = "deploy localhost/store:1 --from registry --port 80 --cluster pr-1 --fork-of web";
    cli.run(preview)?.expect_error("the source of this preview has no app store")?;
    ensure!(!cli.output("cluster list")?.contains("pr-1"));

    assert_eq!(cli.json("app delete web")?["keptSecret"], "web-env");
    cli.run(blog)?.expect_error("the deleted app web has its image from shop/web")?;
    deploy_script(cli, shop, SHOP_SCRIPT)?.ok()?;
    site.expect("/", 200, "shop\nshop\n")?;

    cli.output("app delete web")?;
    cli.kubectl("kubeconfig", "web")?.run_ok(&["delete", "persistentvolumeclaims", "--all"])?;
    cli.run(blog)?.expect_error("an earlier app web has left its secrets")?;
    cli.output(&format!("{blog} --name web"))?;
    cli.output("app delete web --delete-volumes")?;
    assert!(cli.kubectl("kubeconfig", "web")?.list(&["secrets"])?.is_empty());
    cli.output("cluster delete web")?;
    fixture.gateway.env.teardown()
}

#[test]
fn the_volumes_that_a_node_finds_in_an_image_get_claims_before_anything_runs() -> Result<()> {
    let fixture = Fixture::with_mode(Mode::InProcess, &[LISTEN_FLAG])?;
    let cli = &fixture.cli;
    let simulator = fixture.gateway.env.simulator()?;
    for (image, path) in [("db:1", "/data/"), ("db:1", "/cache"), ("db:2", "/data"), ("db:2", "/schema")] {
        simulator.declare_volume(&format!("registry.test/{image}"), path);
    }
    let flags = "registry.test/db:1 --from registry --port 80 --env ROW=first --unset /cache";
    let site = site(&deploy_script(cli, flags, SHOP_SCRIPT)?.ok()?)?;
    site.expect("/", 200, "first\n")?;
    let kubectl = cli.kubectl("kubeconfig", "db")?;
    let claims = kubectl.list(&["persistentvolumeclaims"])?;
    ensure!(claims.len() == 1 && claims[0]["metadata"]["annotations"][GROW_ANNOTATION] == "true", "{claims:?}");

    let mut update = cli.command("deploy registry.test/db:2 --from registry --env ROW=second --release-command");
    let run = Cli::run_command(update.arg("echo migrated >> /schema/log; cat /schema/log"))?;
    ensure!(run.status.success() && run.errors.contains("migrated"), "{run:?}");
    site.expect("/", 200, "first\nsecond\n")?;
    assert_eq!(cli.output("app exec db -- cat /schema/log")?, "migrated\n");
    let release = cli.json("app get db")?["releases"][0].take();
    ensure!(release["author"].is_string() && release["changes"].to_string().contains("volume /schema"), "{release}");

    // The tag has moved during a sleep.
    cli.output("cluster sleep db")?;
    simulator.declare_volume("registry.test/db:2", "/index");
    site.wait_for("/", 200, "first\nsecond\nsecond\n")?;
    string(&cli.json("app get db")?["volumes"]["/index"])?;
    cli.output("cluster delete db")?;
    fixture.gateway.env.teardown()
}

#[test]
fn an_image_whose_volume_has_moved_does_not_start_on_an_empty_one() -> Result<()> {
    let fixture = Fixture::with_mode(Mode::InProcess, &[LISTEN_FLAG])?;
    let Fixture { cli, gateway, .. } = &fixture;
    let simulator = gateway.env.simulator()?;
    simulator.declare_volume("registry.test/db:1", "/data");
    simulator.declare_volume("registry.test/db:2", "/storage");
    let flags = "registry.test/db:1 --from registry --port 80 --env ROW=first";
    let site = site(&deploy_script(cli, flags, SHOP_SCRIPT)?.ok()?)?;

    // The run knows the image's volumes.
    let input = json!({"image": "registry.test/db:2", "imageDefaults": {"volumes": ["/storage"]}});
    let refused = gateway.try_call(&gateway.sign_in("first.test")?, "deployImage", &input)?;
    ensure!(String::from_utf8_lossy(&refused.body).contains("pass --volume /storage"));

    // Only the node knows them.
    let update = "deploy registry.test/db:2 --from registry";
    cli.run(update)?.expect_error("would get an empty volume at /storage")?;
    site.wait_for("/", 200, "first")?;
    assert_eq!(cli.kubectl("kubeconfig", "db")?.list(&["persistentvolumeclaims"])?.len(), 1);

    cli.output(&format!("{update} --volume /storage"))?;
    cli.output("cluster delete db")?;
    fixture.gateway.env.teardown()
}

#[test]
fn a_release_that_no_node_can_hold_changes_nothing() -> Result<()> {
    let fixture = Fixture::with_mode(Mode::InProcess, &[LISTEN_FLAG])?;
    let cli = &fixture.cli;
    let flags = "registry.test/shop:1 --from registry --port 80 --volume /data --env ROW=first";
    let too_large = "no node can hold a Pod of shop: it requests memory 512Gi, but the largest node has 7885Mi";
    deploy_script(cli, &format!("{flags} --memory 512Gi"), SHOP_SCRIPT)?.expect_error(too_large)?;
    ensure!(!cli.output("cluster list")?.contains("shop"));

    let site = site(&deploy_script(cli, flags, SHOP_SCRIPT)?.ok()?)?;
    cli.run(&format!("deploy {flags} --memory 512Gi"))?.expect_error(too_large)?;
    cli.run(&format!("deploy {flags} --cpu 99"))?.expect_error("it requests cpu 99")?;
    let session = fixture.gateway.sign_in("first.test")?;
    let image = json!({"reference": IMAGE, "defaults": {}});
    let services = json!([{"name": "db", "image": image, "reservations": {"memoryMiB": 512 << 10}}]);
    for (method, input) in [
        ("deployImage", json!({"name": "shop", "form": {"memory": "512Gi"}})),
        ("deployProject", json!({"cluster": "shop", "name": "shop", "services": services})),
    ] {
        let refused = fixture.gateway.try_call(&session, method, &input)?;
        let body = String::from_utf8_lossy(&refused.body);
        ensure!(body.contains("it requests memory 512Gi"), "{method}: {body}");
    }
    assert_eq!(cli.json("app get shop")?["releases"][0]["revision"], 1);
    site.expect("/", 200, "first")?;

    cli.output(&format!("deploy {flags} --memory 1Gi"))?;
    cli.output(&format!("deploy {flags} --memory 64Mi"))?;
    cli.output("cluster update shop --memory 512Mi")?;
    cli.output("cluster sleep shop")?;
    until("the rollback's refusal", WAIT_TIMEOUT, || {
        let input = json!({"cluster": "shop", "name": "shop", "revision": 2, "dryRun": true});
        let answer = fixture.gateway.try_call(&session, "rollbackApp", &input)?;
        Ok(String::from_utf8_lossy(&answer.body).contains("the largest node has 421Mi"))
    })?;
    cli.run("app rollback shop --to 2")?.expect_error("no node can hold a Pod of shop")?;
    cli.output("cluster delete shop")?;
    fixture.gateway.env.teardown()
}

#[test]
fn a_release_fails_if_a_volume_of_its_image_is_refused() -> Result<()> {
    let fixture = Fixture::with_mode(Mode::InProcess, &[LISTEN_FLAG])?;
    let cli = &fixture.cli;
    fixture.gateway.env.simulator()?.declare_volume("registry.test/db:2", "/data");
    let script = "mkdir /www; echo old > /www/index.html; httpd -f -p 80 -h /www";
    let site = site(&deploy_script(cli, "registry.test/db:1 --from registry --port 80", script)?.ok()?)?;
    let kubectl = cli.kubectl("kubeconfig", "db")?;
    kubectl.run_ok(&["create", "quota", "none", "--hard=persistentvolumeclaims=0"])?;
    until("the quota's status", WAIT_TIMEOUT, || Ok(kubectl.get("quota/none")?["status"]["hard"].is_object()))?;
    let run = cli.run("deploy registry.test/db:2 --from registry")?;
    let error = run.expect_error("cannot create the volumes of the image at /data")?;
    ensure!(error.contains("the previous release still serves"), "{error}");
    site.expect("/", 200, "old")?;
    cli.output("deploy registry.test/db:2 --from registry --unset /data")?;
    cli.output("cluster delete db")?;
    fixture.gateway.env.teardown()
}

/// Gives the app `db` a Pod as earlier releases have made it, and its image a `VOLUME`. Returns the name of that Pod.
fn run_without_image_volumes(fixture: &Fixture, kubectl: &Kubectl) -> Result<Vec<String>> {
    let patch = json!({"spec": {"template": {"metadata": {"annotations": {REQUIRE_ANNOTATION: null}}}}});
    kubectl.run_ok(&["patch", "deployment/db", "-p", &patch.to_string()])?;
    until("the edit's outcome", WAIT_TIMEOUT, || {
        let release = fixture.cli.json("app get db")?["releases"][0].take();
        Ok(release["revision"] == 2 && release["outcome"] == "Worked" && kubectl.names(&["pods"])?.len() == 1)
    })?;
    fixture.gateway.env.simulator()?.declare_volume("registry.test/db:1", "/data");
    // A container counts only if it has started in an earlier second than the next run.
    std::thread::sleep(std::time::Duration::from_secs(1));
    kubectl.names(&["pods"])
}

#[test]
fn a_database_whose_data_has_no_claim_yet_restarts_only_with_a_named_volume() -> Result<()> {
    let fixture = Fixture::with_mode(Mode::InProcess, &[LISTEN_FLAG])?;
    let cli = &fixture.cli;
    let script = "trap exit TERM; sleep infinity & wait";
    let deploy = |flags: &str| deploy_script(cli, &format!("registry.test/db:1 --no-url {flags}"), script);
    deploy("--from registry")?.ok()?;
    let kubectl = cli.kubectl("kubeconfig", "db")?;
    let pods = run_without_image_volumes(&fixture, &kubectl)?;
    let run = deploy("--from registry")?;
    ensure!(run.errors.contains("is not restarted"), "{run:?}");
    deploy("--from registry --env A=1")?.expect_error("db has no volume for a VOLUME of its image")?;
    let input = json!({"image": "registry.test/db:1", "env": {"A": "1"}, "imageDefaults": {"volumes": ["/data"]}});
    let refused = fixture.gateway.try_call(&fixture.gateway.sign_in("first.test")?, "deployImage", &input)?;
    ensure!(String::from_utf8_lossy(&refused.body).contains("db has no volume for /data"));
    assert_eq!(cli.json("app get db")?["releases"][0]["revision"], 2);
    assert_eq!(kubectl.names(&["pods"])?, pods);

    deploy("--from registry --env A=1 --volume /data")?.ok()?;
    string(&cli.json("app get db")?["volumes"]["/data"])?;
    cli.output("cluster delete db")?;
    fixture.gateway.env.teardown()
}

#[test]
fn a_volume_that_a_node_reports_does_not_replace_the_data_in_a_running_container() -> Result<()> {
    let fixture = Fixture::with_mode(Mode::InProcess, &[LISTEN_FLAG])?;
    let cli = &fixture.cli;
    let script = "trap exit TERM; mkdir /www; echo old > /www/index.html; httpd -f -p 80 -h /www & wait";
    deploy_script(cli, "registry.test/db:1 --from registry --port 80", script)?.ok()?;
    let kubectl = cli.kubectl("kubeconfig", "db")?;
    let pods = run_without_image_volumes(&fixture, &kubectl)?;
    let update = "deploy registry.test/db:1 --from registry";
    cli.run(update)?.expect_error("db has no volume for /data")?;
    until("the end of the refused Pod", WAIT_TIMEOUT, || Ok(kubectl.names(&["pods"])? == pods))?;

    // A cluster that sleeps has no container.
    cli.output("cluster sleep db")?;
    cli.output(update)?;
    string(&cli.json("app get db")?["volumes"]["/data"])?;
    cli.output("cluster delete db")?;
    fixture.gateway.env.teardown()
}

#[test]
fn a_further_app_has_a_private_url() -> Result<()> {
    let env = TestEnv::simulated(&[LISTEN_FLAG])?;
    let cli = &Cli::new(Artifacts::from_environment()?)?;
    let server = format!("--state {}", env.directory().join("state").display());
    let script = "mkdir /www; echo served > /www/index.html; httpd -f -p 80 -h /www";
    let deploy =
        |flags: &str| deploy_script(cli, &format!("{IMAGE} {server} --cluster shop --port 80 {flags}"), script);
    let first = site(&deploy("--name web")?.ok()?)?;
    let create_secret = format!("{server} cluster access create-secret shop monitor");
    cli.run(&create_secret)?.expect_error("is public")?;

    let run = deploy("--name search --short-name finder")?;
    ensure!(run.errors.contains("the URL of search is private"), "{run:?}");
    let url = run.ok()?;
    let search = site(&url)?;
    search.expect("/", 401, "This site is private")?;
    first.expect("/", 200, "served")?;
    let secret = cli.output(&create_secret)?;
    until("the header secret", WAIT_TIMEOUT, || Ok(search.expect_with_secret(secret.trim(), "served").is_ok()))?;
    ensure!(cli.output(&format!("{server} cluster access create-link shop guest"))?.starts_with(url.trim()));
    let settings = cli.output(&format!("{server} cluster access get shop"))?;
    ensure!(settings.contains(&search.host), "{settings}");

    deploy("--name web --no-wait")?.ok()?;
    deploy("--name search --no-wait")?.ok()?;
    first.expect("/", 200, "served")?;
    search.expect("/", 401, "This site is private")?;
    deploy("--name search --url-access public --no-wait")?.ok()?;
    search.wait_for("/", 200, "served")?;
    cli.output(&format!("{server} cluster delete shop"))?;
    env.teardown()
}

#[test]
fn only_those_who_may_read_secrets_see_the_arguments_of_a_command() -> Result<()> {
    let fixture = Fixture::with_mode(Mode::InProcess, &[LISTEN_FLAG])?;
    let Fixture { cli, gateway, .. } = &fixture;
    let input = json!({
        "image": IMAGE, "name": "db", "hasUrl": false,
        "command": ["sh", "-c", "echo started with horse > /horse; sleep infinity"],
        "healthCheck": {"command": ["cat", "/horse"]}, "releaseCommand": ["echo", "user:horse"],
    });
    let owner = gateway.sign_in("first.test")?;
    let wait_for_release = |number: u64| {
        until("the release", WAIT_TIMEOUT, || {
            let release = cli.json("app get db")?["releases"][0].take();
            Ok(release["revision"] == number && release["outcome"] == "Worked")
        })
    };
    cli.output("cluster create db")?;
    gateway.call(&owner, "deployImage", &input)?;
    wait_for_release(1)?;
    assert_eq!(cli.output("app run db -- echo a horse")?, "a horse\n");
    let kubectl = cli.kubectl("kubeconfig", "db")?;
    let kinds = "deployments,replicasets,controllerrevisions,jobs,pods,events";
    let objects = kubectl.output(&["get", kinds, "--output=json"])?;
    ensure!(!objects.contains("horse"), "{objects}");

    let viewer = super::removal::member_session(&fixture, "second.test")?;
    cli.output("member add second.test --role view")?;
    let token = gateway.call(&owner, "createToken", &json!({"name": "ci", "clusters": ["db"]}))?;
    let token = e2e::gateway::Credential::Bearer(string(&token["token"])?);
    let hidden = json!(["echo", "…"]);
    for (caller, expected) in [(&owner, &input["releaseCommand"]), (&viewer, &hidden), (&token, &hidden)] {
        let app = gateway.call(caller, "getApp", &json!({"cluster": "db", "name": "db"}))?;
        assert_eq!(app["releaseCommand"], *expected);
    }

    // A user who replaces the app's Secret does not remove its arguments.
    kubectl.run_ok(&["delete", "secret/db-env"])?;
    kubectl.run_ok(&["create", "secret", "generic", "db-env", "--from-literal=OTHER=1"])?;
    cli.output(&format!("deploy {IMAGE} --name db --env A=1"))?;
    wait_for_release(2)?;
    assert_eq!(cli.output("app exec db -- cat /horse")?, "started with horse\n");

    kubectl.run_ok(&["delete", "jobs", "--all"])?;
    until("the end of the command's Secret", WAIT_TIMEOUT, || {
        Ok(kubectl.names(&["secrets"])?.iter().all(|name| !name.contains("-run-")))
    })?;
    cli.output("cluster delete db")?;
    fixture.gateway.env.teardown()
}

#[test]
fn a_password_in_the_commands_of_a_project_is_only_in_secrets() -> Result<()> {
    let fixture = Fixture::with_mode(Mode::InProcess, &[LISTEN_FLAG])?;
    let cli = &fixture.cli;
    let cache = json!({
        "image": IMAGE,
        "command": ["sh", "-c", "touch /${PASSWORD}; echo ${PASSWORD} > /password; sleep infinity"],
        "healthcheck": {"test": "cat /${PASSWORD}"},
        "x-socialweb": {"image_volumes": [], "release_command": "echo migrating with ${PASSWORD}"},
    });
    let mut other = cache.clone();
    other["healthcheck"]["test"] = json!(["CMD", "cat", "/${PASSWORD}"]);
    let mut file = json!({"name": "shop", "services": {"cache": cache, "other": other}});
    write_project(&cli.home().join("shop"), &file, "")?;
    let deploy = |password: &str| cli.run_with_env("deploy ./shop", &[("PASSWORD", password)]);
    let run = deploy("first-horse")?;
    ensure!(run.status.success() && run.errors.contains("migrating with first-horse"), "{run:?}");
    ensure!(deploy("first-horse")?.errors.contains("no service has changed"));
    deploy("second-horse")?.ok()?;
    let password = || cli.output("app exec cache --cluster shop -- cat /password");
    assert_eq!(password()?, "second-horse\n");
    cli.output("app rollback cache --cluster shop")?;
    assert_eq!(password()?, "first-horse\n");

    let kinds = "deployments,replicasets,controllerrevisions,jobs,pods,events";
    let objects = cli.kubectl("kubeconfig", "shop")?.output(&["get", kinds, "--output=json"])?;
    ensure!(!objects.contains("horse"), "{objects}");

    // A run without the profile has not been told to remove its service.
    file["services"]["other"]["profiles"] = json!(["tools"]);
    write_project(&cli.home().join("shop"), &file, "")?;
    deploy("second-horse")?.expect_error("would delete other")?;
    cli.output("cluster delete shop")?;
    fixture.gateway.env.teardown()
}

#[test]
fn a_checkout_without_an_optional_env_file_does_not_remove_its_variables() -> Result<()> {
    let fixture = Fixture::with_mode(Mode::InProcess, &[LISTEN_FLAG])?;
    let cli = &fixture.cli;
    let mut web = super::projects::service("1", "sleep infinity");
    web["env_file"] = json!(["${STAGE_:-live}.env", "never.env"].map(|path| json!({"path": path, "required": false})));
    let mut file = json!({"name": "shop", "services": {"web": web}});
    let directory = cli.home().join("shop");
    let env_file = directory.join("live.env");
    write_project(&directory, &file, "")?;
    std::fs::write(&env_file, "KEY=live\n")?;
    cli.output("deploy ./shop")?;

    std::fs::remove_file(&env_file)?;
    cli.run("deploy ./shop")?.expect_error("value of KEY, because this run lacks its env_file ./live.env")?;

    // A file that the deployed release did not have prevents no change.
    std::fs::write(&env_file, "")?;
    cli.output("deploy ./shop")?;
    std::fs::remove_file(&env_file)?;
    file["services"]["web"]["environment"]["V"] = "2".into();
    write_project(&directory, &file, "")?;
    cli.output("deploy ./shop --dry-run")?;
    cli.output("cluster delete shop")?;
    fixture.gateway.env.teardown()
}

mod long {
    use super::*;

    #[test]
    fn a_vm_reports_the_volume_of_an_image_and_reads_the_secret_words_of_commands() -> Result<()> {
        let fixture = Fixture::with_mode(Mode::Vms, &[LISTEN_FLAG])?;
        let (cli, gateway) = (&fixture.cli, &fixture.gateway);
        // Neither the client nor the gateway reads an imported image.
        let archive = e2e::archive_with_config(cli.home(), &json!({"Volumes": {"/data": {}}}))?;
        gateway.env.run(&["admin", "image", "import", &archive.to_string_lossy(), "--name", "localhost/db:1"])?;
        let input = json!({
            "image": "localhost/db:1", "hasUrl": false, "secrets": {"PASSWORD": "correct-horse"},
            "command": ["sh", "-c", "trap exit TERM; touch /data/correct-horse; sleep 1d & wait"],
            "healthCheck": {"command": ["ls", "/data/correct-horse"]},
        });
        let session = gateway.sign_in("first.test")?;
        gateway.call(&session, "deployImage", &input)?;
        until("the release", WAIT_TIMEOUT, || Ok(cli.json("app get db")?["releases"][0]["outcome"] == "Worked"))?;
        ensure!(cli.output("app exec db -- cat /proc/mounts")?.contains(" /data ext4 "));
        string(&cli.json("app get db")?["volumes"]["/data"])?;
        let objects = cli.kubectl("kubeconfig", "db")?.output(&["get", "deployments,pods", "--output=json"])?;
        ensure!(!objects.contains("horse"), "{objects}");
        cli.output("cluster delete db")?;
        fixture.gateway.env.teardown()
    }
}
