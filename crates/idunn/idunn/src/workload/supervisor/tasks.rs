//! Runs workers, scheduled jobs and one-off commands beside a supervised program.
//!
//! Each task is a process group of the program's [`Child`], so none outlives the program or the write lease. Tasks run
//! only while the instance is admitted.

use super::Config;
use super::activity::{Activity, Work};
use super::child::{Child, signal_group};
use super::commands::Commands;
use super::control::{Completion, PendingCommand, reply};
use super::report::{Recorder, describe_job, describe_worker};
use crate::config::document::text::Word;
use crate::config::recipe::Job;
use crate::stored_messages::INTERRUPTED_PREFIX;
use crate::workload::ProcessExit;
use rustix::process::{Pid, Signal};
use std::os::unix::process::CommandExt;
use std::sync::mpsc::Receiver;
use std::time::{Duration, Instant};

const INITIAL_RESTART_DELAY: Duration = Duration::from_secs(1);
/// The longest delay before a worker is restarted, and the uptime after which the delay is reset.
const MAX_RESTART_DELAY: Duration = Duration::from_secs(60);

/// The tasks of one run of the program.
pub(super) struct Tasks<'a> {
    config: &'a Config,
    activity: &'a Activity,
    recorder: &'a Recorder,
    pending: &'a Receiver<PendingCommand>,
    recurring: Vec<Recurring<'a>>,
    commands: Commands,
    /// When the instance stopped being the admitted one.
    replaced_at: Option<Instant>,
    was_admitted: bool,
}

/// A worker or a job.
struct Recurring<'a> {
    description: String,
    command: &'a [Word],
    trigger: Trigger<'a>,
    /// The time between SIGTERM and SIGKILL.
    stop_timeout: Duration,
    run: Option<Run>,
}

enum Trigger<'a> {
    Worker {
        start_at: Instant,
        restart_delay: Duration,
    },
    /// `due` is a Unix time in seconds.
    Job {
        job: &'a Job,
        due: u64,
    },
}

struct Run {
    group: Pid,
    started: Instant,
    _work: Option<Work>,
}

impl<'a> Tasks<'a> {
    pub(super) fn new(
        config: &'a Config,
        activity: &'a Activity,
        recorder: &'a Recorder,
        pending: &'a Receiver<PendingCommand>,
    ) -> Self {
        let workers = config.program.workers.iter().map(|(name, worker)| Recurring {
            description: describe_worker(name),
            stop_timeout: worker
                .stop_seconds
                .map_or(config.stop_timeout(), |seconds| Duration::from_secs(seconds.into())),
            command: &worker.command,
            trigger: Trigger::Worker { start_at: Instant::now(), restart_delay: INITIAL_RESTART_DELAY },
            run: None,
        });
        let jobs = config.program.jobs.iter().map(|(name, job)| Recurring {
            description: describe_job(name),
            stop_timeout: config.stop_timeout(),
            command: &job.command,
            trigger: Trigger::Job { job, due: job.schedule.next_after(unix_seconds()) },
            run: None,
        });
        let recurring = workers.chain(jobs).collect();
        Self {
            config,
            activity,
            recorder,
            pending,
            recurring,
            commands: Commands::new(activity.clone()),
            replaced_at: None,
            was_admitted: false,
        }
    }

    /// Collects the tasks that have exited, and starts those that are due. The child must have been reaped.
    pub(super) fn tick(&mut self, child: &mut Child) {
        self.commands.collect(child, Completion::Exited);
        if self.config.is_admitted() {
            self.was_admitted = true;
            for task in &mut self.recurring {
                task.tick(child, self.activity, self.recorder);
            }
            while let Ok(command) = self.pending.try_recv() {
                self.commands.start(child, command);
            }
        } else if self.was_admitted {
            self.stop_replaced(child);
        }
    }

    /// Stops the workers and jobs of a program without a lease, which keeps serving for a while after it was replaced.
    fn stop_replaced(&mut self, child: &mut Child) {
        let is_first_call = self.replaced_at.is_none();
        let elapsed = self.replaced_at.get_or_insert_with(Instant::now).elapsed();
        for task in &mut self.recurring {
            task.collect_stopped(child, self.recorder);
            match &task.run {
                Some(run) if is_first_call => signal_group(run.group, Signal::TERM),
                Some(run) if elapsed >= task.stop_timeout => signal_group(run.group, Signal::KILL),
                _ => {}
            }
        }
    }

