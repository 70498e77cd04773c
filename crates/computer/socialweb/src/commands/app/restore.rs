//! `app restore`: restores an app's cluster in place, and waits until the app answers.

use crate::arguments::ClusterRestoreOptions;
use crate::arguments::app::AppRestoreOptions;
use crate::commands::cluster::{restore_from_backup, wake_and_wait};
use crate::commands::deploy::{Target, Wait};
use crate::output::Format;
use crate::remote::printable;
use anyhow::{Context, Result, ensure};
use serde_json::json;

pub(super) async fn run(target: &Target, output: Format, options: &AppRestoreOptions) -> Result<()> {
    let name = &options.name;
    let cluster = &target.cluster;
    let backend = &target.backend;
    if !options.all_apps && backend.find(cluster).await?.is_some() {
        let apps = target.list_apps().await?;
        let app = target.find_app(name).await?.with_context(|| {
            format!(
                "the cluster {cluster} has no app {name:?} now; pass --all-apps to restore the whole cluster anyway"
            )
        })?;
        let mut others: Vec<String> = apps.into_iter().map(|app| app.name).filter(|other| other != name).collect();
        if others.is_empty() && app.other_volumes > 0 {
            others.push(format!("volumes that {name} does not mount"));
        }
        ensure!(
            others.is_empty(),
            "the cluster {cluster} also has {}, whose data a restore replaces too; pass --all-apps, or restore a copy \
             with `cluster restore {cluster} --as NAME`",
            printable(&others.join(", "))
        );
    }
    let restore = ClusterRestoreOptions {
        name: cluster.clone(),
        backup: options.backup.clone(),
        at: options.at,
        in_place: true,
        ..ClusterRestoreOptions::default()
    };
    let (restored, summary) = restore_from_backup(backend, restore).await?;
    eprintln!("{summary}");
    let serve = async {
        let details = target.find_app(name).await?.with_context(|| format!("the backup has no app {name:?}"))?;
        wake_and_wait(backend, cluster).await?;
        let mut names = vec![name.clone()];
        if details.app.project.is_some() {
            let services =
                target.list_apps().await?.into_iter().filter(|app| app.project.is_some() && app.name != *name);
            names.extend(services.filter(|app| app.replicas > 0 && app.failure.is_none()).map(|app| app.name));
        }
        for name in &names {
            let deployed_at = target.rollout(name).await?.deployed_at.unwrap_or_default();
            Wait { target, name, deployed_at: &deployed_at, flags: &options.wait }.run_until_app_serves().await?;
        }
        anyhow::Ok(target.rollout(name).await?.url)
    };
    let url = serve.await.with_context(|| format!("the cluster is restored, but {name} does not serve"))?;
    let result = json!({"cluster": cluster, "name": name, "url": url, "undoBackup": restored.undo_backup});
    output.print(&result, || printable(&url.clone().unwrap_or_else(|| format!("{name} is ready"))))
}
