//! Parses the URL of an APIExport's virtual workspace: `/services/apiexport/<provider>/<export>/clusters/<consumer>`.
//!
//! The filters treat such a request as one to the *provider*, the logical cluster that contains the APIExport. Its
//! [`RequestInfo::path`] keeps the whole prefix, from which [`ExportPath`] is read.

use super::{ParsedRequest, decode_segments};
use crate::request::RequestInfo;
use apimachinery::status::ApiError;
use http::{Method, Uri};

const PREFIX: &str = "/services/apiexport/";

/// The parts of a path in a virtual workspace.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct ExportPath<'a> {
    pub(crate) export: &'a str,
    /// The name of a logical cluster that binds the export, or `None` for all of them.
    pub(crate) consumer: Option<&'a str>,
    /// The path up to and including the consumer.
    pub(crate) prefix: &'a str,
    /// The remainder, such as `/api/v1/secrets`.
    pub(crate) api_path: &'a str,
}

impl<'a> ExportPath<'a> {
    pub(crate) fn of(info: &'a RequestInfo) -> Option<Self> {
        Self::split(&info.path)
    }

    fn split(path: &'a str) -> Option<Self> {
        let mut segments = path.strip_prefix(PREFIX)?.splitn(5, '/').skip(1);
        let (export, clusters, consumer) = (segments.next()?, segments.next()?, segments.next()?);
        let (prefix, api_path) = path.split_at(path.len() - segments.next().map_or(0, |rest| rest.len() + 1));
        (clusters == "clusters").then_some(Self {
            export,
            consumer: Some(consumer).filter(|name| *name != "*"),
            prefix,
            api_path,
        })
    }
}

/// Returns `None` if the request is not for a virtual workspace.
pub(super) fn parse(method: &Method, uri: &Uri) -> Result<Option<ParsedRequest>, ApiError> {
    let Some(ExportPath { prefix, api_path, .. }) = ExportPath::split(uri.path()) else { return Ok(None) };
    let provider = prefix[PREFIX.len()..].split('/').next().unwrap_or_default();
    let rewritten = format!("/clusters/{provider}{api_path}?{}", uri.query().unwrap_or_default());
    let mut parsed = super::parse(method, &rewritten.parse().map_err(|_| ApiError::no_such_path())?)?;
    parsed.path = format!("/{}{}", decode_segments(prefix)?.join("/"), parsed.path);
    parsed.node = None;
    Ok(Some(parsed))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::request::{ClusterScope, parse};

    #[test]
    fn the_request_addresses_the_provider() {
        let uri = "/services/apiexport/root:shop/shirts/clusters/%2A/api/v1/secrets?watch=1".parse().unwrap();
        let info = parse(&Method::GET, &uri).unwrap().resolve("root");
        assert_eq!((&info.cluster, info.verb.as_str()), (&ClusterScope::One("root:shop".into()), "watch"));
        let prefix = "/services/apiexport/root:shop/shirts/clusters/*";
        let expected = ExportPath { export: "shirts", consumer: None, prefix, api_path: "/api/v1/secrets" };
        assert_eq!(ExportPath::of(&info), Some(expected));
    }
}
