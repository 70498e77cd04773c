//! The XRPC queries and procedures, and their input and output conventions.
//!
//! XRPC is the AT Protocol's HTTP convention. A *query* is a GET with URL parameters, a *procedure* is a POST with a
//! JSON body, and a *lexicon* is a method's schema.

pub(crate) mod account;
pub(crate) mod account_recovery;
pub(crate) mod apps;
pub(crate) mod clusters;
pub(crate) mod commands;
pub(crate) mod deploy;
pub(crate) mod device_login;
pub(crate) mod health;
mod input_errors;
mod input_value;
pub(crate) mod jobs;
pub(crate) mod kubeconfigs;
pub(crate) mod members;
pub(crate) mod objects;
pub(crate) mod operator;
pub(crate) mod requests;
pub(crate) mod tokens;
pub(crate) mod trust;
pub(crate) mod vms;

use self::input_errors::invalid_field;
use self::input_value::InputValue;
use crate::auth::Caller;
use crate::cluster::ClusterName;
use crate::service::Gateway;
use crate::{Error, Result};
use axum::body::{Body, HttpBody as _};
use bytes::Bytes;
use controller_runtime::{CallBudget, Reservation};
use http::request::Parts;
use http::{Method, header};
use jiff::Timestamp;
use serde::Deserialize;
use serde::de::DeserializeOwned;
use serde_json::Value;
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

/// An authenticated call.
pub(crate) struct Call {
    pub(crate) caller: Caller,
    pub(crate) input: Input,
}

/// A call of a method that needs no authentication.
pub(crate) struct AnonymousCall {
    pub(crate) gateway: Arc<Gateway>,
    pub(crate) address: IpAddr,
    pub(crate) input: Input,
}

/// The parameters of a query, or the body of a procedure.
pub(crate) enum Input {
    Query(String),
    Json(Bytes),
}

impl Input {
    pub(crate) fn query(parts: &Parts) -> Self {
        Self::Query(parts.uri.query().unwrap_or_default().to_owned())
    }

    /// Like [`Self::read`], and charges the body and its decoded form until the reservation is dropped.
    pub(crate) async fn read_charged(
        parts: &Parts,
        body: Body,
        max_bytes: usize,
        timeout: Duration,
        budget: &CallBudget,
    ) -> Result<(Self, Reservation)> {
        let mut reservation = budget.reservation();
        if parts.method == Method::POST {
            reservation.add_bytes(body.size_hint().upper().unwrap_or(u64::MAX).min(max_bytes as u64)).await?;
        }
        let input = Self::read(parts, body, max_bytes, timeout).await?;
        if let Self::Json(json) = &input {
            reservation.add_json(json).await?;
        }
        Ok((input, reservation))
    }

    #[expect(
        clippy::disallowed_methods,
        reason = "`read_charged` has reserved the body, or the call is anonymous and small"
    )]
    pub(crate) async fn read(parts: &Parts, body: Body, max_bytes: usize, timeout: Duration) -> Result<Self> {
        if parts.method != Method::POST {
            return Ok(Self::query(parts));
        }
        let bytes = tokio::time::timeout(timeout, axum::body::to_bytes(body, max_bytes))
            .await
            .map_err(|_| Error::invalid(format!("the request body did not arrive within {timeout:?}")))?
            .map_err(|_| {
                Error::invalid(format!("the request body is incomplete or larger than {} KiB", max_bytes >> 10))
            })?;
        if bytes.is_empty() {
            return Ok(Self::Json("{}".into()));
        }
        let media_type =
            parts.headers.get(header::CONTENT_TYPE).and_then(|value| value.to_str().ok()?.split(';').next());
        if !media_type.is_some_and(|media_type| media_type.trim().eq_ignore_ascii_case("application/json")) {
            return Err(Error::invalid("the Content-Type must be application/json"));
        }
        if !bytes.trim_ascii_start().starts_with(b"{") {
            return Err(Error::invalid("the request body must be a JSON object"));
        }
        Ok(Self::Json(bytes))
    }

    #[expect(
        clippy::disallowed_methods,
        reason = "`read_charged` has reserved the input, or the call is anonymous and small"
    )]
    pub(crate) fn parse<T: DeserializeOwned>(&self) -> Result<T> {
        let input = match self {
            Self::Query(query) => {
                InputValue::Query(url::form_urlencoded::parse(query.as_bytes()).into_owned().collect())
            }
            Self::Json(body) => InputValue::Json(serde_json::from_slice(body).map_err(Error::invalid)?),
        };
        serde_path_to_error::deserialize(input).map_err(invalid_field)
    }

    /// Parses the `name` field.
    pub(crate) fn cluster_name(&self) -> Result<ClusterName> {
        #[derive(Deserialize)]
        struct Named {
            name: ClusterName,
        }
        Ok(self.parse::<Named>()?.name)
    }
}

/// Removes an object's null fields, because a lexicon's optional fields cannot be null.
pub(crate) fn omit_nulls(mut object: Value) -> Value {
    if let Some(fields) = object.as_object_mut() {
        fields.retain(|_, value| !value.is_null());
    }
    object
}

/// Formats a lexicon `datetime`.
pub(crate) fn datetime(time: Timestamp) -> String {
    format!("{time:.3}")
}

/// Returns the elements of an array, or none for any other value.
fn elements(array: &Value) -> &[Value] {
    array.as_array().map_or(&[], Vec::as_slice)
}

/// Checks that a value is a single segment of a Kubernetes path, and percent-encodes it.
pub(crate) fn path_segment(field: &str, value: &str) -> Result<String> {
    if matches!(value, "" | "." | "..") || value.len() > 253 || value.contains(['/', '%']) {
        return Err(Error::invalid(format!("{field} is missing or is not a valid Kubernetes name")));
    }
    Ok(controller_runtime::encode(value).into_owned())
}
