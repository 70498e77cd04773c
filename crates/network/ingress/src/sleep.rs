//! Selects the HTTP requests that wake a sleeping cluster and keep it awake. The cluster's settings exempt the others.

use crate::context::Context;
use crate::error::Error;
use api::sleep::SleepSpec;
use http::header::USER_AGENT;
use http::request::Parts;

/// Only this much of a `User-Agent` is searched, which limits the work for one request.
const MAX_USER_AGENT_BYTES: usize = 1024;

/// Wakes the cluster and returns a guard that keeps it awake, unless the request is exempt. `head` must have the path
/// that the client sent.
///
/// # Errors
/// If the request is exempt and the cluster is asleep.
pub(crate) fn keep_awake(
    context: &Context,
    cluster: &str,
    head: &Parts,
) -> Result<Option<Box<dyn Send + Sync>>, Error> {
    match context.clusters.get(cluster).filter(|object| is_exempt(&object.spec.sleep, head)) {
        None => Ok(Some(context.clusters.keep_awake(cluster))),
        Some(object) if object.is_asleep() => {
            Err(Error::Unavailable("the cluster is asleep, and this request does not wake it".to_owned()))
        }
        Some(_) => Ok(None),
    }
}

fn is_exempt(settings: &SleepSpec, head: &Parts) -> bool {
    let covers_path = |prefix: &String| {
        let rest = head.uri.path().strip_prefix(prefix.trim_end_matches('/'));
        rest.is_some_and(|rest| rest.is_empty() || rest.starts_with('/'))
    };
    if settings.exempt_paths.iter().any(covers_path) {
        return true;
    }
    let Some(user_agent) = head.headers.get(USER_AGENT).filter(|_| !settings.exempt_user_agents.is_empty()) else {
        return false;
    };
    let searched = &user_agent.as_bytes()[..user_agent.len().min(MAX_USER_AGENT_BYTES)];
    let user_agent = String::from_utf8_lossy(searched).to_ascii_lowercase();
    settings.exempt_user_agents.iter().any(|text| user_agent.contains(&text.to_ascii_lowercase()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn paths_match_by_segment_and_user_agents_in_any_case() {
        let settings = SleepSpec {
            exempt_paths: vec!["/healthz".into(), "/.well-known/".into()],
            exempt_user_agents: vec!["UptimeRobot".into()],
            ..SleepSpec::default()
        };
        for (uri, user_agent, expected) in [
            ("/healthz", "curl", true),
            ("/healthz/db?verbose", "curl", true),
            ("https://shop.example/.well-known", "curl", true),
            ("/healthzone", "curl", false),
            ("/?/healthz", "curl", false),
            ("/", "Mozilla/5.0 (compatible; uptimerobot/2.0)", true),
            ("/", "Uptime", false),
        ] {
            let (head, ()) = http::Request::get(uri).header(USER_AGENT, user_agent).body(()).unwrap().into_parts();
            assert_eq!(is_exempt(&settings, &head), expected, "{uri} from {user_agent}");
        }
    }
}
