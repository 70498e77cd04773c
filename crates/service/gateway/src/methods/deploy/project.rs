//! The method that deploys a project.

use super::{Run, Work, check_short_name_of_token, may_move_short_names, resolve_image};
use crate::Result;
use crate::auth::Caller;
use crate::cluster::ClusterName;
use crate::methods::{Call, Input, apps};
use api::Cluster;
use controller_runtime::Client;
use deploy::project::{DeployedProject, Image, Plan, Project, Service};
use deploy::{ClusterSettings, Settings};
use serde::Deserialize;
use serde_json::{Value, json};

/// The plan, the objects and the output each hold the parts of a service again, and the objects have more fields.
const INPUT_COPIES: usize = 6;

/// `deployProject`.
pub(crate) async fn deploy(Call { caller, input }: Call) -> Result<Value> {
    #[derive(Deserialize)]
    #[serde(rename_all = "camelCase")]
    struct Request {
        cluster: ClusterName,
        #[serde(default)]
        dry_run: bool,
    }
    let mut reservation = caller.budget.reservation();
    if let Input::Json(body) = &input {
        for _ in 0..INPUT_COPIES {
            reservation.add_json(body).await?;
        }
    }
    let Request { cluster, dry_run } = input.parse()?;
    let cluster_settings: ClusterSettings = input.parse()?;
    let mut project: Project = input.parse()?;
    project.author = Some(apps::author(&caller));
    let cluster_name = cluster.to_string();
    let existing = caller.find_cluster(&cluster_name).await?;
    cluster_settings.validate(&cluster_name, existing.as_ref())?;
    let plan = Plan::new(&project)?;
    if !dry_run {
        plan.check_images()?;
    }
    if caller.permissions().is_some() {
        for settings in plan.services() {
            check_short_name_of_token(settings, &cluster_name, existing.as_ref())?;
        }
    }
    let run = Run { caller: &caller, cluster_name: &cluster_name, cluster_settings, work: plan, dry_run };
    let outcome = if existing.is_some() { run.update().await? } else { run.create().await? };
    let mut deployed = outcome.output;
    deployed.cluster_created = outcome.cluster_created;
    deployed.expires_at = outcome.expires_at;
    deployed.warnings.extend(outcome.warning);
    for result in &mut deployed.services {
        if let Some(service) = project.services.iter().find(|service| service.name == result.name)
            && service.image.reference.is_empty()
        {
            result.registry_image = find_in_registry(&caller, service).await?;
        }
    }
    Ok(json!(deployed))
}

async fn find_in_registry(caller: &Caller, service: &Service) -> Result<Option<Image>> {
    let mut settings = Settings::default();
    settings.image.clone_from(&service.image.name);
    settings.architecture = service.architecture;
    // A missing tag of the account's own repository must not select a stranger's image on Docker Hub.
    let is_official_name = !settings.image.contains('/');
    resolve_image(caller, &mut settings, is_official_name).await?;
    let Some(defaults) = settings.image_defaults else { return Ok(None) };
    Ok(Some(Image { name: service.image.name.clone(), reference: settings.image, id: None, defaults: Some(defaults) }))
}

impl Work for Plan {
    type Output = DeployedProject;

    fn released(output: &DeployedProject) -> Vec<&Value> {
        let is_changed =
            |name: &Value| output.services.iter().any(|service| service.changed && *name == service.name.as_str());
        let deployments = output.objects.iter().filter(|object| object["kind"] == "Deployment");
        deployments.filter(|deployment| is_changed(&deployment["metadata"]["name"])).collect()
    }

    async fn preview_new(&self, source: Option<&Client>, cluster_name: &str) -> Result<DeployedProject> {
        Ok(self.preview(source, &deploy::new_cluster(cluster_name)).await?)
    }

    async fn write(&self, caller: &Caller, cluster: &Cluster, dry_run: bool) -> Result<DeployedProject> {
        let client = caller.client_of(cluster);
        if dry_run {
            return Ok(self.preview(Some(&client), cluster).await?);
        }
        Ok(self.deploy(&caller.workspace(), &client, cluster, may_move_short_names(caller)).await?)
    }
}
