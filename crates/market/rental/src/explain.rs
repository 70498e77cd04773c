//! Explains to the user why a rental ended.

use market_protocol::records::TerminationReason;
use market_protocol::requester::{Contract, Outcome};
use market_protocol::wire_messages::lacks_vouch;

/// The number of bidders whose responses are quoted.
const MAX_RESPONSES: usize = 3;

pub(crate) const SIGN_IN_REQUIRED: &str = "the account's sign-in has expired or does not permit renting; sign in to the web console again, or run \
     `requester sign-in`";

pub(crate) fn outcome(contract: &Contract, outcome: Outcome) -> String {
    let cause = &contract.message;
    let termination = contract.winner.as_ref().and_then(|winner| winner.termination.as_ref());
    let message = match (outcome, termination) {
        (Outcome::NoBids | Outcome::BidsDenied, _) => no_winner(contract),
        (Outcome::Terminated, Some(report)) if !contract.has_expired() => {
            format!("{cause}: {}", termination_cause(report.reason))
        }
        (Outcome::NetworkTimeout, _) if contract.is_waiting_for_secrets() => {
            format!("{cause}. Check that the VM can reach the requester, and that each secret's path can be written")
        }
        (Outcome::NetworkTimeout, _) => format!("{cause}. The VM is ready only after the user data's runcmd has ended"),
        _ => cause.clone(),
    };
    // Bidders write parts of this text, and users see it in a terminal.
    message.replace(char::is_control, " ")
}

fn no_winner(contract: &Contract) -> String {
    let responses: Vec<_> = contract.denied.iter().chain(&contract.declined).take(MAX_RESPONSES).collect();
    let size = contract.spec.vm.resources().unwrap_or_default();
    let summary = format!(
        "no bidder offered {} CPU, {} MiB of memory and {} MiB of disk",
        size.cpus, size.memory_mib, size.disk_mib
    );
    if responses.is_empty() {
        return format!("{summary}: {}. Check that a bidder is online, or request a smaller VM", contract.message);
    }
    let quoted: Vec<_> = responses.iter().map(|(bidder, error)| format!("{bidder}: {error}")).collect();
    let needs_vouch = responses.iter().any(|(_, error)| lacks_vouch(error));
    let fix = if needs_vouch {
        ". You and the bidder must vouch for each other, on the Market page of a gateway's console (CLI: \
         `socialweb-computer market vouch add`)"
    } else {
        ""
    };
    format!("{summary} ({}){fix}", quoted.join("; "))
}

fn termination_cause(reason: TerminationReason) -> &'static str {
    match reason {
        TerminationReason::GuestPoweroff => "it powered itself off",
        TerminationReason::VmmExited => "its virtual machine monitor exited or was killed",
        TerminationReason::Oom => "it exceeded its memory limit on the host",
        TerminationReason::HostReboot => "its host rebooted",
        TerminationReason::IdentityMismatch => "the bidder could not verify its identity",
        TerminationReason::DeletedOnRequest => "it was released",
        TerminationReason::Expired => "the bidder ended the contract",
        TerminationReason::ImageRefused => "the bidder refused its image",
        TerminationReason::Unknown => "the bidder gave a reason that this version does not know",
    }
}
