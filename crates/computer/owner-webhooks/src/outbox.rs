//! The notifications of one account: their content, their queue, and the limits on duplicates and on their rate.

use api::account::{LimitState, LimitStatus, Month};
use api::volumes::VolumeStatus;
use jiff::Timestamp;
use serde_json::{Value, json};
use std::collections::VecDeque;
use std::hash::{BuildHasher, BuildHasherDefault, DefaultHasher, Hash};
use std::time::{Duration, Instant};

/// The limit for each [`Kind`].
pub(super) const MAX_PER_HOUR: usize = 10;
const HOUR: Duration = Duration::from_secs(3600);
/// A notification about the same subject is not repeated within this time.
const REPEAT_INTERVAL: Duration = Duration::from_secs(24 * 3600);
const MAX_PENDING: usize = 32;

/// Each kind has its own rate limit, so that crashes cannot suppress the others.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Kind {
    Crash,
    EarlyPurge,
    FullVolume,
    Limit,
    SignIn,
    Test,
}

/// A notification for the owner of an account.
pub struct Notification {
    kind: Kind,
    /// The hash of the fields that make another notification a duplicate, if any can be one.
    subject: Option<u64>,
    pub(super) body: Value,
}

/// A container that keeps exiting.
pub(super) struct Crash<'a> {
    pub(super) cluster: &'a str,
    pub(super) namespace: &'a str,
    pub(super) pod: &'a str,
    /// The name of the Pod's controller, or else its own. The replicas of a workload cause one notification.
    pub(super) workload: &'a str,
    pub(super) container: &'a str,
    pub(super) exit_code: Option<i32>,
}

impl Notification {
    /// `text` is the field that chat services show.
    fn new(kind: Kind, event: &str, text: &str, mut body: Value) -> Self {
        body["event"] = json!(event);
        body["time"] = json!(format!("{:.0}", Timestamp::now()));
        body["text"] = json!(format!("socialweb-computer: {text}"));
        Self { kind, subject: None, body }
    }

    fn about(self, subject: impl Hash) -> Self {
        Self { subject: Some(BuildHasherDefault::<DefaultHasher>::new().hash_one(subject)), ..self }
    }

    pub(super) fn crash(crash: &Crash<'_>) -> Self {
        let Crash { cluster, namespace, pod, workload, container, exit_code } = *crash;
        let text = format!("container {container} of Pod {namespace}/{pod} in cluster {cluster} keeps exiting");
        let details = json!({
            "cluster": cluster, "namespace": namespace, "pod": pod, "container": container, "exitCode": exit_code,
        });
        Self::new(Kind::Crash, "crash", &text, details).about((cluster, namespace, workload))
    }

    pub(super) fn full_volume(cluster: &str, volume: &VolumeStatus) -> Self {
        let VolumeStatus { namespace, claim, capacity_bytes, used_bytes, .. } = volume;
        let text = format!("volume {namespace}/{claim} in cluster {cluster}: {}", volume.describe_use());
        let details = json!({
            "cluster": cluster, "namespace": namespace, "claim": claim, "used": used_bytes, "limit": capacity_bytes,
        });
        Self::new(Kind::FullVolume, "volumeFull", &text, details).about((cluster, namespace, claim, capacity_bytes))
    }

    /// Reports that a deleted cluster was purged before its time.
    pub fn early_purge(cluster: &str, deleted_at: Timestamp) -> Self {
        let text = format!(
            "the deleted cluster {cluster} was purged early for lack of disk space; only a backup can restore it now"
        );
        let details = json!({"cluster": cluster, "deletedAt": format!("{deleted_at:.0}")});
        Self::new(Kind::EarlyPurge, "clusterPurged", &text, details).about((cluster, deleted_at))
    }

    /// Reports that a monthly limit has entered the state `Warning` or `Exhausted`.
    pub fn limit(status: &LimitStatus) -> Self {
        let event = if status.state == LimitState::Exhausted { "limitReached" } else { "limitWarning" };
        let details = json!({"resource": status.resource, "used": status.used, "limit": status.limit});
        let subject =
            (status.resource.state_annotation(), event, status.limit, Month::of(Timestamp::now()).to_string());
        Self::new(Kind::Limit, event, &status.message, details).about(subject)
    }

    /// Notifications for the same version of the webhook's record are duplicates.
    pub(super) fn sign_in_required(record_version: u64) -> Self {
        let text = "the gateway cannot rent for your account until you sign in again; run `socialweb login`";
        Self::new(Kind::SignIn, "signInRequired", text, json!({})).about(record_version)
    }

