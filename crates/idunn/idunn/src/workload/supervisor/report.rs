//! Records how a supervised program fares: the results of its workers and jobs, and the statuses of its responses. The
//! daemon reads the report to open and close incidents.

use idunn_runtime::Name;
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;

/// How many responses are remembered, for reads and for writes.
const RESPONSE_WINDOW: usize = 200;

/// A supervisor's report. Its text comes from inside the sandbox.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(crate) struct Report {
    /// The descriptions of the jobs that are running.
    pub(crate) running_jobs: BTreeSet<String>,
    /// The latest result of each worker and job that has one, by its description.
    pub(crate) task_results: BTreeMap<String, Result<(), String>>,
    /// The responses to `GET`, `HEAD`, `OPTIONS` and `TRACE`.
    pub(crate) reads: ResponseCounts,
    /// The responses to all other methods. They are counted separately, because most services get few of them.
    pub(crate) writes: ResponseCounts,
}

/// A summary of the latest responses.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct ResponseCounts {
    pub(crate) total: usize,
    pub(crate) server_errors: usize,
    /// The number of responses after the last server error.
    pub(crate) since_last_error: usize,
}

/// The name of a job in logs, reports and incidents.
pub(crate) fn describe_job(name: &Name) -> String {
    format!("the job {name}")
}

/// The name of a worker in logs, reports and incidents.
pub(crate) fn describe_worker(name: &Name) -> String {
    format!("the worker {name}")
}

/// Collects the facts of a [`Report`] from the supervisor's threads. Clones share them.
#[derive(Clone, Default)]
pub(super) struct Recorder(Arc<Mutex<Recorded>>);

#[derive(Default)]
struct Recorded {
    running_jobs: BTreeSet<String>,
    task_results: BTreeMap<String, Result<(), String>>,
    /// Whether each response was a server error, oldest first.
    reads: VecDeque<bool>,
    writes: VecDeque<bool>,
    start_problem: Option<String>,
}

impl Recorder {
    pub(super) fn record_response(&self, method: &hyper::Method, is_server_error: bool) {
        let mut recorded = self.0.lock();
        let window = if method.is_safe() { &mut recorded.reads } else { &mut recorded.writes };
        if window.len() == RESPONSE_WINDOW {
            window.pop_front();
        }
        window.push_back(is_server_error);
    }

    pub(super) fn record_job_start(&self, job: &str) {
        self.0.lock().running_jobs.insert(job.to_owned());
    }

    pub(super) fn record_result(&self, task: &str, result: Result<(), String>) {
        let mut recorded = self.0.lock();
        recorded.running_jobs.remove(task);
        recorded.task_results.insert(task.to_owned(), result);
    }

    /// Records a problem that did not keep the program from starting, for `idunn up` and `idunn doctor`.
    pub(super) fn record_start_problem(&self, problem: String) {
        self.0.lock().start_problem = Some(problem);
    }

    pub(super) fn start_problem(&self) -> Option<String> {
        self.0.lock().start_problem.clone()
    }

    pub(super) fn report(&self) -> Report {
        let recorded = self.0.lock();
        Report {
            running_jobs: recorded.running_jobs.clone(),
            task_results: recorded.task_results.clone(),
            reads: count(&recorded.reads),
            writes: count(&recorded.writes),
        }
    }
}

fn count(window: &VecDeque<bool>) -> ResponseCounts {
    ResponseCounts {
        total: window.len(),
        server_errors: window.iter().filter(|is_error| **is_error).count(),
        since_last_error: window.iter().rev().take_while(|is_error| !**is_error).count(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use hyper::Method;

    #[test]
    fn reads_do_not_displace_failed_writes() {
        let recorder = Recorder::default();
        recorder.record_response(&Method::GET, true);
        recorder.record_response(&Method::POST, true);
        recorder.record_response(&Method::DELETE, false);
        (0..RESPONSE_WINDOW).for_each(|_| recorder.record_response(&Method::GET, false));
        let report = recorder.report();
        assert_eq!(report.reads, ResponseCounts { total: 200, server_errors: 0, since_last_error: 200 });
        assert_eq!(report.writes, ResponseCounts { total: 2, server_errors: 1, since_last_error: 1 });
    }
}
