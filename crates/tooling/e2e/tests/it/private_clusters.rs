//! Private clusters, as `docs/guides/private.md` describes them. The nodes are simulated.

mod commands;
pub(crate) mod copy_model;
mod outbound;
mod outside_service;
mod restores;
pub(crate) mod shop;
pub(crate) mod visitors;
mod way;

use crate::pipelines::{deploy_script, site};
use crate::remote_cli::Fixture;
use anyhow::{Context, Result, ensure};
use e2e::ingress::LISTEN_FLAG;
use e2e::{IMAGE, Mode};
use way::Way;

/// The content that no stranger may read.
const PAGE: &str = "customers";
const SCRIPT: &str = "mkdir -p /www; echo customers > /www/index.html; httpd -f -p $PORT -h /www";

/// Returns the token of a share link.
fn token_of(link: &str) -> Result<&str> {
    Ok(link.trim().split_once("?token=").context("the link has no token")?.1)
}

#[test]
fn a_private_app_and_its_preview_admit_a_share_link_and_no_stranger() -> Result<()> {
    let fixture = Fixture::with_mode(Mode::InProcess, &[LISTEN_FLAG])?;
    let cli = &fixture.cli;
    let run = deploy_script(cli, &format!("{IMAGE} --name shop --port 80 --access private"), SCRIPT)?;
    ensure!(run.errors.contains("cluster access create-link shop"), "{run:?}");
    let url = run.ok()?;
    let shop = Way::to("the app", site(&url)?);
    shop.expect("", 401)?;
    let link = cli.output("cluster access create-link shop review")?;
    ensure!(link.starts_with(url.trim()), "{link}");
    let cookie = shop.open_link(token_of(&link)?)?;
    shop.expect(&cookie, 200)?;

    let run = cli.run(&format!("deploy {IMAGE} --name shop --cluster pr-1 --fork-of shop --short-name shop-pr-1"))?;
    ensure!(run.errors.contains("cluster update pr-1 --access public"), "{run:?}");
    let preview = Way::to("the preview", site(&run.ok()?)?);
    preview.expect("", 401)?;
    preview.expect(&cookie, 401)?;
    preview.expect(&way::secret_header(&cli.output("cluster access token pr-1")?), 200)?;
    ensure!(cli.output("cluster list")?.matches("private").count() == 2);
    for cluster in ["pr-1", "shop"] {
        cli.output(&format!("cluster delete {cluster}"))?;
    }
    fixture.gateway.env.teardown()
}

mod long {
    use super::shop::{FLAGS, Shop};
    use super::visitors::Visitors;
    use super::*;
    use crate::copies::restores::{BackupDirectory, back_up};
    use api::access::{LINK_PATH, MODE_ANNOTATION};
    use e2e::gateway::string;
    use e2e::ingress::{Site, single_port_flag};
    use e2e::{Cli, WAIT_TIMEOUT, until};
    use serde_json::{Value, json};
    use std::net::Ipv4Addr;

    const ANONYMOUS_REQUESTS: usize = 1_000;

