//! Describes the steps and the end of a rental to a user who waits for the VM.

use market_protocol::records::TerminationReason;
use market_protocol::requester::{Step, Transition};

use crate::Rental;

/// Tracks which steps of one rental have been shown.
#[derive(Clone, Debug, Default)]
pub struct Progress {
    last_shown: Option<Transition>,
}

impl Progress {
    /// Returns a tracker that treats the rental's current steps as shown.
    pub fn after(rental: &Rental) -> Self {
        Self { last_shown: rental.steps.last().copied() }
    }

    /// Returns the lines for the steps that are new since the last call. They have no line terminator.
    pub fn update(&mut self, rental: &Rental) -> Vec<String> {
        let steps = &rental.steps;
        let first_new = self.last_shown.map_or(0, |shown| match steps.iter().rposition(|step| *step == shown) {
            Some(index) => index + 1,
            // The snapshot is older than the last one, or the list has been truncated.
            None => steps.partition_point(|step| step.time <= shown.time),
        });
        self.last_shown = steps[first_new..].last().copied().or(self.last_shown);
        (first_new..steps.len()).map(|index| line(rental, index)).collect()
    }
}

fn line(rental: &Rental, index: usize) -> String {
    let Transition { step, time } = rental.steps[index];
    // `Rental::bidder` is the latest winner, so it does not apply to a winner that was replaced.
    let is_replaced = rental.steps[index + 1..].iter().any(|later| later.step == Step::WinnerSelected);
    let bidder = match &rental.bidder {
        Some(did) if !is_replaced => did.as_str(),
        _ => "a bidder",
    };
    let name = &rental.name;
    let text = match step {
        Step::Requested => {
            let cpus = rental.cpus;
            let memory = size(rental.memory_mib);
            let disk = size(rental.disk_mib);
            format!("Requesting VM {name} ({cpus} CPU, {memory} memory, {disk} disk)")
        }
        Step::RfpSubmitted => "Waiting for bids".to_owned(),
        Step::WinnerSelected => format!("Accepting the bid of {bidder}"),
        Step::Accepted => "Waiting for the bidder's receipt".to_owned(),
        Step::Receipt => "Waiting for the VM to boot".to_owned(),
        Step::Held => format!("VM {name} is ready"),
        Step::Releasing => format!("Releasing VM {name}"),
        Step::Released => format!("VM {name} has ended: {}", describe_end(rental)),
    };
    let seconds = time.duration_since(rental.created_at).as_secs_f64().max(0.0);
    format!("[{seconds:5.1}s] {text}")
}

fn size(mib: u32) -> String {
    if mib.is_multiple_of(1024) { format!("{} GiB", mib / 1024) } else { format!("{mib} MiB") }
}

/// Returns the reason that the rental has ended or is ending, as a clause without control characters. If the bidder
/// stopped the VM, the clause ends with the reason's name in the protocol, such as `(guest_poweroff)`.
pub fn describe_end(rental: &Rental) -> String {
    let Some(end) = &rental.end else { return "it was released".to_owned() };
    let reason = match end.termination {
        _ if end.expired => "it expired",
        Some(TerminationReason::GuestPoweroff) => "the guest powered off (guest_poweroff)",
        Some(TerminationReason::VmmExited) => "its VMM exited on the bidder's host (vmm_exited)",
        Some(TerminationReason::Oom) => "the bidder's host ran out of memory (oom)",
        Some(TerminationReason::HostReboot) => "the bidder's host rebooted (host_reboot)",
        Some(TerminationReason::IdentityMismatch) => "the bidder found another VMM in its place (identity_mismatch)",
        Some(TerminationReason::Expired) => "it reached the bidder's time limit (expired)",
        Some(TerminationReason::ImageRefused) => "the bidder refused the image (image_refused)",
        _ if end.message.is_empty() => "it was released",
        _ => &end.message,
    };
    // The message can quote a bidder, whose text must not control the user's terminal.
    reason.replace(char::is_control, " ")
}
