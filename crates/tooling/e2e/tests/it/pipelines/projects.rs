//! One command deploys a Compose project. Compose is real, and the nodes are simulated.

mod samples;

use super::{Runner, deploy_script, site, under_requests};
use crate::copies::restores::BackupDirectory;
use crate::remote_cli::Fixture;
use anyhow::{Context, Result, ensure};
use e2e::gateway::string;
use e2e::ingress::LISTEN_FLAG;
use e2e::{Cli, IMAGE, Kubectl, Mode, WAIT_TIMEOUT, until};
use serde_json::{Value, json};
use std::path::Path;

/// Returns a service that runs `script`, unless its `version` is `wrong`. The file `/version` has that version.
pub(super) fn service(version: &str, script: &str) -> Value {
    let script = format!("echo starting $V; touch /bad-wrong; [ -e /bad-$V ] && exit 3; echo $V > /version; {script}");
    json!({
        "image": IMAGE,
        "entrypoint": ["sh", "-c"],
        "command": [script.replace('$', "$$")],
        "environment": {"V": version},
        "x-socialweb": {"image_volumes": []},
    })
}

/// Returns a database, a migration, a web app and a worker, each of which depends on the one before it.
pub(crate) fn shop(version: &str) -> Value {
    let mut db = service(version, "echo $V >> /data/starts; sleep 1; httpd -f -p 5432");
    db["ports"] = json!(["5432:5432"]);
    db["x-socialweb"]["image_volumes"] = json!(["/data"]);
    let mut migrate = service(version, "echo $V >> /schema/migrations");
    migrate["volumes"] = json!(["schema:/schema"]);
    migrate["depends_on"] = json!(["db"]);
    let mut web = service(
        version,
        "mkdir /www; echo V=$V $URL > /www/index.html; cat /etc/page >> /www/index.html; httpd -f -p 8000 -h /www",
    );
    web["ports"] = json!(["80:8000"]);
    web["volumes"] = json!(["./page:/etc/page:ro"]);
    web["depends_on"] = json!({"migrate": {"condition": "service_completed_successfully"}});
    web["x-socialweb"]["url_variables"] = json!({"URL": "web"});
    let mut worker = service(version, "sleep infinity");
    worker["depends_on"] = json!(["web"]);
    json!({"name": "shop", "services": {"db": db, "migrate": migrate, "web": web, "worker": worker}, "volumes": {"schema": {}}})
}

pub(crate) fn write_project(directory: &Path, file: &Value, page: &str) -> Result<()> {
    std::fs::create_dir_all(directory)?;
    std::fs::write(directory.join("page"), page)?;
    Ok(std::fs::write(directory.join("compose.yaml"), file.to_string())?)
}

pub(crate) fn set_version(file: &mut Value, services: &[&str], version: &str) {
    for name in services {
        file["services"][*name]["environment"]["V"] = version.into();
    }
}

fn pod_of(kubectl: &Kubectl, app: &str) -> Result<Value> {
    let pods = kubectl.list(&["pods", &format!("--selector=app.kubernetes.io/name={app}")])?;
    pods.into_iter().find(|pod| pod["metadata"]["deletionTimestamp"].is_null()).context("the app has no Pod")
}

/// Checks that the web app has started only when the database was ready, which takes that a second.
fn check_start_order(kubectl: &Kubectl) -> Result<()> {
    let start =
        |app: &str| string(&pod_of(kubectl, app)?["status"]["containerStatuses"][0]["state"]["running"]["startedAt"]);
    let [db, web] = [start("db")?, start("web")?];
    ensure!(db < web, "db has started at {db}, and web at {web}");
    Ok(())
}

