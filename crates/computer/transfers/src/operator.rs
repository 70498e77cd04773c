//! Serves the requests of the `admin` commands below `/clusters/root/transfers/`. The API server has authorized them.
//!
//! | Request | Parameters | Response |
//! | --- | --- | --- |
//! | `GET backup` | `id` | The archive |
//! | `GET omissions` | `id` | `{"omissions": [...]}`, the files that this backup lacks |
//! | `GET needed-images` | | A user of each imported image that is needed, by its name or ID |
//! | `missing-files`, `missing-files/...` | | See [`crate::missing_files::serve`] |
//! | `backups`, `backups/...` | | See [`crate::backups::serve`] |

use super::Transfers;
use apimachinery::status::ApiError;
use apiserver::connect::ConnectHandler;
use apiserver::request::RequestContext;
use async_trait::async_trait;
use backup::stream::ByteStream;
use controller_runtime::{Body, BoxError};
use futures_util::TryStreamExt;
use http::{Request, Response, header};
use http_body::Frame;
use http_body_util::{BodyExt, Full, StreamBody};
use serde_json::{Value, json};

#[async_trait]
impl ConnectHandler for Transfers {
    async fn connect(&self, context: &RequestContext, _: Value, _: Request<Body>) -> Result<Response<Body>, ApiError> {
        let info = &context.info;
        let required = |name: &str| info.query(name).ok_or_else(|| ApiError::bad_request(format!("{name} is missing")));
        match (info.verb.as_str(), info.path.as_str()) {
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

fn json_response(value: &Value) -> Result<Response<Body>, ApiError> {
    let body = Full::from(value.to_string()).map_err(|never| match never {}).boxed_unsync();
    Response::builder().header(header::CONTENT_TYPE, "application/json").body(body).map_err(ApiError::internal)
}

fn download(archive: ByteStream) -> Result<Response<Body>, ApiError> {
    let body = Body::new(StreamBody::new(archive.map_ok(Frame::data).map_err(BoxError::from)));
    Response::builder().header(header::CONTENT_TYPE, backup::archive::MEDIA_TYPE).body(body).map_err(ApiError::internal)
}
