//! How long a request may take.

use crate::request::RequestInfo;
use apimachinery::status::ApiError;
use std::time::Duration;

/// What the request's `timeout` asks for, but never more than `most`, which is also what none or zero means.
pub(crate) fn of(info: &RequestInfo, most: Duration) -> Result<Duration, ApiError> {
    let Some(asked) = info.query("timeout").filter(|asked| !asked.is_empty()) else { return Ok(most) };
    let Some(timeout) = cel::parse_duration(asked) else {
        let number = asked.bytes().all(|byte| byte.is_ascii_digit() || byte == b'.');
        let why = if number { "missing unit in" } else { "invalid" };
        return Err(ApiError::bad_request(format!(
            "invalid timeout specified in the request URL - time: {why} duration {asked:?}"
        )));
    };
    let timeout = Duration::try_from(timeout).unwrap_or_default();
    Ok(if timeout.is_zero() { most } else { timeout.min(most) })
}

/// Does something within its time.
///
/// # Errors
/// Those of the work, or 504 when it takes too long.
pub(crate) async fn within<T>(time: Duration, work: impl Future<Output = Result<T, ApiError>>) -> Result<T, ApiError> {
    tokio::time::timeout(time, work).await.unwrap_or_else(|_| {
        let message = "Timeout: request did not complete within the allotted timeout";
        Err(ApiError::new(504, "Timeout", message).with_details(serde_json::json!({})))
    })
}

#[cfg(test)]
mod tests {
    //! What clients may ask for.

    use super::*;
    use crate::request::ClusterScope;

    const MOST: Duration = Duration::from_secs(60);

    fn ask(timeout: &str) -> Result<Duration, String> {
        let info = RequestInfo {
            cluster: ClusterScope::Every,
            verb: "get".into(),
            path: "/".into(),
            resource: None,
            query: vec![("timeout".into(), timeout.into())],
        };
        of(&info, MOST).map_err(|error| error.message)
    }

    #[test]
    fn a_client_may_ask_for_less_time_only() {
        for none in ["", "0", "0s", "-5s", "2m", "1000000h"] {
            assert_eq!(ask(none), Ok(MOST), "{none}");
        }
        assert_eq!(ask("1.5s"), Ok(Duration::from_millis(1500)));
        let said = |why| Err(format!("invalid timeout specified in the request URL - time: {why}"));
        assert_eq!(ask("5"), said(r#"missing unit in duration "5""#));
        assert_eq!(ask("soon"), said(r#"invalid duration "soon""#));
    }
}
