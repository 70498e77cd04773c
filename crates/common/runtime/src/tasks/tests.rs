use super::*;
use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering};
use test_support::WAIT_TIMEOUT;

const GRACE_PERIOD: Duration = Duration::from_secs(1);
const SHORT_BACKOFF: BackoffOptions =
    BackoffOptions { initial: Duration::from_millis(1), max: Duration::from_millis(2), factor: 2.0, jitter: 0.0 };

#[tokio::test]
async fn restarts_after_errors_and_panics_until_it_succeeds() {
    let mut set = TaskSet::new(Shutdown::new());
    let runs = Arc::new(AtomicU32::new(0));
    let counter = runs.clone();
    set.spawn("flaky", TaskPolicy::Restart(SHORT_BACKOFF), move || {
        let run = counter.fetch_add(1, Ordering::SeqCst);
        async move {
            match run {
                0 => Err("first".into()),
                1 => panic!("second"),
                _ => Ok(()),
            }
        }
    });
    set.join(GRACE_PERIOD).await.expect("the third run succeeds");
    assert_eq!(runs.load(Ordering::SeqCst), 3);
}

#[tokio::test]
async fn a_failure_stops_the_others_and_is_reported() {
    let shutdown = Shutdown::new();
    let mut set = TaskSet::new(shutdown.clone());
    let task_shutdown = shutdown.clone();
    set.spawn("good", TaskPolicy::Fail, move || {
        let shutdown = task_shutdown.clone();
        async move {
            shutdown.triggered().await;
            Ok(())
        }
    });
    set.spawn("bad", TaskPolicy::Fail, || async { Err("no luck".into()) });
    let error = set.join(GRACE_PERIOD).await.expect_err("one task failed");
    assert_eq!(error_chain(&error), "task \"bad\" failed: no luck");
    assert!(shutdown.is_triggered());
}

#[tokio::test(start_paused = true)]
async fn a_task_that_ignores_the_signal_is_aborted() {
    let shutdown = Shutdown::new();
    let mut set = TaskSet::new(shutdown.clone());
    set.spawn("stuck", TaskPolicy::Fail, std::future::pending);
    shutdown.trigger();
    assert!(matches!(set.join(GRACE_PERIOD).await, Err(TaskError::Stuck(1, GRACE_PERIOD))));
}

#[tokio::test]
async fn dropping_the_set_aborts_its_tasks() {
    let mut set = TaskSet::new(Shutdown::new());
    let (sender, receiver) = tokio::sync::oneshot::channel::<()>();
    let mut sender = Some(sender);
    set.spawn("held", TaskPolicy::Fail, move || {
        let held = sender.take();
        async move {
            let _held = held;
            std::future::pending().await
        }
    });
    tokio::task::yield_now().await;
    drop(set);
    let closed = tokio::time::timeout(WAIT_TIMEOUT, receiver).await.expect("the task is aborted");
    closed.expect_err("the sender is dropped with its task");
}

#[tokio::test]
async fn dropping_a_set_stops_its_child_tasks_and_runs_its_cleanups() {
    let outer = Shutdown::new();
    let mut set = TaskSet::new(outer.clone());
    let connection = set.shutdown().child();
    let (cleaned, has_cleaned) = tokio::sync::oneshot::channel();
    set.on_shutdown("relay", async move { cleaned.send(()).unwrap() });
    drop(set);
    assert!(connection.is_triggered());
    assert!(!outer.is_triggered(), "other sets may share the outer signal");
    tokio::time::timeout(WAIT_TIMEOUT, has_cleaned).await.expect("the cleanup runs").unwrap();
}

#[tokio::test]
async fn a_cancelled_join_counts_as_a_drop_and_a_finished_one_does_not() {
    let mut set = TaskSet::new(Shutdown::new());
    let signal = set.shutdown().clone();
    set.spawn("endless", TaskPolicy::Fail, std::future::pending);
    tokio::time::timeout(Duration::from_millis(1), set.join(GRACE_PERIOD)).await.unwrap_err();
    assert!(signal.is_triggered());

    let empty = TaskSet::new(Shutdown::new());
    let signal = empty.shutdown().clone();
    empty.join(GRACE_PERIOD).await.unwrap();
    assert!(!signal.is_triggered());
}

#[tokio::test]
async fn a_cleanup_that_outlasts_the_grace_period_still_finishes() {
    let mut set = TaskSet::new(Shutdown::new());
    let proceed = Shutdown::new();
    let proceeding = proceed.clone();
    let (cleaned, has_cleaned) = tokio::sync::oneshot::channel();
    set.on_shutdown("slow", async move {
        proceeding.triggered().await;
        cleaned.send(()).unwrap();
    });
    set.shutdown().trigger();
    assert!(matches!(set.join(Duration::from_millis(1)).await, Err(TaskError::Stuck(1, _))));
    proceed.trigger();
    tokio::time::timeout(WAIT_TIMEOUT, has_cleaned).await.expect("the cleanup finishes").unwrap();
}
