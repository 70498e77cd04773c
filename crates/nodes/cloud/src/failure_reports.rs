//! Receives the last lines of a failed agent's log. [`node_api::failure_report`] describes the request.

use crate::ledger::{self, Ledger, Machine};
use crate::{CloudNodes, LedgerError, enrolment};
use axum::Router;
use axum::extract::State;
use axum::http::{HeaderMap, StatusCode};
use axum::routing::post;
use data_encoding::BASE64;
use node_api::failure_report::{LOG_HEADER, PATH, TOKEN_HEADER};
use std::sync::{Arc, Weak};

const MAX_LOG_CHARS: usize = 600;

/// The token with which a VM reports its failure. It does not reveal the enrolment secret.
pub(crate) fn token(enrolment_secret: &str) -> String {
    enrolment::digest(&format!("failure report {enrolment_secret}"))
}

impl CloudNodes {
    /// Returns the route that the gateway serves to anyone.
    pub fn failure_route(self: &Arc<Self>) -> Router {
        Router::new().route(PATH, post(receive)).with_state(Arc::downgrade(self))
    }

    /// Gives up the machine that has `token`, with the end of `log` as the reason. Returns whether there was one.
    pub async fn report_failure(&self, token: &str, log: &[u8]) -> Result<bool, LedgerError> {
        let digest = enrolment::digest(token);
        // A caller without a token must cause no request to the store.
        let cached = self.ledger.cached();
        let has_token = |machine: &Machine| machine.is_active() && machine.report_digest.as_ref() == Some(&digest);
        let found = cached.machines.iter().find(|(_, machine)| has_token(machine));
        let Some((id, machine)) = found else { return Ok(false) };
        let reason = format!(
            "the cloud VM of type {} has failed, and its log ends: {}",
            machine.bill.machine_type,
            excerpt(log)
        );
        self.ledger.update(|ledger: &mut Ledger| ledger.record_loss(id, &reason, ledger::now())).await?;
        Ok(true)
    }
}

async fn receive(State(nodes): State<Weak<CloudNodes>>, headers: HeaderMap) -> StatusCode {
    let Some(nodes) = nodes.upgrade() else { return StatusCode::SERVICE_UNAVAILABLE };
    let token = header_text(&headers, TOKEN_HEADER);
    let Ok(log) = BASE64.decode(header_text(&headers, LOG_HEADER).as_bytes()) else { return StatusCode::BAD_REQUEST };
    match nodes.report_failure(token, &log).await {
        Ok(true) => StatusCode::NO_CONTENT,
        Ok(false) => StatusCode::UNAUTHORIZED,
        Err(_) => StatusCode::SERVICE_UNAVAILABLE,
    }
}

fn header_text<'a>(headers: &'a HeaderMap, name: &str) -> &'a str {
    headers.get(name).and_then(|value| value.to_str().ok()).unwrap_or_default()
}

/// Returns the end of a log as one line of printable ASCII. A tenant can have written it.
fn excerpt(log: &[u8]) -> String {
    let printable = |byte: &u8| if byte.is_ascii_graphic() || *byte == b'\n' { char::from(*byte) } else { ' ' };
    let text: String = log.iter().map(printable).collect();
    let lines = Vec::from_iter(text.lines().map(str::trim).filter(|line| !line.is_empty()));
    let mut joined = lines.join(" | ");
    joined.split_off(joined.len().saturating_sub(MAX_LOG_CHARS))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_excerpt_is_one_short_line_of_printable_text() {
        assert_eq!(excerpt(b"first\r\n\n\x1b[2Jsecond\xff\n"), "first | [2Jsecond");
        let long = excerpt(format!("{}the end", "é.".repeat(10_000)).as_bytes());
        assert!(long.len() == MAX_LOG_CHARS && long.ends_with("the end"), "{long}");
    }
}