    /// Stops the program and all tasks, and reports those that could not finish.
    pub(super) fn stop(mut self, child: &mut Child) {
        let running = self.recurring.iter().filter_map(|task| Some((task.run.as_ref()?.group, task.stop_timeout)));
        child.stop_with_timeouts(self.config.stop_timeout(), &running.collect());
        self.recurring.iter_mut().for_each(|task| task.collect_stopped(child, self.recorder));
        self.commands.collect(child, Completion::Stopped);
        for command in self.pending.try_iter() {
            let _ = reply(&command.client, &Completion::Refused("the program is being replaced; try again".to_owned()));
        }
    }

    /// Kills all tasks after the program has exited, and reports the jobs that could not finish.
    pub(super) fn abort(mut self, child: &mut Child) {
        child.kill_all();
        let jobs = self.recurring.iter_mut().filter(|task| matches!(task.trigger, Trigger::Job { .. }));
        jobs.for_each(|job| job.collect_stopped(child, self.recorder));
    }
}

impl Recurring<'_> {
    fn tick(&mut self, child: &mut Child, activity: &Activity, recorder: &Recorder) {
        if let Some(run) = &self.run {
            let (group, uptime) = (run.group, run.started.elapsed());
            let timed_out =
                matches!(self.trigger, Trigger::Job { job, .. } if uptime.as_secs() >= job.timeout_seconds.into());
            match (child.take_task_exit(group), &self.trigger) {
                (Some(ProcessExit::Code(0)), Trigger::Job { .. }) => {
                    self.succeed(uptime, recorder);
                }
                (Some(_), _) if timed_out => self.fail("exceeded its `timeout_seconds`".to_owned(), uptime, recorder),
                (Some(exit_status), _) => self.fail(exit_status.to_string(), uptime, recorder),
                (None, _) if timed_out => signal_group(group, Signal::KILL),
                (None, Trigger::Worker { .. }) if uptime >= MAX_RESTART_DELAY => {
                    recorder.record_result(&self.description, Ok(()));
                }
                (None, _) => {}
            }
        }
        let work = match &mut self.trigger {
            Trigger::Worker { start_at, .. } if self.run.is_none() && *start_at <= Instant::now() => None,
            Trigger::Job { job, due } if *due <= unix_seconds() => {
                *due = job.schedule.next_after(unix_seconds());
                if self.run.is_some() {
                    return eprintln!("idunn: {} is still running, so this run is skipped", self.description);
                }
                recorder.record_job_start(&self.description);
                Some(activity.begin())
            }
            _ => return,
        };
        eprintln!("idunn: starting {}", self.description);
        if let Some(advice) = child.relative_path_advice(self.command) {
            eprintln!("idunn: {advice}");
        }
        match child.spawn_task(child.command(self.command).process_group(0)) {
            Ok(group) => self.run = Some(Run { group, started: Instant::now(), _work: work }),
            Err(error) => self.fail(format!("did not start: {error}"), Duration::ZERO, recorder),
        }
    }

    /// Records the result of a run that was told to stop, once it has exited. A job was interrupted unless it exited with
    /// 0, and a worker only if it had to be killed.
    fn collect_stopped(&mut self, child: &mut Child, recorder: &Recorder) {
        let Some(run) = &self.run else { return };
        let uptime = run.started.elapsed();
        let Some(exit_status) = child.take_task_exit(run.group) else { return };
        let was_killed = exit_status == ProcessExit::Signal(Signal::KILL.as_raw());
        match self.trigger {
            Trigger::Job { .. } if exit_status == ProcessExit::Code(0) => self.succeed(uptime, recorder),
            Trigger::Worker { .. } if !was_killed => self.run = None,
            _ => {
                eprintln!("{INTERRUPTED_PREFIX}{}", self.description);
                self.fail(format!("{exit_status} when the program stopped"), uptime, recorder);
            }
        }
    }

    fn succeed(&mut self, uptime: Duration, recorder: &Recorder) {
        eprintln!("idunn: {} finished in {} ms", self.description, uptime.as_millis());
        recorder.record_result(&self.description, Ok(()));
        self.run = None;
    }

    /// Records a failed run, and schedules a worker's restart.
    fn fail(&mut self, failure: String, uptime: Duration, recorder: &Recorder) {
        eprintln!("idunn: {} {failure}", self.description);
        recorder.record_result(&self.description, Err(failure));
        self.run = None;
        if let Trigger::Worker { start_at, restart_delay } = &mut self.trigger {
            let delay = if uptime >= MAX_RESTART_DELAY { INITIAL_RESTART_DELAY } else { *restart_delay };
            (*start_at, *restart_delay) = (Instant::now() + delay, (delay * 2).min(MAX_RESTART_DELAY));
        }
    }
}

fn unix_seconds() -> u64 {
    idunn_runtime::unix_millis() / 1000
}