    #[test]
    fn each_way_in_keeps_its_isolation_through_copies_and_restores() -> Result<()> {
        let backups = BackupDirectory::new()?;
        let backup_flag = backups.flag();
        let port_flag = single_port_flag()?;
        let flags = [&FLAGS[..], &[LISTEN_FLAG, backup_flag.as_str(), "--backup-interval=0", port_flag.as_str()]];
        let fixture = Fixture::with_mode(Mode::InProcess, &flags.concat())?;
        let cli = &fixture.cli;
        let env = &fixture.gateway.env;
        let shop = Shop::deploy_public(&fixture, &[Ipv4Addr::LOCALHOST])?;
        let public_backup = back_up(env)?;
        shop.make_private()?;
        let visitors = Visitors::admit(&shop)?;
        let backup_before_revocations = back_up(env)?;
        visitors.end_access(&shop)?;
        visitors.check(&shop).context("the source")?;

        cli.output("cluster access update shop --load-balancers open --exempt-path /index.html")?;
        Site::of_service(&shop.kubectl, "public")?.wait_for("/", 200, PAGE)?;
        shop.ways[0].site.wait_for("/index.html", 200, PAGE)?;
        cli.output("cluster fork shop forked")?;
        cli.output("cluster export shop shop.cluster")?;
        cli.output("cluster access update shop --load-balancers closed --exempt-path=")?;
        shop.wait_for_closed_ports()?;
        let check_copy = |name: &str| -> Result<()> {
            let copy = shop.copy(name)?;
            let own_visitors = Visitors::admit(&copy)?;
            own_visitors.end_access(&copy)?;
            own_visitors.check(&copy)?;
            visitors.check_refused_by(&copy)?;
            cli.output(&format!("cluster delete {name}")).map(drop)
        };
        check_copy("forked").context("a fork")?;
        cli.output("cluster import shop.cluster imported")?;
        check_copy("imported").context("an import")?;
        cli.output(&format!("cluster restore shop --backup {public_backup} --as restored"))?;
        check_copy("restored").context("a restore of a public backup")?;

        cli.output(&format!("cluster restore shop --in-place --backup {backup_before_revocations}"))?;
        visitors.check(&shop).context("a restore in place")?;

        back_up(env)?;
        cli.output("cluster delete shop")?;
        cli.output(&format!("cluster restore shop --in-place --backup {public_backup}"))?;
        let returned = shop.returned()?;
        let new_visitors = Visitors::admit(&returned)?;
        new_visitors.end_access(&returned)?;
        new_visitors.check(&returned).context("a restore of the deleted cluster")?;
        visitors.check_refused_by(&returned)?;
        cli.output("cluster delete shop")?;
        fixture.gateway.env.teardown()
    }

    #[test]
    fn a_deleted_cluster_returns_public_only_if_its_newest_backup_says_so() -> Result<()> {
        let backups = BackupDirectory::new()?;
        let fixture =
            Fixture::with_mode(Mode::InProcess, &[&backups.flag(), "--backup-interval=0", "--backup-keep-last=9"])?;
        let cli = &fixture.cli;
        let env = &fixture.gateway.env;
        cli.output("cluster create shop")?;
        cli.output("cluster create blog")?;
        cli.output("cluster create worker")?;
        let first = back_up(env)?;
        cli.output("cluster update shop --access private")?;
        cli.output("cluster update worker --outbound block")?;
        let second = back_up(env)?;
        cli.output("cluster delete shop")?;
        cli.output("cluster delete blog")?;
        cli.output("cluster delete worker")?;
        cli.output("cluster create other")?;
        back_up(env)?;
        let check = |source: &str, flags: &str, access: &str| -> Result<()> {
            let summary = cli.output(&format!("cluster restore {source} --backup {first} {flags}"))?;
            assert_eq!(summary.contains("it is private"), access == "private", "{source} {flags}: {summary}");
            assert_eq!(cli.json(&format!("cluster access get {source}"))?["access"], access, "{source} {flags}");
            ensure!(!cli.output(&format!("cluster get {source}"))?.contains("--outbound block"));
            cli.output(&format!("cluster delete {source}")).map(drop)
        };
        check("shop", "", "private")?;
        check("blog", "", "public")?;
        cli.output(&format!("cluster restore worker --backup {first}"))?;
        ensure!(cli.output("cluster get worker")?.contains("--outbound block"));
        cli.output("cluster delete worker")?;

        // Without its catalogs, the backup is still listed. Without its manifest, it is not.
        for directory in ["catalogs", "backups"] {
            for entry in std::fs::read_dir(backups.path().join(directory))? {
                let entry = entry?;
                if entry.file_name().to_string_lossy().starts_with(&second) {
                    std::fs::remove_file(entry.path())?;
                    std::fs::write(entry.path(), [0; 100])?;
                }
            }
            check("shop", "", "private")?;
            check("blog", "", "private")?;
        }
        check("blog", "--access public", "public")?;
        cli.output("cluster delete other")?;
        fixture.gateway.env.teardown()
    }

