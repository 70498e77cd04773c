//! The methods that deploy an image, and report its rollout.

use super::Call;
use crate::auth::Caller;
use crate::cluster::ClusterName;
use crate::registry::pinning;
use crate::{Error, ErrorKind, Result};
use api::Cluster;
use deploy::{Rollout, Settings};
use serde::Deserialize;
use serde_json::{Value, json};

/// `deployImage`.
pub(crate) async fn deploy_image(Call { caller, input }: Call) -> Result<Value> {
    #[derive(Deserialize)]
    #[serde(rename_all = "camelCase")]
    struct Target {
        cluster: Option<ClusterName>,
        #[serde(default)]
        dry_run: bool,
    }
    let (Target { cluster, dry_run }, mut settings): (_, Settings) = (input.parse()?, input.parse()?);
    if settings.name.is_empty() {
        settings.name = deploy::default_name(&settings.image).unwrap_or_default();
    }
    settings.validate()?;
    match pinning::pin(&caller, &settings.image).await {
        // A client makes a dry run before it pushes the image.
        Err(error) if dry_run && error.kind == ErrorKind::InvalidRequest => {}
        image => settings.image = image?,
    }
    let cluster_name = cluster.as_deref().unwrap_or(&settings.name);
    let is_missing = caller.workspace().get::<Cluster>("", cluster_name).await?.is_none();
    if is_missing {
        // Settings that a first run cannot use must not leave an empty cluster.
        let preview = deploy::preview_in_new_cluster(cluster_name, &settings)?;
        if dry_run {
            return Ok(json!(preview));
        }
        create_cluster(&caller, cluster_name).await?;
    }
    let cluster = caller.ready_cluster(cluster_name).await?;
    let mut deployed = deploy::deploy(&caller.client_of(&cluster), &cluster, &settings, dry_run).await?;
    deployed.cluster_created = is_missing;
    Ok(json!(deployed))
}

async fn create_cluster(caller: &Caller, name: &str) -> Result<()> {
    match caller.workspace().create(&deploy::new_cluster(name)).await {
        Err(error) if !error.is_already_exists() => Err(error.into()),
        _ => Ok(()),
    }
}

/// `getRollout`.
pub(crate) async fn get_rollout(Call { caller, input }: Call) -> Result<Value> {
    #[derive(Deserialize)]
    struct Target {
        cluster: ClusterName,
        name: String,
    }
    let Target { cluster, name } = input.parse()?;
    let cluster = caller.ready_cluster(&cluster).await?;
    Ok(json!(Rollout::read(&caller.client_of(&cluster), &cluster, &name).await?))
}

impl From<deploy::Error> for Error {
    fn from(error: deploy::Error) -> Self {
        match error {
            deploy::Error::Client(error) => error.into(),
            deploy::Error::Conflict(_) => ErrorKind::Conflict.with(error),
            deploy::Error::NotFound(_) => ErrorKind::NotFound.with(error),
            _ => Self::invalid(error),
        }
    }
}
