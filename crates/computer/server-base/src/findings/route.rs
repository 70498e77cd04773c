//! The route through which the operator runs the checks of a server.

use super::{Checks, Report};
use apimachinery::status::ApiError;
use apiserver::connect::ConnectHandler;
use apiserver::request::RequestContext;
use async_trait::async_trait;
use controller_runtime::Body;
use http::{Request, Response, header};
use http_body_util::{BodyExt, Full};
use runtime::TaskSet;
use serde_json::Value;
use std::sync::{Arc, Weak};

impl Checks {
    /// Serves the checks until `tasks` shuts down.
    pub fn serve(&self, server: &apiserver::Server, tasks: &mut TaskSet) {
        // A check may hold the API server, so the task set owns the checks, and the API server does not.
        let checks = Arc::new(self.clone());
        server.serve_doctor(Arc::new(Route(Arc::downgrade(&checks))));
        tasks.on_shutdown("doctor route", async move { drop(checks) });
    }
}

/// Serves `GET /clusters/root/doctor`. The API server has authorized the request.
struct Route(Weak<Checks>);

#[async_trait]
impl ConnectHandler for Route {
    async fn connect(&self, _: &RequestContext, _: Value, _: Request<Body>) -> Result<Response<Body>, ApiError> {
        let checks = self.0.upgrade().ok_or_else(|| ApiError::unavailable("the server is stopping"))?;
        let json = serde_json::to_vec(&Report::new(checks.run().await)).map_err(ApiError::internal)?;
        let body = Full::from(json).map_err(|never| match never {}).boxed_unsync();
        Response::builder().header(header::CONTENT_TYPE, "application/json").body(body).map_err(ApiError::internal)
    }
}
