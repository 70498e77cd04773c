//! `GET /usage` in `root`: the usage of all accounts in one month.

use crate::http_util::respond;
use crate::registry::Registry;
use crate::storage::meta;
use api::account::Month;
use apimachinery::status::ApiError;
use controller_runtime::Body;
use http::{Response, StatusCode};

pub(super) async fn serve(registry: &Registry, query: &str) -> Result<Response<Body>, ApiError> {
    let month = match query.split('&').find_map(|parameter| parameter.strip_prefix("month=")) {
        Some(text) => text.parse().map_err(ApiError::bad_request)?,
        None => Month::of(meta::now()),
    };
    let report = serde_json::to_value(registry.usage_report(month, None).await?).map_err(ApiError::internal)?;
    Ok(respond::json(StatusCode::OK, &report))
}
