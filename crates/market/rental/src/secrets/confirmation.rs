//! Decides whether a guest has written the revision of its secrets that it was last given. Nothing here performs I/O.
//!
//! A report that names the revision confirms it. One that names no revision can be a late copy of an earlier report,
//! because a host's agent and the requester's script both report the boot. It therefore needs further [`Evidence`].

use jiff::Timestamp;
use market_protocol::guest_events::GuestEvent;
use market_protocol::records::guest::{SecretsReport, SecretsRequested, SecretsSource};
use serde::{Deserialize, Serialize};

/// The last revision that the guest was given.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Served {
    pub(super) revision: Timestamp,
    /// The sequence number of the guest's last event before it was first given the revision.
    seq: u64,
    pub(super) time: Timestamp,
    #[serde(default)]
    evidence: Evidence,
}

/// The condition under which a report without a revision counts.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
enum Evidence {
    /// None is needed: the guest has had no other revision, or has already supplied the evidence.
    #[default]
    Sufficient,
    /// The guest must fetch again after the report. It makes one fetch at a time, so the first has then finished.
    NextFetch,
    /// The report must not be older than the request for a sealed copy. The bidder's clock dates both.
    SealedSince(Timestamp),
}

impl Served {
    /// Returns the state after the guest has been given `revision`. `events` are those of the guest, oldest first.
    pub(super) fn next(
        previous: Option<Self>,
        revision: Timestamp,
        via: SecretsSource,
        events: &[GuestEvent],
        now: Timestamp,
    ) -> Self {
        let needed = match via {
            SecretsSource::GetSecrets => Evidence::NextFetch,
            SecretsSource::Sealed => {
                let request = events.iter().rfind(|event| event.uri.is::<SecretsRequested>());
                Evidence::SealedSince(request.map(created_at).unwrap_or_default())
            }
        };
        let seq = events.last().map_or(0, |event| event.seq);
        let Some(previous) = previous else { return Self { revision, seq, time: now, evidence: Evidence::Sufficient } };
        if previous.revision != revision {
            return Self { revision, seq, time: now, evidence: needed };
        }
        let evidence = match (previous.evidence, via) {
            _ if previous.is_confirmed(events) => previous.evidence,
            (Evidence::NextFetch, SecretsSource::GetSecrets) if previous.awaits_fetch(events) => Evidence::Sufficient,
            (Evidence::Sufficient, _) | (Evidence::SealedSince(_), SecretsSource::Sealed) => previous.evidence,
            _ => needed,
        };
        Self { evidence, ..previous }
    }

    /// Returns whether the guest has written the revision.
    pub(super) fn is_confirmed(&self, events: &[GuestEvent]) -> bool {
        self.reports(events).any(|(event, report)| match (&report.revision, self.evidence) {
            (Some(_), _) | (None, Evidence::Sufficient) => true,
            (None, Evidence::NextFetch) => false,
            (None, Evidence::SealedSince(time)) => report.via == SecretsSource::Sealed && created_at(event) >= time,
        })
    }

    /// Returns whether a report has arrived that may be about the revision.
    pub(super) fn has_report(&self, events: &[GuestEvent]) -> bool {
        self.reports(events).next().is_some()
    }

    /// Returns whether the guest's next call of `getSecrets` would confirm the revision.
    pub(super) fn awaits_fetch(&self, events: &[GuestEvent]) -> bool {
        // If the guest names revisions, one report without a revision is its host's copy. More of them mean that the
        // bidder has begun to drop the field, as after a rollback.
        let names_revisions =
            events.iter().filter_map(GuestEvent::parse::<SecretsReport>).any(|report| report.revision.is_some());
        self.evidence == Evidence::NextFetch && self.reports(events).count() > usize::from(names_revisions)
    }

    /// Returns the reports that have arrived since the revision was served, and that name no other revision.
    fn reports<'a>(&self, events: &'a [GuestEvent]) -> impl Iterator<Item = (&'a GuestEvent, SecretsReport)> {
        events.iter().filter(move |event| event.seq > self.seq).filter_map(move |event| {
            let report = event.parse::<SecretsReport>()?;
            let is_relevant =
                report.revision.as_deref().is_none_or(|text| text.parse::<Timestamp>().ok() == Some(self.revision));
            is_relevant.then_some((event, report))
        })
    }
}

