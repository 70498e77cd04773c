//! Request timeouts.

use crate::request::RequestInfo;
use apimachinery::status::ApiError;
use std::time::Duration;

/// The request's `timeout` parameter, capped at `max_timeout`. A missing or zero value means `max_timeout`.
pub(crate) fn from_request(info: &RequestInfo, max_timeout: Duration) -> Result<Duration, ApiError> {
    let Some(requested) = info.query("timeout").filter(|requested| !requested.is_empty()) else {
        return Ok(max_timeout);
    };
    let Some(timeout) = cel::parse_duration(requested) else {
        let lacks_unit = requested.bytes().all(|byte| byte.is_ascii_digit() || byte == b'.');
        let message = if lacks_unit { "missing unit in" } else { "invalid" };
        return Err(ApiError::bad_request(format!(
            "invalid timeout specified in the request URL - time: {message} duration {requested:?}"
        )));
    };
    let timeout = Duration::try_from(timeout).unwrap_or_default();
    Ok(if timeout.is_zero() { max_timeout } else { timeout.min(max_timeout) })
}

/// Runs `work`, and fails with 504 if it does not finish in time.
pub(crate) async fn with_timeout<T>(
    timeout: Duration,
    work: impl Future<Output = Result<T, ApiError>>,
) -> Result<T, ApiError> {
    tokio::time::timeout(timeout, work).await.unwrap_or_else(|_| {
        let message = "Timeout: request did not complete within the allotted timeout";
        Err(ApiError::new(504, "Timeout", message).with_details(serde_json::json!({})))
    })
}

#[cfg(test)]
mod tests {

    use super::*;
    use crate::request::ClusterScope;

    const MAX_TIMEOUT: Duration = Duration::from_secs(60);

    fn parse(timeout: &str) -> Result<Duration, String> {
        let info = RequestInfo {
            cluster: ClusterScope::Every,
            verb: "get".into(),
            path: "/".into(),
            resource: None,
            query: vec![("timeout".into(), timeout.into())],
        };
        from_request(&info, MAX_TIMEOUT).map_err(|error| error.message)
    }

    #[test]
    fn clients_can_only_shorten_the_timeout() {
        for ineffective in ["", "0", "0s", "-5s", "2m", "1000000h"] {
            assert_eq!(parse(ineffective), Ok(MAX_TIMEOUT), "{ineffective}");
        }
        assert_eq!(parse("1.5s"), Ok(Duration::from_millis(1500)));
        let error = |message| Err(format!("invalid timeout specified in the request URL - time: {message}"));
        assert_eq!(parse("5"), error(r#"missing unit in duration "5""#));
        assert_eq!(parse("soon"), error(r#"invalid duration "soon""#));
    }
}
