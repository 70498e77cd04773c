//! The message texts that programs read. An [`Error`] has only a kind and a message, and peers send and store it,
//! so these texts must not change.

use crate::{Error, ErrorKind};

const UNSENT_PREFIX: &str = "not sent: ";
/// The XRPC error name and the explanation of each state in which an account cannot write.
const INACTIVE_STATES: [(&str, &str); 2] = [
    ("AccountDeactivated", "the account is deactivated; reactivate it at its PDS, or sign in again if it has moved"),
    ("AccountTakedown", "the account is taken down; contact the operator of its PDS"),
];
/// The violation of a policy that requires a vouch.
pub(crate) const MISSING_VOUCH: &str = "has not vouched for";

/// Returns the message of [`Error::unsent`].
pub(crate) fn unsent(cause: impl std::fmt::Display) -> String {
    format!("{UNSENT_PREFIX}{cause}")
}

pub(crate) fn is_unsent(message: &str) -> bool {
    message.starts_with(UNSENT_PREFIX)
}

/// Returns the message for an XRPC error name of a PDS, if it means that the account cannot write.
pub(crate) fn inactive_account(error_name: &str) -> Option<String> {
    let (_, explanation) = INACTIVE_STATES.iter().find(|(name, _)| *name == error_name)?;
    Some(format!("{explanation} ({error_name})"))
}

pub(crate) fn is_inactive_account(error: &Error) -> bool {
    INACTIVE_STATES.iter().any(|(_, explanation)| error.message.contains(*explanation))
}

/// Returns whether a bidder has declined, and has asked to be called again. The protocol has no field for that.
pub(crate) fn is_temporary_refusal(error: &Error) -> bool {
    !error.is_retryable() && error.message.contains("try again")
}

/// Returns whether a policy has denied a contract for lack of a vouch. Other implementations use other words around it.
pub fn lacks_vouch(error: &Error) -> bool {
    error.kind == ErrorKind::Forbidden && error.message.contains("vouch")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_unsent_call_keeps_its_prefix() {
        assert_eq!(Error::unsent("no relay").message, "not sent: no relay");
        assert!(Error::unsent("no relay").is_unsent());
        assert!(!ErrorKind::Unavailable.error("the peer replied: not sent: no relay").is_unsent());
    }

    #[test]
    fn an_inactive_account_is_recognised_in_its_own_message() {
        for name in ["AccountDeactivated", "AccountTakedown"] {
            assert!(is_inactive_account(&ErrorKind::Unavailable.error(inactive_account(name).unwrap())), "{name}");
        }
        assert_eq!(inactive_account("InvalidToken"), None);
        assert!(!is_inactive_account(&ErrorKind::Unavailable.error("the PDS does not respond")));
    }

    #[test]
    fn a_refusal_needs_both_its_kind_and_its_text() {
        let denial = "did:web:a.test has not vouched for did:web:b.test";
        assert_eq!(format!("did:web:a.test {MISSING_VOUCH} did:web:b.test"), denial);
        assert!(lacks_vouch(&ErrorKind::Forbidden.error(denial)));
        assert!(!lacks_vouch(&ErrorKind::Unavailable.error(denial)));
        assert!(!lacks_vouch(&ErrorKind::Forbidden.error("the VM has 4 CPUs; the limit is 2")));
        assert!(is_temporary_refusal(&ErrorKind::Forbidden.error("not ready; try again")));
        assert!(!is_temporary_refusal(&ErrorKind::Unavailable.error("not ready; try again")));
        assert!(!is_temporary_refusal(&ErrorKind::Forbidden.error(denial)));
    }
}