    #[test]
    fn a_token_closes_only_a_preview() -> Result<()> {
        let fixture = Fixture::with_mode(Mode::InProcess, &[LISTEN_FLAG])?;
        let cli = &fixture.cli;
        let gateway_url = atproto::http::origin(&fixture.gateway.url);
        let runner = Cli::client(e2e::Artifacts::from_environment()?)?;
        cli.output("cluster create shop")?;
        cli.output("cluster fork shop copy --access public")?;
        let token = cli.output("token create all --allow deploy,public --cluster * --fork-of shop")?;
        let deploy = |flags: &str| {
            let variables = [("SOCIALWEB_GATEWAY", gateway_url.as_str()), ("SOCIALWEB_TOKEN", token.trim())];
            runner.run_with_env(&format!("deploy {IMAGE} --name idle --no-url --no-wait {flags}"), &variables)
        };
        for cluster in ["shop", "copy"] {
            deploy(&format!("--cluster {cluster} --access private"))?.expect_error("no token can make it private")?;
            assert_eq!(cli.json(&format!("cluster access get {cluster}"))?["access"], "public");
        }
        deploy("--cluster copy --fork-of shop")?.expect_error("is not a fork that `deploy` has created")?;
        deploy("--cluster pr-1 --fork-of shop --access public")?.ok()?;
        deploy("--cluster pr-1 --fork-of shop --access private")?.ok()?;
        assert_eq!(cli.json("cluster access get pr-1")?["access"], "private");

        for cluster in ["pr-1", "copy", "shop"] {
            cli.output(&format!("cluster delete {cluster}"))?;
        }
        fixture.gateway.env.teardown()
    }

    #[test]
    fn anonymous_requests_wake_no_sleeping_cluster() -> Result<()> {
        crawl(false)
    }

    #[test]
    fn anonymous_requests_load_no_hibernated_cluster() -> Result<()> {
        crawl(true)
    }

    fn crawl(is_hibernated: bool) -> Result<()> {
        let hibernation = if is_hibernated { "--hibernate-after=1s" } else { "--hibernate-after=1h" };
        let fixture = Fixture::with_mode(Mode::InProcess, &[LISTEN_FLAG, hibernation])?;
        let cli = &fixture.cli;
        let env = &fixture.gateway.env;
        let url = deploy_script(cli, &format!("{IMAGE} --name shop --port 80 --access private"), SCRIPT)?.ok()?;
        let shop = Way::to("the app", site(&url)?);
        let tls_host = format!("secure.{}", shop.site.host);
        let kubectl = cli.kubectl("kubeconfig", "shop")?;
        let issued = rcgen::generate_simple_self_signed([tls_host.clone()])?;
        let secret = json!({
            "apiVersion": "v1", "kind": "Secret", "metadata": {"name": "secure"}, "type": "kubernetes.io/tls",
            "stringData": {"tls.crt": issued.cert.pem(), "tls.key": issued.signing_key.serialize_pem()},
        });
        kubectl.apply(&secret.to_string())?;
        kubectl.run_ok(&["create", "ingress", "secure", &format!("--rule={tls_host}/*=shop:80,tls=secure")])?;
        let token = cli.output("cluster access token shop")?;
        cli.output("cluster sleep shop")?;
        env.wait_for_no_machines()?;
        let read_state = || -> Result<Value> {
            let status = cli.json("cluster get shop")?["status"].take();
            let mut conditions = status["conditions"].as_array().into_iter().flatten();
            let hibernated = conditions.find(|condition| condition["type"] == "Hibernated");
            Ok(json!({"sleep": status["sleep"], "hibernated": hibernated}))
        };
        until("the hibernation", WAIT_TIMEOUT, || Ok(read_state()?["hibernated"].is_object() == is_hibernated))?;
        let before = read_state()?;
        assert_eq!(before["sleep"]["phase"], "Asleep");

        let unknown_link = format!("{LINK_PATH}?token=swl_unknown");
        let requests = [
            ("/", "", 401),
            ("/", "Accept: text/html", 303),
            ("/", "Socialweb-Access: swh_unknown", 401),
            ("/", "Cookie: socialweb-access=unknown", 401),
            (unknown_link.as_str(), "", 403),
        ];
        for (path, headers, status) in requests.into_iter().cycle().take(ANONYMOUS_REQUESTS) {
            assert_eq!(shop.get(path, headers)?.status, status, "{path} {headers}");
        }
        let request_over_tls = |host: &str| {
            let destination = format!("::127.0.0.1:{}", shop.site.port);
            way::curl(&["--connect-to", &destination, &format!("https://{host}/")])
        };
        assert_eq!(request_over_tls(&tls_host)?.status, 401);
        // This host has no certificate, so the handshake may fail.
        ensure!(!request_over_tls(&shop.site.host)?.body.contains(PAGE));
        assert_eq!(read_state()?, before);
        ensure!(env.machines()?.is_empty(), "a node has started");

        shop.expect(&way::secret_header(&token), 200)?;
        cli.output("cluster delete shop")?;
        fixture.gateway.env.teardown()
    }

