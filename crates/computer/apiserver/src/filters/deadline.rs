//! Request timeouts.

use crate::request::RequestInfo;
use apimachinery::status::ApiError;
use std::time::Duration;

/// The request's `timeout` parameter, capped at `max`. A missing or zero value means `max`.
pub(crate) fn from_request(info: &RequestInfo, max: Duration) -> Result<Duration, ApiError> {
    let Some(requested) = info.query("timeout").filter(|requested| !requested.is_empty()) else { return Ok(max) };
    let Some(timeout) = cel::parse_duration(requested) else {
        let number = requested.bytes().all(|byte| byte.is_ascii_digit() || byte == b'.');
        let why = if number { "missing unit in" } else { "invalid" };
        return Err(ApiError::bad_request(format!(
            "invalid timeout specified in the request URL - time: {why} duration {requested:?}"
        )));
    };
    let timeout = Duration::try_from(timeout).unwrap_or_default();
    Ok(if timeout.is_zero() { max } else { timeout.min(max) })
}

/// Runs `work`, and fails with 504 if it does not finish in time.
pub(crate) async fn within<T>(time: Duration, work: impl Future<Output = Result<T, ApiError>>) -> Result<T, ApiError> {
    tokio::time::timeout(time, work).await.unwrap_or_else(|_| {
        let message = "Timeout: request did not complete within the allotted timeout";
        Err(ApiError::new(504, "Timeout", message).with_details(serde_json::json!({})))
    })
}

#[cfg(test)]
mod tests {

    use super::*;
    use crate::request::ClusterScope;

    const MAX: Duration = Duration::from_secs(60);

    fn parse(timeout: &str) -> Result<Duration, String> {
        let info = RequestInfo {
            cluster: ClusterScope::Every,
            verb: "get".into(),
            path: "/".into(),
            resource: None,
            query: vec![("timeout".into(), timeout.into())],
        };
        from_request(&info, MAX).map_err(|error| error.message)
    }

    #[test]
    fn clients_can_only_shorten_the_timeout() {
        for none in ["", "0", "0s", "-5s", "2m", "1000000h"] {
            assert_eq!(parse(none), Ok(MAX), "{none}");
        }
        assert_eq!(parse("1.5s"), Ok(Duration::from_millis(1500)));
        let error = |why| Err(format!("invalid timeout specified in the request URL - time: {why}"));
        assert_eq!(parse("5"), error(r#"missing unit in duration "5""#));
        assert_eq!(parse("soon"), error(r#"invalid duration "soon""#));
    }
}
