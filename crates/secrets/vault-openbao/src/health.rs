//! The result of probing a server, and its representation as conditions.

use crate::Error;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::Condition;

/// The checks of a probe, in their order. Each is also the type of a condition.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Check {
    Reachable,
    Unsealed,
    Authenticated,
    Authorized,
}

/// The first check that failed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Failure {
    pub(crate) check: Check,
    pub(crate) error: Error,
}

impl Check {
    /// Attributes an error to this check, unless it shows that the server stopped or was sealed during the probe.
    pub(crate) fn failure(self, error: Error) -> Failure {
        let check = match error {
            Error::Unreachable(_) => Self::Reachable,
            Error::Sealed => Self::Unsealed,
            _ => self,
        };
        Failure { check, error }
    }

    fn failure_reason(self) -> &'static str {
        match self {
            Self::Reachable => "Unreachable",
            Self::Unsealed => "Sealed",
            Self::Authenticated => "LoginFailed",
            Self::Authorized => "AccessFailed",
        }
    }
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Health {
    /// The server's version, as last reported.
    pub(crate) version: String,
    pub(crate) failure: Option<Failure>,
}

impl Health {
    /// Returns one condition per check, and `Ready`.
    pub(crate) fn conditions(&self) -> Vec<Condition> {
        let failed = |type_: &str, failure: &Failure| {
            condition(type_, "False", failure.check.failure_reason(), failure.error.to_string())
        };
        let checks = [Check::Reachable, Check::Unsealed, Check::Authenticated, Check::Authorized].map(|check| {
            let type_ = format!("{check:?}");
            match &self.failure {
                Some(failure) if failure.check == check => failed(&type_, failure),
                Some(failure) if failure.check < check => condition(&type_, "Unknown", "NotChecked", String::new()),
                _ => condition(&type_, "True", &type_, String::new()),
            }
        });
        let ready = match &self.failure {
            Some(failure) => failed("Ready", failure),
            None => condition("Ready", "True", "Ready", String::new()),
        };
        checks.into_iter().chain([ready]).collect()
    }
}

pub(crate) fn condition(type_: &str, status: &str, reason: &str, message: String) -> Condition {
    Condition { message, ..conditions::new(type_, status, reason, "", jiff::Timestamp::now()) }
}

/// Copies the transition time of each condition whose status has not changed.
pub(crate) fn keep_transition_times(new: &mut [Condition], old: &[Condition]) {
    for condition in new {
        conditions::keep_transition_time(condition, old);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn checks_after_the_failed_one_are_unknown() {
        let summary = |failure| {
            let conditions = Health { failure, ..Health::default() }.conditions();
            let statuses: Vec<_> = conditions.iter().map(|condition| condition.status.as_str()).collect();
            format!("{} {}", statuses.join(" "), conditions[4].reason)
        };
        assert_eq!(summary(None), "True True True True True Ready");
        assert_eq!(summary(Some(Check::Authorized.failure(Error::Sealed))), "True False Unknown Unknown False Sealed");
        let denied = Check::Authorized.failure(Error::Invalid("denied".into()));
        assert_eq!(summary(Some(denied)), "True True True False False AccessFailed");
    }
}
