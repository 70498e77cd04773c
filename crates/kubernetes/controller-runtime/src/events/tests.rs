//! Tests of the Kubernetes Event recorder, which serves many tenant clusters. Its `Correlator` deduplicates and
//! rate-limits events, as in client-go. `remembered_for` and `max_remembered` are the TTL and size of its cache.

use super::*;
use k8s_openapi::api::core::v1::Pod;
use std::time::Duration;
use tokio::time::timeout;

fn event(name: &str, message: &str) -> NewEvent {
    NewEvent {
        cluster: "c".into(),
        about: ObjectReference { name: Some(name.into()), uid: Some(name.into()), ..ObjectReference::default() },
        type_: EventType::Normal,
        reason: "Test".into(),
        message: message.into(),
        at: jiff::Timestamp::UNIX_EPOCH,
    }
}

#[test]
fn repeated_events_are_counted_until_they_expire() {
    let options = EventOptions { burst: 100, ..EventOptions::default() };
    let mut correlator = Correlator::new(options);
    let now = Instant::now();
    let Decision::Create { name } = correlator.decide(&event("pod", "hello"), now) else { panic!("the first is new") };
    assert!(name.starts_with("pod."));
    let first_seen = jiff::Timestamp::UNIX_EPOCH;
    assert_eq!(correlator.decide(&event("pod", "hello"), now), Decision::IncrementCount { name, count: 2, first_seen });
    assert!(matches!(correlator.decide(&event("pod", "other"), now), Decision::Create { .. }));
    let later = now + options.remembered_for;
    assert!(matches!(correlator.decide(&event("pod", "hello"), later), Decision::Create { .. }));
}

#[test]
fn events_are_rate_limited_per_object() {
    let options = EventOptions { burst: 3, refill: Duration::from_secs(10), ..EventOptions::default() };
    let mut correlator = Correlator::new(options);
    let now = Instant::now();
    let mut allowed =
        |name: &str, number: u32, at| correlator.decide(&event(name, &number.to_string()), at) != Decision::Drop;
    let results: Vec<bool> = (0..5).map(|number| allowed("one", number, now)).collect();
    assert_eq!(results, [true, true, true, false, false]);
    assert!(allowed("two", 0, now), "another object");
    assert!(allowed("one", 6, now + Duration::from_secs(11)));
    assert!(!allowed("one", 7, now + Duration::from_secs(12)));
}

#[test]
fn cache_is_bounded() {
    let options = EventOptions { max_remembered: 8, ..EventOptions::default() };
    let mut correlator = Correlator::new(options);
    let start = Instant::now();
    for number in 0..100_u64 {
        let at = start + Duration::from_secs(number);
        correlator.decide(&event(&format!("pod-{number}"), "hello"), at);
        assert!(correlator.len() <= 8);
    }
    let again = correlator.decide(&event("pod-99", "hello"), start + Duration::from_secs(100));
    assert!(matches!(again, Decision::IncrementCount { count: 2, .. }), "the newest are kept");
}

#[tokio::test]
async fn full_recorder_drops_new_events() {
    let (recorder, mut receiver) = EventRecorder::channel(1);
    let mut pod = Pod::default();
    pod.metadata.name = Some("web".into());
    pod.metadata.namespace = Some("default".into());
    recorder.normal(&"c".into(), &pod, "Started", "one");
    recorder.warning(&"c".into(), &pod, "Started", "two");
    let first = receiver.recv().await.expect("one fits");
    assert_eq!((first.message.as_str(), first.about.kind.as_deref()), ("one", Some("Pod")));
    assert_eq!(receiver.try_recv().unwrap_err(), mpsc::error::TryRecvError::Empty, "the second was dropped");
}

#[test]
fn truncation_respects_char_boundaries() {
    let mut text = "aöb".to_owned();
    truncate(&mut text, 2);
    assert_eq!(text, "a");
}

#[test]
fn expired_entries_release_memory() {
    let options = EventOptions { max_remembered: 10_000, ..EventOptions::default() };
    let mut correlator = Correlator::new(options);
    let start = Instant::now();
    for number in 0..5000 {
        correlator.decide(&event(&format!("pod-{number}"), "hello"), start);
    }
    let peak_capacity = correlator.capacity();
    correlator.decide(&event("last", "hello"), start + options.remembered_for);
    assert_eq!(correlator.len(), 1, "recording an event sweeps expired entries");
    assert!(peak_capacity >= 5000 && correlator.capacity() < 200, "{peak_capacity} {}", correlator.capacity());
    correlator.sweep(start + 2 * options.remembered_for);
    assert!(correlator.is_empty());
}

/// Responds with the request body.
struct Echo;

#[async_trait::async_trait]
impl crate::Transport for Echo {
    async fn send(&self, request: http::Request<bytes::Bytes>) -> Result<http::Response<crate::Body>, crate::BoxError> {
        let body = http_body_util::Full::new(request.into_body());
        Ok(http::Response::new(crate::Body::new(http_body_util::BodyExt::map_err(body, |never| match never {}))))
    }
}

#[tokio::test(start_paused = true)]
async fn idle_recorder_expires_its_cache() {
    let options = EventOptions::default();
    let (recorder, receiver) = EventRecorder::channel(16);
    let client = Client::new(Arc::new(Echo), "c");
    let correlator = Correlator::new(options);
    let mut writer = Writer { sink: Sink { client, component: "test".into(), options }, correlator, receiver };
    recorder.record(event("pod", "hello"));
    assert!(timeout(Duration::from_secs(1), writer.run()).await.is_err(), "the writer keeps running");
    assert_eq!(writer.correlator.len(), 1);
    assert!(timeout(options.remembered_for * 2, writer.run()).await.is_err());
    assert!(writer.correlator.is_empty());
}

/// Never responds in clusters named `blocked-*`, and records the event messages of the others.
#[derive(Default)]
struct PartlyBlocked(parking_lot::Mutex<Vec<String>>);

#[async_trait::async_trait]
impl crate::Transport for PartlyBlocked {
    async fn send(&self, request: http::Request<bytes::Bytes>) -> Result<http::Response<crate::Body>, crate::BoxError> {
        if request.uri().path().contains("/blocked-") {
            return std::future::pending().await;
        }
        let event: serde_json::Value = serde_json::from_slice(request.body())?;
        self.0.lock().push(event["message"].as_str().unwrap().to_owned());
        Echo.send(request).await
    }
}

#[tokio::test(start_paused = true)]
async fn blocked_clusters_neither_delay_nor_displace_other_events() {
    let transport = Arc::new(PartlyBlocked::default());
    let mut tasks = TaskSet::new(runtime::Shutdown::new());
    let options = EventOptions { max_pending: 64, ..EventOptions::default() };
    let recorder = EventRecorder::start(&Client::new(transport.clone(), "c"), "test", options, &mut tasks);
    for number in 0..500 {
        recorder.record(NewEvent { cluster: format!("blocked-{}", number % 8).into(), ..event("pod", "lost") });
        sleep(Duration::from_millis(1)).await;
    }
    let messages = ["first", "second", "third"];
    messages.iter().for_each(|message| recorder.record(event("pod", message)));
    sleep(Duration::from_millis(1)).await;
    assert_eq!(*transport.0.lock(), messages);
}
