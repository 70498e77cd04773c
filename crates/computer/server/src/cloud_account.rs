//! Opens the operator's cloud account, and serves its VMs and costs to the operator.

use crate::config::CloudConfig;
use anyhow::{Context, Result, anyhow, ensure};
use api::account::Month;
use apimachinery::status::ApiError;
use apiserver::connect::ConnectHandler;
use apiserver::request::RequestContext;
use async_trait::async_trait;
use cloud::Cloud;
use controller_runtime::Body;
use http::{Request, Response, header};
use http_body_util::{BodyExt, Full};
use serde_json::{Value, json};
use server_base::findings::{Checks, Finding};
use server_base::stores::Storage;
use std::sync::Arc;
use store::Store;
use store::keys::KeyKind;
use vault::Expected;

pub(crate) const CHECK: &str = "cloud";

/// A cloud's driver with its token.
#[derive(Clone)]
pub(crate) struct CloudAccount {
    pub(crate) config: Arc<CloudConfig>,
    pub(crate) driver: Arc<dyn Cloud>,
}

/// Returns `None` without `config`. An outage of the cloud does not keep the server from starting.
pub(crate) async fn open(
    config: Option<&CloudConfig>,
    has_volumes: bool,
    storage: &Storage,
    server: &apiserver::Server,
    checks: &Checks,
) -> Result<Option<CloudAccount>> {
    let account = match config {
        Some(config) => {
            checks.register(CHECK, || async { vec![unchecked()] });
            Some(open_configured(config, storage).await?)
        }
        None => {
            report_stranded_vms(storage.store.clone(), checks).await;
            None
        }
    };
    let driver = account.as_ref().map(|account| account.driver.clone());
    server.serve_cloud_report(Arc::new(Report { driver, store: storage.store.clone(), has_volumes }));
    Ok(account)
}

/// The finding while the provider does not run.
pub(crate) fn unchecked() -> Finding {
    Finding::unknown(CHECK, "the cloud is not checked yet, because the controllers are starting", "run `doctor` again")
}

async fn open_configured(config: &CloudConfig, storage: &Storage) -> Result<CloudAccount> {
    ensure!(
        !transfers::backups::is_drill(&*storage.store).await?,
        "this server is a drill copy, which must not create or delete the original's VMs. Start it without --cloud"
    );
    let token = load_token(config, storage).await?;
    let driver = config.driver.open(token).map_err(|error| anyhow!(error))?;
    let server_id = cloud::prepare(&*storage.store, config.driver.driver).await?;
    tracing::info!(server_id, cloud = config.driver.driver.as_str(), "clusters can run their nodes in the cloud");
    Ok(CloudAccount { config: Arc::new(config.clone()), driver })
}

/// Stores the configured token, or else reads the stored one. Each driver has its own, so that no token goes to another
/// vendor.
async fn load_token(config: &CloudConfig, storage: &Storage) -> Result<Option<compute_api::Secret>> {
    let vault = &storage.vault;
    let path = format!("{}tokens/{}", KeyKind::CloudSecret.vault_path(), config.driver.driver.as_str());
    let stored = vault.get(&path).await.context("cannot read the cloud's token from the vault")?;
    let stored = stored.and_then(|stored| cloud::parse_token(stored.value.expose()).ok());
    let Some(token) = &config.token else { return Ok(stored) };
    if stored.as_ref() != Some(token) {
        if let Some(stored) = stored {
            let earlier = config.driver.open(Some(stored)).map_err(|error| anyhow!(error))?;
            let new = config.driver.open(Some(token.clone())).map_err(|error| anyhow!(error))?;
            cloud::check_token_change(&*storage.store, &*earlier, &*new).await?;
        }
        let written = vault.put(&path, token.expose().as_bytes(), Expected::Any).await;
        written.context("cannot store the cloud's token in the vault")?;
    }
    Ok(Some(token.clone()))
}

async fn report_stranded_vms(store: Arc<dyn Store>, checks: &Checks) {
    for finding in find_stranded_vms(store.clone()).await {
        tracing::error!("{}; {}", finding.message, finding.fix.unwrap_or_default());
    }
    checks.register(CHECK, move || find_stranded_vms(store.clone()));
}

async fn find_stranded_vms(store: Arc<dyn Store>) -> Vec<Finding> {
    match cloud::stranded(&*store).await {
        Ok(None) => Vec::new(),
        Ok(Some(cloud::Stranded { driver, count, .. })) => {
            let message = format!("{count} cloud VM(s) may still be billed, but the server runs without --cloud");
            vec![Finding::error(CHECK, message, format!("start it with --cloud {driver}, which deletes them"))]
        }
        Err(error) => vec![Finding::error(CHECK, error.to_string(), "check the store")],
    }
}

/// Serves `GET /clusters/root/cloud`, which lists the VMs, or with `?costs=MONTH` the costs of that month.
/// `?settings` describes the server without calling the cloud. The API server has authorized the request.
struct Report {
    driver: Option<Arc<dyn Cloud>>,
    store: Arc<dyn Store>,
    has_volumes: bool,
}

impl Report {
    async fn build(&self, query: &str) -> Result<Value, ApiError> {
        if let Some(month) = query.strip_prefix("costs=") {
            let month: Month = month.parse().map_err(ApiError::bad_request)?;
            return Ok(json!(cloud::costs::of_month(&*self.store, month).await.map_err(ApiError::internal)?));
        }
        let driver = self.driver.as_ref().ok_or_else(|| ApiError::bad_request("the server runs without --cloud"))?;
        if query == "settings" {
            return Ok(json!({"hasVolumes": self.has_volumes}));
        }
        let inventory = cloud::inventory(&**driver, Some(&*self.store)).await;
        Ok(json!(inventory.map_err(|error| ApiError::new(424, "FailedDependency", error.to_string()))?))
    }
}

#[async_trait]
impl ConnectHandler for Report {
    async fn connect(&self, _: &RequestContext, _: Value, request: Request<Body>) -> Result<Response<Body>, ApiError> {
        let query = request.uri().query().unwrap_or_default().to_owned();
        let json = self.build(&query).await?.to_string();
        let body = Full::from(json).map_err(|never| match never {}).boxed_unsync();
        Response::builder().header(header::CONTENT_TYPE, "application/json").body(body).map_err(ApiError::internal)
    }
}
