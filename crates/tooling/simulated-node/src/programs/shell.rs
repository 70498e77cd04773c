//! `sh -c SCRIPT`: interprets the scripts that [`syntax`] can parse.
//!
//! Its built-in commands are `cd`, `exec`, `exit`, `kill PID`, `trap ACTION TERM` and `wait`. All variables are exported.

use super::syntax::{self, Command, Condition, Item, List, Part, Redirection, Target, Word};
use super::{Failure, run as run_program};
use crate::container::files::Entry;
use crate::container::stdio::Output;
use crate::container::{EXIT_TERMINATED, Process};
use futures_util::FutureExt;
use futures_util::future::{BoxFuture, Shared, join_all};
use std::io;
use std::time::Duration;

/// Keeps a loop without `sleep` from starving the machine's other tasks, and the tests.
const LOOP_DELAY: Duration = Duration::from_millis(1);

/// Why a script ends before its last command.
enum Exit {
    Code(i32),
    Unsupported,
}

pub(super) async fn run(process: &Process, arguments: &[&str]) -> Result<i32, Failure> {
    let [options @ ("-c" | "-ec"), script] = arguments else { return Err(Failure::Unsupported) };
    let list = syntax::parse(script).ok_or(Failure::Unsupported)?;
    let mut shell = Shell::new(process.clone());
    shell.exits_on_error = *options == "-ec";
    match shell.run_list(&list).await {
        Ok(()) => Ok(shell.exit_code),
        Err(Exit::Code(code)) => Ok(code),
        Err(Exit::Unsupported) => Err(Failure::Unsupported),
    }
}

struct Shell {
    process: Process,
    exits_on_error: bool,
    /// The exit code of the last command.
    exit_code: i32,
    /// The handler of SIGTERM.
    trap: List,
    jobs: Vec<Shared<BoxFuture<'static, i32>>>,
}

impl Shell {
    fn new(process: Process) -> Self {
        Self { process, exits_on_error: false, exit_code: 0, trap: Vec::new(), jobs: Vec::new() }
    }

    fn run_list<'a>(&'a mut self, list: &'a [Item]) -> BoxFuture<'a, Result<(), Exit>> {
        async move {
            for item in list {
                if item.is_background {
                    self.start_job(item);
                } else {
                    self.run_item(item).await?;
                }
                if self.process.signals.take_pending() {
                    let trap = self.trap.clone();
                    self.run_list(&trap).await?;
                }
            }
            Ok(())
        }
        .boxed()
    }

    fn start_job(&mut self, item: &Item) {
        let child = self.process.fork();
        let pid = {
            let mut jobs = child.container.jobs.lock();
            jobs.push(child.signals.clone());
            jobs.len()
        };
        self.process.environment.insert("!".to_owned(), pid.to_string());
        let list = [Item { is_background: false, ..item.clone() }];
        let mut subshell = Self::new(child.clone());
        let task = async move {
            if let Err(Exit::Unsupported) = subshell.run_list(&list).await {
                subshell.process.container.guest.host.report_unsupported(&format!("the background job {list:?}"));
            }
            subshell.exit_code
        };
        self.jobs.push(child.spawn_task(task.boxed()).shared());
        self.exit_code = 0;
    }

    async fn run_item(&mut self, item: &Item) -> Result<(), Exit> {
        let mut has_run_last = false;
        for (condition, command) in &item.commands {
            has_run_last = match condition {
                Condition::Always => true,
                Condition::AfterSuccess => self.exit_code == 0,
                Condition::AfterFailure => self.exit_code != 0,
            };
            if has_run_last {
                self.exit_code = self.run_command(command).await?;
            }
        }
        if self.exits_on_error && has_run_last && self.exit_code != 0 {
            Err(Exit::Code(self.exit_code))
        } else {
            Ok(())
        }
    }