#[test]
fn a_project_changes_only_what_has_changed_sleeps_and_has_previews() -> Result<()> {
    let fixture = Fixture::with_mode(Mode::InProcess, &[LISTEN_FLAG])?;
    let cli = &fixture.cli;
    let directory = cli.home().join("checkout");
    let mut file = shop("1");
    file["services"]["worker"]["depends_on"] = json!(["db"]);
    // The migration must then fit on the worker's node.
    file["services"]["worker"]["volumes"] = json!(["schema:/schema"]);
    write_project(&directory, &file, "first")?;
    let run = cli.run("deploy ./checkout")?;
    ensure!(run.errors.contains("migrate | starting 1"), "{run:?}");
    let url = run.ok()?;
    let production = site(&url)?;
    production.expect("/", 200, &format!("V=1 {url}first"))?;
    // A wildcard certificate for the server's domain covers only this name.
    assert_eq!(cli.json("cluster get shop")?["status"]["ingressUrl"], url.trim());
    cli.run(&format!("deploy {IMAGE} --name shop --port 80"))?.expect_error("the service web has the URL")?;
    let kubectl = cli.kubectl("kubeconfig", "shop")?;
    assert_eq!(kubectl.list(&["ingresses"])?.len(), 1);
    assert_eq!(cli.json("app get db --cluster shop")?["secrets"], json!(["V"]));
    let database = pod_of(&kubectl, "db")?["metadata"]["uid"].take();
    let run = cli.run("deploy checkout/compose.yaml")?;
    ensure!(run.status.success() && run.errors.contains("no service has changed"), "{run:?}");

    set_version(&mut file, &["web", "worker"], "2");
    set_version(&mut file, &["migrate"], "wrong");
    write_project(&directory, &file, "second")?;
    under_requests(&production, "V=1", || {
        let error = cli.run("deploy ./checkout")?.expect_error("migrate has failed: the command exited with code 3")?;
        ensure!(error.contains("the previous releases serve") && !error.contains("app restore"), "{error}");
        Ok(())
    })?;
    assert_eq!(cli.output("app exec worker --cluster shop -- cat /version")?, "1\n");
    set_version(&mut file, &["migrate"], "2");
    write_project(&directory, &file, "second")?;
    under_requests(&production, "V=", || cli.output("deploy ./checkout").map(drop))?;
    production.expect("/", 200, &format!("V=2 {url}second"))?;
    assert_eq!(pod_of(&kubectl, "db")?["metadata"]["uid"], database);

    for mode in ["suspend", "stop"] {
        cli.output(&format!("cluster update shop --sleep-mode {mode}"))?;
        cli.output("cluster sleep shop")?;
        production.expect("/", 200, "V=2")?;
    }
    check_start_order(&kubectl)?;

    let token = cli.output("token create previews --allow deploy,public --cluster pr-* --fork-of shop")?;
    let runner = Runner::new(&fixture)?;
    set_version(&mut file, &["migrate", "web"], "3");
    write_project(&runner.cli.home().join("other"), &file, "third")?;
    runner.run(&token, "deploy ./other")?.expect_error("this token")?;
    let url = runner
        .run(&token, "deploy ./other --cluster pr-1 --fork-of shop --short-name shop-pr-1 --access public")?
        .ok()?;
    ensure!(url.contains("//shop-pr-1."), "{url}");
    site(&url)?.expect("/", 200, &format!("V=3 {url}third"))?;
    let run = runner.run(&token, "app run migrate --cluster pr-1 -- cat /schema/migrations /missing")?;
    ensure!(run.status.code() == Some(1) && run.output.contains("1\n2\n3\n"), "{run:?}");
    production.expect("/", 200, "V=2")?;
    for cluster in ["pr-1", "shop"] {
        cli.output(&format!("cluster delete {cluster}"))?;
    }
    fixture.gateway.env.teardown()
}

#[test]
fn single_apps_run_a_database_a_worker_and_a_release_command() -> Result<()> {
    let fixture = Fixture::with_mode(Mode::InProcess, &[LISTEN_FLAG])?;
    let cli = &fixture.cli;
    let app = |flags: &str| format!("{IMAGE} --cluster shop --name {flags}");
    let database = app("db --port 5432 --memory 1Gi --volume /data:16Mi --secret A=b");
    deploy_script(cli, &database, "httpd -f -p 5432")?.ok()?;
    let run = deploy_script(cli, &database, "httpd -f -p 5432")?;
    ensure!(run.status.success() && run.errors.contains("db is unchanged"), "{run:?}");

    std::fs::write(cli.home().join(".env"), "\u{feff}# comment\r\nexport KEY=\"a b\" # note\r\n")?;
    let worker = app("worker --no-url --depends-on db --env-file .env");
    let run = deploy_script(cli, &format!("{worker} --release-command hostname"), "sleep infinity")?;
    ensure!(run.status.success() && run.errors.contains("worker | worker-release-"), "{run:?}");
    let error = cli
        .run(&format!("deploy {worker} --release-command false"))?
        .expect_error("release command exited with code 1")?;
    ensure!(error.contains("the previous release still serves"), "{error}");
    let run = Cli::run_command(cli.command("app run worker --cluster shop -- sh -c").arg("echo $KEY; exit 7"))?;
    assert_eq!((&*run.output, run.status.code()), ("a b\n", Some(7)));

    for (flags, expected) in [
        ("db --depends-on worker", "neither would start"),
        ("worker --depends-on cache", "no app or Service cache"),
        ("worker --url-env URL=db", "needs the URL of db"),
        ("db --domain db.test", "db has no URL"),
    ] {
        cli.run(&format!("deploy {}", app(flags)))?.expect_error(expected)?;
    }
    ensure!(cli.kubectl("kubeconfig", "shop")?.list(&["ingresses"])?.is_empty());
    cli.output("cluster delete shop")?;
    fixture.gateway.env.teardown()
}

