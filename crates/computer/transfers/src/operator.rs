//! Serves the operator's requests below `/clusters/root/transfers/`. The API server has authorized them.
//!
//! | Request | Parameters | Body | Response |
//! | --- | --- | --- | --- |
//! | `POST fork` | `source`, `name`, `stopped` | | `{"cluster": ...}` |
//! | `GET export` | `name` | | The archive |
//! | `POST import` | `name`, `stopped`, `defaultSettings` | The archive | `{"cluster": ...}` |
//! | `GET backup` | `id` | | The archive |
//! | `GET omissions` | `id` | | `{"omissions": [...]}`, the files that this backup lacks |
//! | `GET cluster-backups` | `cluster`, `at`, `deleted`, and `workspace` or `all` | | `{"backups": [...]}` |
//! | `POST purge` | `name`, `backup`, `workspace` | | `{"purged": [...]}` |
//! | `POST restore` | `source`, `sourceWorkspace`, `backup`, `workspace`, `name`, `stopped`, `defaultSettings`, `allowMissingVolumes`, `inPlace` | | `{"cluster": ..., "undoBackup": ...}` |
//! | `GET needed-images` | | | A user of each imported image that is needed, by its name or ID |
//! | `missing-files`, `missing-files/...` | | | See [`crate::missing_files::serve`] |
//! | `backups`, `backups/...` | | | See [`crate::backups::serve`] |
//!
//! `fork`, `import` and `restore` also take `access`, `outbound` and `suspendCronJobs`, and `fork` takes `expiresAt`.

use super::restore::{Requester, Restore, Selection};
use super::{Destination, Transfers};
use api::Cluster;
use api::access::AccessMode;
use api::account::{ROOT, is_account_id};
use api::outbound::Outbound;
use apimachinery::status::ApiError;
use apiserver::connect::ConnectHandler;
use apiserver::request::{RequestContext, RequestInfo};
use async_trait::async_trait;
use backup::stream::{ByteStream, StreamReader};
use controller_runtime::{Body, BoxError};
use futures_util::{StreamExt, TryStreamExt};
use gateway::{CopyOptions, RestoreRequest, SpecFilter};
use http::{Request, Response, header};
use http_body::Frame;
use http_body_util::{BodyExt, Full, StreamBody};
use serde_json::{Map, Value, json};