    #[test]
    fn no_token_and_no_object_of_a_cluster_ends_its_isolation() -> Result<()> {
        let fixture = Fixture::with_mode(Mode::InProcess, &[LISTEN_FLAG])?;
        let cli = &fixture.cli;
        let app = format!("{IMAGE} --name shop --port 80");
        let shop = Way::to("the app", site(&deploy_script(cli, &format!("{app} --access private"), SCRIPT)?.ok()?)?);
        let gateway_url = atproto::http::origin(&fixture.gateway.url);
        let runner = Cli::client(e2e::Artifacts::from_environment()?)?;
        let run = |token: &str, line: &str| {
            runner.run_with_env(line, &[("SOCIALWEB_GATEWAY", gateway_url.as_str()), ("SOCIALWEB_TOKEN", token.trim())])
        };
        let pipeline = cli.output("token create all --allow deploy,delete,test --cluster * --fork-of shop")?;
        run(&pipeline, &format!("deploy {app} --access public"))?.expect_error("does not make it public")?;
        for line in [
            format!("deploy {app} --cluster pr-1 --fork-of shop --access public"),
            "cluster fork shop ci-1 --expires-after 1h --access public".to_owned(),
            "cluster run --fork-of shop --access public -- true".to_owned(),
        ] {
            run(&pipeline, &line)?.expect_error("--allow public")?;
        }
        for line in [
            "cluster update shop --access public".to_owned(),
            "cluster access update shop --exempt-path /index.html".to_owned(),
            "cluster access update shop --load-balancers open".to_owned(),
            "cluster access create-link shop leak".to_owned(),
            "cluster access create-secret shop leak".to_owned(),
            "cluster access policy --private-previews=false".to_owned(),
        ] {
            run(&pipeline, &line)?.expect_error("no token")?;
        }
        assert_eq!(cli.json("cluster list")?.as_array().map(Vec::len), Some(1));

        let kubectl = cli.kubectl("kubeconfig", "shop")?;
        let public = format!("{MODE_ANNOTATION}=public");
        for object in ["namespace/default", "ingress/shop", "service/shop", "deployment/shop"] {
            kubectl.run_ok(&["annotate", object, &public])?;
        }
        let logical_cluster = kubectl.logical_cluster()?;
        let workspace_url =
            kubectl.cluster_url()?.replace(&logical_cluster, api::account::workspace_of(&logical_cluster));
        let annotate =
            ["annotate", "--overwrite", "clusters.socialweb.computer/shop", &public, "--server", &workspace_url];
        let attempt = kubectl.run(&annotate)?;
        ensure!(!attempt.status.success(), "{attempt:?}");
        assert_eq!(cli.json("cluster access get shop")?["access"], "private");
        shop.expect("", 401)?;

        // A test token visits only its own cluster, and no longer than it is valid.
        let first = cli.output("token create first --allow test --cluster ci-* --fork-of shop")?;
        let second = cli.output("token create second --allow test --cluster ci-*")?;
        run(&first, "cluster fork shop ci-1 --expires-after 1h")?.ok()?;
        let fork = Way::to("the test cluster", site(&string(&cli.json("cluster get ci-1")?["status"]["ingressUrl"])?)?);
        let visit = way::secret_header(&run(&first, "cluster access token ci-1")?.ok()?);
        fork.wait_for(&visit, 200)?;
        fork.expect("", 401)?;
        shop.expect(&visit, 401)?;
        run(&first, "cluster access token shop")?.expect_error("this token")?;
        let other = e2e::gateway::Credential::Bearer(second.trim().to_owned());
        assert_eq!(fixture.gateway.outcome(&other, "createVisitToken", &json!({"cluster": "ci-1"}))?, "403 Forbidden");
        cli.output("token revoke first")?;
        fork.wait_for(&visit, 401)?;

        cli.output("cluster access policy --private-previews")?;
        run(&second, "cluster create ci-2 --expires-after 1h --access public")?.expect_error("--allow public")?;
        run(&second, "cluster create ci-2 --expires-after 1h")?.ok()?;
        assert_eq!(cli.json("cluster access get ci-2")?["access"], "private");
        for cluster in ["ci-1", "ci-2", "shop"] {
            cli.output(&format!("cluster delete {cluster}"))?;
        }
        fixture.gateway.env.teardown()
    }
}