    pub(super) fn test() -> Self {
        Self::new(Kind::Test, "test", "this webhook now receives the notifications of your account", json!({}))
    }
}

struct Admitted {
    kind: Kind,
    subject: Option<u64>,
    at: Instant,
}

#[derive(Default)]
pub(super) struct Outbox {
    /// The notifications of the last [`REPEAT_INTERVAL`]. The rate limit bounds their number.
    recent: Vec<Admitted>,
    pending: VecDeque<Notification>,
    has_task: bool,
    /// The cause, if the last attempt has failed.
    pub(super) last_error: Option<String>,
}

impl Outbox {
    /// Counts a notification, unless it is a duplicate or exceeds the rate limit.
    pub(super) fn admit(&mut self, notification: &Notification, now: Instant) -> bool {
        self.expire(now);
        let Notification { kind, subject, .. } = *notification;
        let of_kind = || self.recent.iter().filter(|admitted| admitted.kind == kind);
        let is_duplicate = subject.is_some() && of_kind().any(|admitted| admitted.subject == subject);
        let in_last_hour = of_kind().filter(|admitted| now - admitted.at < HOUR).count();
        if is_duplicate || in_last_hour >= MAX_PER_HOUR {
            return false;
        }
        self.recent.push(Admitted { kind, subject, at: now });
        true
    }

    /// Queues a notification if it is admitted, with crashes last. Returns whether the caller must start a task, which
    /// calls [`Self::pop`] until that returns `None`.
    pub(super) fn push(&mut self, notification: Notification, now: Instant) -> bool {
        if !self.admit(&notification, now) {
            return false;
        }
        let position = match notification.kind {
            Kind::Crash => self.pending.len(),
            _ => self.pending.partition_point(|pending| pending.kind != Kind::Crash),
        };
        self.pending.insert(position, notification);
        self.pending.truncate(MAX_PENDING);
        !std::mem::replace(&mut self.has_task, true)
    }

    pub(super) fn pop(&mut self) -> Option<Notification> {
        let next = self.pending.pop_front();
        self.has_task = next.is_some();
        next
    }

    pub(super) fn forget_all_but(&mut self, kind: Kind) {
        self.recent.retain(|admitted| admitted.kind == kind);
        self.last_error = None;
    }

    pub(super) fn expire(&mut self, now: Instant) {
        self.recent.retain(|admitted| now - admitted.at < REPEAT_INTERVAL);
    }

    pub(super) fn is_empty(&self) -> bool {
        self.recent.is_empty() && !self.has_task
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn crash(workload: &str) -> Notification {
        let pod = "pod";
        Notification::crash(&Crash { cluster: "c", namespace: "n", pod, workload, container: "main", exit_code: None })
    }

    #[test]
    fn a_subject_is_reported_once_a_day() {
        let mut outbox = Outbox::default();
        let start = Instant::now();
        let admitted = [0, 1, 23, 24].map(|hours| outbox.admit(&crash("web"), start + hours * HOUR));
        assert_eq!(admitted, [true, false, false, true]);
        outbox.expire(start + 48 * HOUR);
        assert!(outbox.is_empty());
    }

    #[test]
    fn a_lost_sign_in_is_reported_once_while_its_flag_cannot_be_written() {
        let mut outbox = Outbox::default();
        let now = Instant::now();
        let admitted = [1, 1, 1, 3].map(|version| outbox.admit(&Notification::sign_in_required(version), now));
        assert_eq!(admitted, [true, false, false, true]);
    }

    #[test]
    fn crashes_are_limited_and_do_not_suppress_or_delay_other_kinds() {
        let mut outbox = Outbox::default();
        let start = Instant::now();
        let started_tasks = (0..100).filter(|number| outbox.push(crash(&number.to_string()), start)).count();
        assert_eq!((started_tasks, outbox.pending.len()), (1, MAX_PER_HOUR));
        for number in 100..1000 {
            outbox.push(crash(&number.to_string()), start + number / 100 * HOUR);
        }
        outbox.push(Notification::sign_in_required(1), start + 9 * HOUR);
        let kinds: Vec<Kind> = std::iter::from_fn(|| outbox.pop()).map(|notification| notification.kind).collect();
        assert_eq!((kinds[0], kinds.len()), (Kind::SignIn, MAX_PENDING));
        assert!(outbox.push(Notification::sign_in_required(3), start + 9 * HOUR), "the task has ended");
    }
}