#[async_trait]
impl ConnectHandler for Transfers {
    async fn connect(
        &self,
        context: &RequestContext,
        _: Value,
        request: Request<Body>,
    ) -> Result<Response<Body>, ApiError> {
        let info = &context.info;
        let required = |name: &str| info.query(name).ok_or_else(|| ApiError::bad_request(format!("{name} is missing")));
        let is_set = |name: &str| info.query(name) == Some("true");
        match (info.verb.as_str(), info.path.as_str()) {
            ("post", "/transfers/fork") => {
                let source = self.operator_cluster(required("source")?).await?;
                let expires_at = info.query("expiresAt").map(str::parse).transpose();
                let mut options = copy_options(info)?;
                options.expires_at =
                    expires_at.map_err(|_| ApiError::bad_request("expiresAt must be a time in RFC 3339"))?;
                created(&self.fork(&source, required("name")?, options).await?)
            }
            ("get", "/transfers/export") => {
                download(self.export(&self.operator_cluster(required("name")?).await?).await?)
            }
            ("post", "/transfers/import") => {
                let input =
                    StreamReader::new(request.into_body().into_data_stream().map_err(std::io::Error::other).boxed());
                let name = required("name")?.to_owned();
                let destination = Destination { workspace: ROOT.to_owned(), name, options: copy_options(info)? };
                created(&self.import(destination, spec_filter(is_set("defaultSettings")), input).await?)
            }
            ("get", "/transfers/cluster-backups") => {
                let workspace = (!is_set("all")).then(|| info.query("workspace").unwrap_or(ROOT));
                if let Some(time) = info.query("at") {
                    let time = time.parse().map_err(|_| ApiError::bad_request("at must be a time in RFC 3339"))?;
                    let found =
                        self.cluster_at(Requester::Operator, workspace.unwrap_or(ROOT), required("cluster")?, time);
                    return json_response(&json!({"backups": [found.await?]}));
                }
                let selection = Selection { workspace, name: info.query("cluster") };
                if is_set("deleted") {
                    return json_response(&json!({"backups": self.list_deleted(selection).await?}));
                }
                json_response(&json!({"backups": self.cluster_backups(Requester::Operator, selection).await?}))
            }
            ("post", "/transfers/purge") => {
                let workspace = info.query("workspace").unwrap_or(ROOT);
                let purged = self.purge_deleted(workspace, required("name")?, info.query("backup")).await?;
                json_response(&json!({"purged": purged}))
            }
            ("post", "/transfers/restore") => {
                let optional = |name: &str| info.query(name).map(str::to_owned);
                let workspace = optional("workspace").unwrap_or_else(|| ROOT.to_owned());
                if workspace != ROOT && !is_account_id(&workspace) {
                    return Err(ApiError::bad_request("workspace must be root or the ID of an account"));
                }
                let options = copy_options(info)?;
                let request = RestoreRequest {
                    source: required("source")?.to_owned(),
                    backup: optional("backup"),
                    name: optional("name"),
                    stopped: options.stopped,
                    access: options.access,
                    outbound: options.outbound,
                    suspend_cron_jobs: options.suspend_cron_jobs,
                    allow_missing_volumes: is_set("allowMissingVolumes"),
                };
                let source_workspace = optional("sourceWorkspace").unwrap_or_else(|| workspace.clone());
                let filter = spec_filter(is_set("defaultSettings"));
                let restore = Restore { requester: Requester::Operator, source_workspace, workspace, request, filter };
                if is_set("inPlace") {
                    return json_response(&json!(self.restore_in_place(restore).await?));
                }
                created(&self.restore(restore).await?)
            }
            ("get", "/transfers/backup") => download(self.backup(info.query("id")).await?),
            ("get", "/transfers/omissions") => match self.backup_omissions.get(required("id")?) {
                Some(omissions) => json_response(&json!({"omissions": omissions})),
                None => Err(ApiError::bad_request("the server no longer knows this backup")),
            },
            ("get", "/transfers/needed-images") => {
                json_response(&json!(self.needed_imported_images().await.map_err(ApiError::internal)?))
            }
            (_, path) if path.starts_with("/transfers/backups") => {
                json_response(&crate::backups::serve(self.backups.clone(), &**self.registry.store(), info).await?)
            }
            (_, path) if path.starts_with("/transfers/missing-files") => {
                json_response(&crate::missing_files::serve(&self.inventory, info).await?)
            }
            _ => Err(ApiError::no_such_path()),
        }
    }
}

impl Transfers {
    async fn operator_cluster(&self, name: &str) -> Result<Cluster, ApiError> {
        self.find_cluster(ROOT, name).await?.ok_or_else(|| ApiError::not_found(api::GROUP, "clusters", name))
    }
}

fn copy_options(info: &RequestInfo) -> Result<CopyOptions, ApiError> {
    let access = info.query("access").map(str::parse::<AccessMode>).transpose();
    let outbound = info.query("outbound").map(str::parse::<Outbound>).transpose();
    Ok(CopyOptions {
        outbound: outbound.map_err(|detail| ApiError::bad_request(format!("outbound {detail}")))?,
        access: access.map_err(|detail| ApiError::bad_request(format!("access {detail}")))?,
        stopped: info.query("stopped") == Some("true"),
        suspend_cron_jobs: info.query("suspendCronJobs").map(|value| value != "false"),
        ..CopyOptions::default()
    })
}

/// Keeps or drops the settings of a copy. The operator may choose any.
fn spec_filter(default_settings: bool) -> SpecFilter {
    Box::new(move |spec| Ok(if default_settings { Map::new() } else { spec }))
}

fn created(cluster: &Cluster) -> Result<Response<Body>, ApiError> {
    json_response(&json!({"cluster": cluster}))
}

fn json_response(value: &Value) -> Result<Response<Body>, ApiError> {
    let body = Full::from(value.to_string()).map_err(|never| match never {}).boxed_unsync();
    Response::builder().header(header::CONTENT_TYPE, "application/json").body(body).map_err(ApiError::internal)
}

fn download(archive: ByteStream) -> Result<Response<Body>, ApiError> {
    let body = Body::new(StreamBody::new(archive.map_ok(Frame::data).map_err(BoxError::from)));
    Response::builder().header(header::CONTENT_TYPE, backup::archive::MEDIA_TYPE).body(body).map_err(ApiError::internal)
}