mod long {
    use super::*;

    #[test]
    fn the_advised_restore_undoes_a_failed_release_command_and_does_not_repeat_it() -> Result<()> {
        let backups = BackupDirectory::new()?;
        let fixture = Fixture::with_mode(Mode::InProcess, &[LISTEN_FLAG, &backups.flag(), "--backup-continuous"])?;
        let cli = &fixture.cli;
        let script = "[ -e /data/index.html ] || echo rows > /data/index.html; httpd -f -h /data";
        let site =
            site(&deploy_script(cli, &format!("{IMAGE} --name shop --port 80 --volume /data:16Mi"), script)?.ok()?)?;
        until("the first moment", WAIT_TIMEOUT, || Ok(cli.output("cluster backups shop")?.contains("Continuous")))?;
        let mut command = cli.command(&format!("deploy {IMAGE} --name shop --release-command"));
        let error =
            Cli::run_command(command.arg("echo damaged > /data/index.html; exit 1"))?.expect_error("serves again")?;
        site.expect("/", 200, "damaged")?;
        let advice = error.split('`').find_map(|part| part.strip_prefix("socialweb-computer "));
        cli.output(advice.with_context(|| error.clone())?)?;
        site.expect("/", 200, "rows")?;
        assert_eq!(cli.json("app get shop")?["releases"].as_array().map(Vec::len), Some(1));
        cli.output("cluster delete shop")?;
        fixture.gateway.env.teardown()
    }

    #[test]
    fn a_second_directory_with_the_same_name_does_not_replace_a_project() -> Result<()> {
        let fixture = Fixture::with_mode(Mode::InProcess, &[LISTEN_FLAG])?;
        let cli = &fixture.cli;
        let write = |path: &str, version: &str, remote: Option<&str>| -> Result<()> {
            let mut web = service(version, "mkdir /www; echo V=$V > /www/index.html; httpd -f -p 8000 -h /www");
            web["ports"] = json!(["80:8000"]);
            let directory = cli.home().join(path);
            write_project(&directory, &json!({"services": {"web": web}}), "")?;
            let Some(remote) = remote else { return Ok(()) };
            for arguments in [&["init", "--quiet"][..], &["remote", "add", "origin", remote]] {
                ensure!(std::process::Command::new("git").current_dir(&directory).args(arguments).status()?.success());
            }
            Ok(())
        };
        write("shop/app", "1", Some("git@git.invalid:team/shop.git"))?;
        let production = site(&cli.output("deploy ./shop/app")?)?;
        for (path, remote) in [("blog/app", Some("git@git.invalid:team/blog.git")), ("copy/app", None)] {
            write(path, "2", remote)?;
            for flags in ["", "--cluster app"] {
                cli.run(&format!("deploy ./{path} {flags}"))?.expect_error("was deployed from another directory")?;
            }
        }
        production.expect("/", 200, "V=1")?;

        write("clone/app", "3", Some("https://git.invalid/team/shop"))?;
        cli.output("deploy ./clone/app")?;
        production.expect("/", 200, "V=3")?;
        cli.output("deploy ./copy/app --name app")?;
        ensure!(cli.run("deploy ./copy/app")?.errors.contains("no service has changed"));
        cli.output("cluster delete app")?;
        fixture.gateway.env.teardown()
    }