fn created_at(event: &GuestEvent) -> Timestamp {
    event.record["createdAt"].as_str().and_then(|text| text.parse().ok()).unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use super::*;
    use SecretsSource::{GetSecrets, Sealed};
    use market_protocol::{RecordType, RecordUri};
    use serde_json::{Value, json};

    const OLD: Timestamp = Timestamp::constant(1, 0);
    const NEW: Timestamp = Timestamp::constant(2, 5);

    #[derive(Default)]
    struct Guest {
        served: Option<Served>,
        events: Vec<GuestEvent>,
    }

    impl Guest {
        /// Returns a guest that has booted with [`OLD`].
        fn booted(via: SecretsSource, revision: Option<Timestamp>) -> Self {
            let mut guest = Self::default();
            guest.serve(OLD, via);
            assert!(!guest.is_confirmed());
            guest.report(via, revision, 10);
            assert!(guest.is_confirmed());
            guest
        }

        fn serve(&mut self, revision: Timestamp, via: SecretsSource) {
            self.served = Some(Served::next(self.served, revision, via, &self.events, revision));
        }

        fn publish(&mut self, nsid: &str, mut record: Value, second: i64) {
            record["$type"] = json!(nsid);
            record["createdAt"] = json!(Timestamp::constant(second, 0));
            let uri = RecordUri::try_from(format!("at://did:web:bidder.test/{nsid}/key")).unwrap();
            let seq = self.events.last().map_or(1, |event| event.seq + 1);
            self.events.push(GuestEvent { seq, uri, cid: String::new(), record });
        }

        fn report(&mut self, via: SecretsSource, revision: Option<Timestamp>, second: i64) {
            self.publish(SecretsReport::NSID, json!({"via": via, "revision": revision}), second);
        }

        fn is_confirmed(&self) -> bool {
            self.served.unwrap().is_confirmed(&self.events)
        }
    }

    #[test]
    fn late_reports_confirm_nothing_for_a_guest_that_names_revisions() {
        let mut guest = Guest::booted(GetSecrets, Some(OLD));
        guest.serve(NEW, GetSecrets);
        guest.report(GetSecrets, Some(OLD), 20);
        guest.report(GetSecrets, None, 20);
        // The guest repeats a fetch whose response was lost.
        guest.serve(NEW, GetSecrets);
        assert!(!guest.is_confirmed());
        guest.report(GetSecrets, Some(NEW), 30);
        assert!(guest.is_confirmed());
    }

    #[test]
    fn a_report_without_a_revision_counts_after_the_next_fetch() {
        let mut guest = Guest::booted(GetSecrets, None);
        guest.serve(NEW, GetSecrets);
        guest.serve(NEW, GetSecrets);
        guest.report(GetSecrets, None, 20);
        assert!(!guest.is_confirmed());
        guest.serve(NEW, GetSecrets);
        assert!(guest.is_confirmed());
    }

    #[test]
    fn changes_are_confirmed_after_a_bidder_begins_to_drop_the_revision() {
        let mut guest = Guest::booted(GetSecrets, Some(OLD));
        guest.serve(NEW, GetSecrets);
        for second in [20, 30] {
            guest.report(GetSecrets, None, second);
            assert!(!guest.is_confirmed());
            guest.serve(NEW, GetSecrets);
        }
        assert!(guest.is_confirmed());
    }

    #[test]
    fn a_sealed_report_without_a_revision_must_follow_its_request() {
        let mut guest = Guest::booted(Sealed, None);
        guest.publish(SecretsRequested::NSID, json!({}), 20);
        guest.serve(NEW, Sealed);
        guest.report(Sealed, None, 11);
        guest.report(GetSecrets, None, 21);
        assert!(!guest.is_confirmed());
        guest.report(Sealed, None, 22);
        assert!(guest.is_confirmed());
    }

    #[test]
    fn a_revision_that_an_earlier_release_has_confirmed_stays_confirmed() {
        let mut guest = Guest::booted(GetSecrets, None);
        guest.served = serde_json::from_value(json!({"revision": NEW, "seq": 0, "time": NEW})).ok();
        assert!(guest.is_confirmed());
    }
}