    async fn run_command(&mut self, command: &Command) -> Result<i32, Exit> {
        match command {
            Command::Assignment(name, value) => {
                let value = self.expand(value)?;
                self.process.environment.insert(name.clone(), value);
                Ok(0)
            }
            Command::Simple { words, redirections } => {
                let words = words.iter().map(|word| self.expand(word)).collect::<Result<_, _>>()?;
                let mut child = self.process.clone();
                for redirection in redirections {
                    if let Err(error) = self.redirect(&mut child, redirection).await? {
                        let _ = child.stderr.write(format!("sh: can't create a file: {error}\n")).await;
                        return Ok(1);
                    }
                }
                self.run_simple(child, words).await
            }
            Command::Loop { is_until, condition, body } => loop {
                let exits_on_error = std::mem::take(&mut self.exits_on_error);
                self.run_list(condition).await?;
                self.exits_on_error = exits_on_error;
                if (self.exit_code == 0) == *is_until {
                    return Ok(0);
                }
                self.run_list(body).await?;
                tokio::time::sleep(LOOP_DELAY).await;
            },
        }
    }

    async fn run_simple(&mut self, child: Process, command: Vec<String>) -> Result<i32, Exit> {
        let words: Vec<&str> = command.iter().map(String::as_str).collect();
        match words[..] {
            ["exit"] => return Err(Exit::Code(self.exit_code)),
            ["exit", code] => return Err(code.parse().map_or(Exit::Unsupported, Exit::Code)),
            ["exec", ..] => {
                self.process.signals.set_handled(false);
                return Err(Exit::Code(run_program(child, command[1..].to_vec()).await));
            }
            ["eval", script] => {
                self.run_list(&syntax::parse(script).ok_or(Exit::Unsupported)?).await?;
                return Ok(self.exit_code);
            }
            ["cd", path] => {
                let path = self.process.resolve(path);
                if !matches!(child.container.files.get(&path), Ok(Entry::Directory)) {
                    return Ok(1);
                }
                self.process.working_directory = path;
            }
            ["trap", action, "TERM"] => {
                self.trap = syntax::parse(action).ok_or(Exit::Unsupported)?;
                self.process.signals.set_handled(true);
            }
            ["kill", pid] => {
                let index = pid.parse::<usize>().ok().and_then(|pid| pid.checked_sub(1));
                let job = index.and_then(|index| child.container.jobs.lock().get(index).cloned());
                job.ok_or(Exit::Unsupported)?.terminate();
            }
            ["wait"] => tokio::select! {
                _ = join_all(self.jobs.clone()) => {}
                () = child.signals.until_pending() => return Ok(EXIT_TERMINATED),
            },
            _ => return Ok(run_program(child, command).await),
        }
        Ok(0)
    }

    async fn redirect(&self, child: &mut Process, redirection: &Redirection) -> Result<io::Result<()>, Exit> {
        let output = match &redirection.target {
            Target::Stdout => child.stdout.clone(),
            Target::Stderr => child.stderr.clone(),
            Target::File { path, is_append } => match open(child, &self.expand(path)?, *is_append).await {
                Ok(output) => output,
                Err(error) => return Ok(Err(error)),
            },
        };
        if redirection.is_stderr {
            child.stderr = output;
        } else {
            child.stdout = output;
        }
        Ok(Ok(()))
    }

    fn expand(&self, word: &Word) -> Result<String, Exit> {
        let mut text = String::new();
        for part in word {
            match part {
                Part::Character(character) => text.push(*character),
                Part::Variable(name) if name == "?" => text += &self.exit_code.to_string(),
                Part::Variable(name) => text += self.variable(name).unwrap_or_default(),
                Part::Arithmetic(expression) => text += &self.sum(expression).ok_or(Exit::Unsupported)?.to_string(),
            }
        }
        Ok(text)
    }

    fn variable(&self, name: &str) -> Option<&str> {
        self.process.environment.get(name).map(String::as_str)
    }

    /// Evaluates a sum of numbers and variables.
    fn sum(&self, expression: &str) -> Option<i64> {
        let value = |term: &str| {
            let is_name = term.chars().all(|character| character.is_ascii_alphabetic());
            if is_name { self.variable(term).unwrap_or("0").parse::<i64>().ok() } else { term.parse().ok() }
        };
        expression.split('+').map(|term| value(term.trim())).sum()
    }
}

async fn open(process: &Process, path: &str, is_append: bool) -> io::Result<Output> {
    if path == "/dev/null" {
        return Ok(Output::Null);
    }
    let files = &process.container.files;
    let path = process.resolve(path);
    if !is_append || files.get(&path).is_err() {
        files.write(&path, Entry::file("")).await?;
    }
    Ok(Output::File(process.container.clone(), path))
}