    #[test]
    fn a_project_returns_as_a_whole_and_keeps_the_volumes_of_removed_services() -> Result<()> {
        let fixture = Fixture::with_mode(Mode::InProcess, &[LISTEN_FLAG])?;
        let cli = &fixture.cli;
        let deploy = |file: &Value, page: &str, flags: &str| {
            write_project(&cli.home().join("shop"), file, page)?;
            cli.run(&format!("deploy ./shop {flags}"))
        };
        let mut file = shop("1");
        file["services"]["db"]["volumes"] = json!(["rows:/data"]);
        file["volumes"]["rows"] = json!({});
        set_version(&mut file, &["migrate"], "wrong");
        deploy(&file, "first", "")?.expect_error("migrate has failed")?;
        set_version(&mut file, &["migrate"], "1");
        let production = site(&deploy(&file, "first", "")?.ok()?)?;
        let kubectl = cli.kubectl("kubeconfig", "shop")?;
        deploy(&file, "first", "--name other --cluster shop")?.expect_error("pass --name shop")?;

        let mut emptied = file.clone();
        for mounts in [json!([]), json!(["rows:/dta"])] {
            emptied["services"]["db"]["volumes"] = mounts;
            deploy(&emptied, "first", "")?.expect_error("db would get an empty volume at /data")?;
        }

        // The service, its image and its path change together.
        let mut replaced = json!({"name": "shop", "services": {"store": service("1", "sleep infinity")}});
        replaced["services"]["store"]["image"] = "other.invalid/store:1".into();
        replaced["services"]["store"]["x-socialweb"]["image_volumes"] = json!(["/store"]);
        deploy(&replaced, "first", "")?.expect_error("store would get an empty volume at /store")?;
        emptied["services"]["db"]["volumes"] = json!([]);
        emptied["services"]["db"]["x-socialweb"]["image_volumes"] = json!(["/store"]);
        deploy(&emptied, "first", "")?.expect_error("in one run that also mounts /data")?;

        // A later run waits for a migration that hangs, and names the way out.
        let mut hanging = file.clone();
        hanging["services"]["migrate"]["command"] = json!(["echo begun; sleep infinity"]);
        write_project(&cli.home().join("shop"), &hanging, "first")?;
        cli.stream("deploy ./shop")?.wait_for_output("begun", WAIT_TIMEOUT)?;
        let second = cli.stream("deploy ./shop")?;
        for expected in ["`app cancel migrate --cluster shop` stops it", "begun"] {
            second.wait_for_output(expected, WAIT_TIMEOUT)?;
            cli.output("app cancel migrate --cluster shop")?;
        }
        let (status, output) = second.wait(WAIT_TIMEOUT)?;
        ensure!(!status.success() && output.contains("the command was cancelled"), "{output}");

        // The web app and a new service have passed when the worker fails.
        let mut broken = file.clone();
        set_version(&mut broken, &["web"], "2");
        set_version(&mut broken, &["worker"], "wrong");
        broken["services"]["cache"] = service("1", "sleep infinity");
        under_requests(&production, "V=", || {
            deploy(&broken, "second", "")?.expect_error("worker has failed").map(drop)
        })?;
        production.expect("/", 200, "first")?;
        kubectl.until("deployment/cache", |deployment| deployment["spec"]["replicas"] == 0)?;
        deploy(&file, "third", "")?.ok()?;
        until("the deletion of cache", WAIT_TIMEOUT, || Ok(!cli.output("app list")?.contains("cache")))?;
        cli.output("app rollback web --cluster shop")?;
        production.expect("/", 200, "first")?;

        // A plain fork gets its own URL, and repeats no command.
        let command = e2e::Streaming::start(
            cli.command("app run web --cluster shop -- sh -c").arg("echo begun; sleep infinity"),
        )?;
        command.wait_for_output("begun", WAIT_TIMEOUT)?;
        cli.output("cluster fork shop copy --access public")?;
        ensure!(
            cli.kubectl("copy-kubeconfig", "copy")?
                .list(&["jobs", "--selector=socialweb.computer/command-of=web"])?
                .is_empty()
        );
        let url = string(&cli.json("app get web --cluster copy")?["url"])?;
        site(&url)?.wait_for("/", 200, &url)?;
        // A reviewer would take the source's release for that of the pull request.
        set_version(&mut broken, &["migrate"], "wrong");
        deploy(&broken, "second", "--cluster pr-1 --fork-of shop --access public")?
            .expect_error("migrate has failed")?;
        assert_eq!(cli.json("app get web --cluster pr-1")?["readyPods"], json!([]));
        site(&deploy(&file, "fixed", "--cluster pr-1 --fork-of shop")?.ok()?)?.expect("/", 200, "fixed")?;

        let mut renamed = json!({"name": "shop", "services": {"postgres": file["services"]["db"], "web": file["services"]["web"]}, "volumes": file["volumes"]});
        renamed["services"]["web"]["depends_on"] = json!(["postgres"]);
        renamed["services"]["web"]["x-socialweb"] = json!({"image_volumes": [], "url": false});
        deploy(&renamed, "", "")?.expect_error("run `app delete db")?;
        cli.output("app delete db --cluster shop")?;
        deploy(&renamed, "", "")?.ok()?;
        ensure!(cli.output("app delete db --cluster shop --delete-volumes")?.contains("keeps its data"));
        assert_eq!(cli.output("app exec postgres --cluster shop -- cat /data/starts")?, "1\n1\n");
        until("the deletion of the removed services", WAIT_TIMEOUT, || Ok(kubectl.list(&["deployments"])?.len() == 2))?;
        ensure!(kubectl.list(&["ingresses"])?.is_empty() && kubectl.list(&["persistentvolumeclaims"])?.len() == 2);
        renamed["services"]["worker"] = service("", "sleep infinity");
        renamed["services"]["worker"]["environment"] = json!(["V"]);
        deploy(&renamed, "", "")?.ok()?;
        assert_eq!(cli.output("app exec worker --cluster shop -- cat /version")?, "1\n");
        for cluster in ["copy", "pr-1", "shop"] {
            cli.output(&format!("cluster delete {cluster}"))?;
        }
        fixture.gateway.env.teardown()
    }
}
