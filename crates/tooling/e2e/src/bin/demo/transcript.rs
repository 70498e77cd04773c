//! Runs the demo's commands, and prints them with their output like a terminal session.

use anyhow::Result;
use e2e::{Cli, Kubectl};
use std::time::Instant;

pub(super) struct Transcript<'a> {
    cli: &'a Cli,
    start_time: Instant,
}

impl<'a> Transcript<'a> {
    pub(super) fn new(cli: &'a Cli, start_time: Instant) -> Self {
        Self { cli, start_time }
    }

    fn log(&self, text: &str) {
        println!("[{:6.2} s] {text}", self.start_time.elapsed().as_secs_f32());
    }

    pub(super) fn heading(&self, title: &str) {
        println!();
        self.log(title);
    }

    /// Runs `socialweb-computer`.
    pub(super) fn run_program(&self, line: &str) -> Result<()> {
        println!("$ socialweb-computer {line}");
        print_indented(&self.cli.output(line)?);
        Ok(())
    }

    /// Runs kubectl.
    pub(super) fn run_kubectl(&self, kubectl: &Kubectl, arguments: &[&str]) -> Result<()> {
        println!("$ kubectl {}", shell_join(arguments));
        let result = kubectl.run(arguments)?;
        let stderr = result.errors.clone();
        print_indented(&result.ok()?);
        print_indented(&stderr);
        Ok(())
    }

    /// Runs kubectl and ignores its exit status.
    pub(super) fn try_kubectl(&self, kubectl: &Kubectl, arguments: &[&str]) -> Result<()> {
        println!("$ kubectl {}", shell_join(arguments));
        let result = kubectl.run(arguments)?;
        print_indented(&result.output);
        print_indented(&result.errors);
        Ok(())
    }

    /// Fetches a page through `kubectl port-forward`.
    pub(super) fn fetch_page(&self, kubectl: &Kubectl, target: &str, port: u16) -> Result<String> {
        println!("$ kubectl port-forward {target} :{port}");
        let forward = kubectl.port_forward(target, port)?;
        println!("    Forwarding from 127.0.0.1:{} -> {port}", forward.port());
        let page = forward.page()?;
        print_indented(page.lines().last().unwrap_or_default());
        Ok(page)
    }
}

/// Joins arguments with shell quoting.
fn shell_join(arguments: &[&str]) -> String {
    let quote = |argument: &&str| match argument.contains([' ', '$', ';', '(', '\'']) {
        true => format!("'{}'", argument.replace('\'', r"'\''")),
        false => (*argument).to_owned(),
    };
    arguments.iter().map(quote).collect::<Vec<_>>().join(" ")
}

fn print_indented(text: &str) {
    for line in text.lines() {
        println!("    {line}");
    }
}
