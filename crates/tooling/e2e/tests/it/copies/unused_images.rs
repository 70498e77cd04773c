//! The images that the local `deploy` of earlier releases has imported go when nothing needs them, and return with a cluster from a backup.

use super::expect_error;
use super::restores::{BackupDirectory, back_up};
use anyhow::{Context, Result, ensure};
use e2e::gateway::string;
use e2e::ingress::LISTEN_FLAG;
use e2e::{Mode, TestEnv, WAIT_TIMEOUT, archive_with_script, until};
use serde_json::{Value, json};
use std::fs;

/// It looks like a name of `deploy`.
const OPERATORS_IMAGE: &str = "localhost/tool:0123456789ab";

fn local_images(env: &TestEnv) -> Result<Vec<String>> {
    let images: Vec<Value> = serde_json::from_str(&env.run(&["admin", "image", "list", "-o=json"])?)?;
    let mut names = images.iter().map(|image| string(&image["name"])).collect::<Result<Vec<_>>>()?;
    names.retain(|name| name.starts_with("localhost/") && name != e2e::IMAGE);
    Ok(names)
}

/// Deploys an image as those releases did, which marked it as temporary in the index.
fn deploy_imported(env: &TestEnv, app: &str, script: &str, flags: &[&str]) -> Result<()> {
    let archive = archive_with_script(env.directory(), script)?.display().to_string();
    let image = format!("localhost/{app}:{script}");
    env.run(&["admin", "image", "import", &archive, "--name", &image])?;
    env.run(&[&["deploy", &image, "--from=registry", "--name", app, "--port=80", "--no-wait"], flags].concat())?;
    let path = env.directory().join("state/images/v1/imported/index.json");
    let mut index: Value = serde_json::from_slice(&fs::read(&path)?)?;
    let mut temporary = index["temporary"].as_array().cloned().unwrap_or_default();
    let keys = index["images"].as_object().context("the index has no images")?.keys();
    temporary.extend(keys.filter(|key| key.starts_with(&image)).map(|key| json!(key)));
    index["temporary"] = temporary.into();
    let staged = env.directory().join("index.json");
    fs::write(&staged, index.to_string())?;
    Ok(fs::rename(staged, path)?)
}

#[test]
fn a_deployed_image_stays_for_its_releases_and_returns_from_a_backup() -> Result<()> {
    let directory = BackupDirectory::new()?;
    let flags = [&directory.flag(), "--backup-interval=0", LISTEN_FLAG];
    let env = TestEnv::with_mode(Mode::ChildProcess, &flags)?;
    let archive = |script: &str| anyhow::Ok(archive_with_script(env.directory(), script)?.display().to_string());
    env.run(&["admin", "image", "import", &archive("tool")?, "--name", OPERATORS_IMAGE])?;
    for (name, script) in [("shop", "first"), ("shop", "second"), ("blog", "only")] {
        deploy_imported(&env, name, script, &[])?;
    }
    env.run(&["deploy", &archive("pushed")?, "--name", "shop", "--no-wait"])?;
    let all = local_images(&env)?;
    ensure!(all.len() == 4, "{all:?}");
    let blog_image = all.iter().find(|name| name.contains("blog")).context("no image of the blog")?;
    let backup = back_up(&env)?;

    expect_error(env.run(&["admin", "image", "remove", blog_image]), "is needed by the Deployment blog")?;
    env.stop()?;
    expect_error(env.run(&["admin", "image", "remove", blog_image]), "is needed by the Deployment blog")?;
    env.start()?;

    env.run(&["cluster", "delete", "blog"])?;
    until("the removal of the blog's image", WAIT_TIMEOUT, || Ok(!local_images(&env)?.contains(blog_image)))?;
    assert_eq!(local_images(&env)?, all[1..]);
    env.run(&["cluster", "restore", "blog", "--in-place", "--backup", &backup])?;
    assert_eq!(local_images(&env)?, all);

    env.run(&["app", "rollback", "shop", "--to", "1", "--no-wait"])?;
    let shop = env.kubectl("shop")?.get("deployment/shop")?;
    assert_eq!(shop["spec"]["template"]["spec"]["containers"][0]["image"], "localhost/shop:first");

    env.run(&["admin", "image", "remove", "--force", blog_image])?;
    env.run(&["admin", "image", "remove", OPERATORS_IMAGE])?;
    env.root_kubectl().run_ok(&["delete", "clusters", "--all"])?;
    env.teardown()
}

#[test]
fn a_deleted_cluster_keeps_its_image_until_it_is_purged() -> Result<()> {
    let env = TestEnv::with_mode(Mode::ChildProcess, &[LISTEN_FLAG])?;
    for (name, volume) in [("shop", &["--volume", "/data"][..]), ("blog", &[])] {
        deploy_imported(&env, name, name, volume)?;
    }
    until("the volume", WAIT_TIMEOUT, || Ok(env.run(&["cluster", "get", "shop", "-o=json"])?.contains("shop-data")))?;
    env.run(&["cluster", "delete", "shop"])?;
    env.run(&["cluster", "delete", "blog"])?;
    until("the removal of the blog's image", WAIT_TIMEOUT, || Ok(local_images(&env)?.len() == 1))?;
    let shop_image = local_images(&env)?.remove(0);
    expect_error(env.run(&["admin", "image", "remove", &shop_image]), "is needed by the deleted cluster shop")?;

    env.run(&["cluster", "purge", "shop"])?;
    until("the removal of the shop's image", WAIT_TIMEOUT, || Ok(local_images(&env)?.is_empty()))?;
    env.teardown()
}
