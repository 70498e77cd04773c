//! Creates or updates the CustomResourceDefinitions of the program's kinds at startup.

use crate::{Error, Object, Spec, schema};
use apimachinery::status::ApiError;
use controller_runtime::{ApiKind, Client, ClientError, ListOptions, encode};
use http_body_util::BodyExt as _;
use k8s_openapi::apiextensions_apiserver::pkg::apis::apiextensions::v1::CustomResourceDefinition;
use serde::Deserialize as _;
use serde_json::Value;
use std::collections::HashSet;
use std::time::Duration;
use tokio::time::Instant;

const APPLY_QUERY: &str = "fieldManager=control-plane&force=true&fieldValidation=Strict";
/// How long to wait for a CRD whose deletion was interrupted by the previous shutdown.
const DELETION_TIMEOUT: Duration = Duration::from_secs(10);
const DELETION_POLL_INTERVAL: Duration = Duration::from_millis(100);

/// Checks that a Rust type can deserialize an object.
type Decode = fn(&Value) -> Result<(), serde_json::Error>;

/// One CRD to register.
pub(crate) struct Registration {
    pub(crate) name: String,
    crd: Value,
    /// Set if the CRD was generated from a Rust type.
    typed: Option<(ApiKind, Decode)>,
}

impl Registration {
    pub(crate) fn from_type<S: Spec>() -> Result<Self, Error> {
        let kind = ApiKind::of::<Object<S>>();
        let name = kind.qualified();
        let crd = schema::crd::<S>().map_err(|reason| Error::InvalidKind { name: name.clone(), reason })?;
        let decode: Decode = |object| Object::<S>::deserialize(object).map(drop);
        Ok(Self { name, crd, typed: Some((kind, decode)) })
    }

    /// Parses JSON, or YAML with any number of documents.
    pub(crate) fn from_manifest(manifest: &str) -> Result<Vec<Self>, Error> {
        let mut registrations = Vec::new();
        for (document, number) in yaml_serde::Deserializer::from_str(manifest).zip(1..) {
            let invalid = |reason: &str| Error::Manifest(format!("document {number}: {reason}"));
            let crd = Value::deserialize(document).map_err(|error| invalid(&error.to_string()))?;
            if crd.is_null() {
                continue;
            }
            if crd["apiVersion"] != "apiextensions.k8s.io/v1" || crd["kind"] != "CustomResourceDefinition" {
                return Err(invalid("expected a CustomResourceDefinition of apiextensions.k8s.io/v1"));
            }
            let name = crd["metadata"]["name"].as_str().filter(|name| !name.is_empty());
            let name = name.ok_or_else(|| invalid("metadata.name is missing"))?.to_owned();
            registrations.push(Self { name, crd, typed: None });
        }
        if registrations.is_empty() { Err(Error::Manifest("it is empty".to_owned())) } else { Ok(registrations) }
    }

    fn invalid(&self, reason: &str) -> Error {
        Error::InvalidKind { name: self.name.clone(), reason: reason.to_owned() }
    }

    /// Returns the stored CRD. If it is being deleted, waits for that to finish, so that it can be created again.
    async fn stored_crd(&self, client: &Client) -> Result<Option<Value>, Error> {
        let deadline = Instant::now() + DELETION_TIMEOUT;
        let crds = client.dynamic(ApiKind::of::<CustomResourceDefinition>());
        loop {
            let stored = crds.get("", &self.name).await.map_err(|error| Error::from_crd_request(&self.name, error))?;
            // After the deadline, objects are waiting for their finalizers. The program has to start to remove those.
            if stored.as_ref().is_none_or(|crd| crd["metadata"]["deletionTimestamp"].is_null()) {
                return Ok(stored);
            } else if Instant::now() > deadline {
                tracing::warn!(crd = self.name, "the CRD is being deleted; the next start creates it again");
                return Ok(stored);
            }
            tokio::time::sleep(DELETION_POLL_INTERVAL).await;
        }
    }

    /// Sends a server-side apply request, and returns the resulting CRD.
    async fn apply(&self, client: &Client, query: &str) -> Result<Value, Error> {
        let path = format!("{}/{}?{query}", ApiKind::of::<CustomResourceDefinition>().path(""), encode(&self.name));
        let request =
            client.raw(http::Method::PATCH, &path, "application/apply-patch+yaml", self.crd.to_string().into());
        let body = request.await.map_err(Error::internal)?.into_body().collect().await.map_err(Error::Internal)?;
        let body: Value = serde_json::from_slice(&body.to_bytes()).map_err(Error::internal)?;
        match ApiError::from_status(&body) {
            Some(rejection) => Err(Error::from_crd_request(&self.name, ClientError::Api(rejection))),
            None => Ok(body),
        }
    }

    /// Validates the CRD without storing it.
    async fn check(&self, client: &Client) -> Result<(), Error> {
        let stored = self.stored_crd(client).await?;
        let updated = self.apply(client, &format!("{APPLY_QUERY}&dryRun=All")).await?;
        // Objects are checked only when the schema changes. Otherwise, a client could prevent every later start with an
        // object that satisfies the schema but not the Rust type.
        let has_changed = stored.is_some_and(|stored| stored["spec"]["versions"] != updated["spec"]["versions"]);
        let Some((kind, decode)) = self.typed.as_ref().filter(|_| has_changed) else { return Ok(()) };
        let objects = client.dynamic(kind.clone()).list("", &ListOptions::default()).await;
        for object in objects.map_err(|error| Error::from_crd_request(&self.name, error))? {
            decode(&object).map_err(|source| {
                let parts = ["namespace", "name"].into_iter().filter_map(|field| object["metadata"][field].as_str());
                Error::IncompatibleKind { kind: self.name.clone(), object: parts.collect::<Vec<_>>().join("/"), source }
            })?;
        }
        Ok(())
    }
}

/// Checks all CRDs and then stores them. The server serves a kind as soon as its CRD is stored.
pub(crate) async fn register(client: &Client, registrations: &[Registration]) -> Result<(), Error> {
    let mut names = HashSet::new();
    for registration in registrations {
        if !names.insert(&registration.name) {
            return Err(registration.invalid("it is registered twice; for several versions, use one CRD manifest"));
        }
        registration.check(client).await?;
    }
    for registration in registrations {
        let crd = registration.apply(client, APPLY_QUERY).await?;
        let mut conditions = crd["status"]["conditions"].as_array().into_iter().flatten();
        let is_conflict = |condition: &&Value| condition["type"] == "NamesAccepted" && condition["status"] == "False";
        if let Some(conflict) = conditions.find(is_conflict) {
            return Err(registration.invalid(conflict["message"].as_str().unwrap_or("its names are already in use")));
        }
    }
    Ok(())
}
