//! `admin missing-files`: lists the files that the server must have but lacks, or accepts their loss.

use super::root::Transfers;
use crate::arguments::backup::MissingFilesOptions;
use crate::output::Format;
use crate::paths::Paths;
use crate::remote::printable;
use anyhow::Result;
use http::Method;
use serde::{Deserialize, Serialize};
use std::process::ExitCode;

/// The server's response. The paths are relative to the state directory.
#[derive(Deserialize, Serialize)]
struct Report {
    mounted: bool,
    missing: Vec<String>,
    #[serde(default)]
    truncated: Vec<String>,
    forgotten: Vec<String>,
}

impl Report {
    fn has_all_files(&self) -> bool {
        self.missing.is_empty() && self.truncated.is_empty()
    }
}

/// Runs the command. The exit code is 1 while a file is missing or truncated.
pub(crate) async fn run(paths: &Paths, output: Format, options: MissingFilesOptions) -> Result<ExitCode> {
    super::root::connect(paths).await?;
    let client = Transfers::new(paths)?;
    let response = if options.forget {
        client.call(Method::POST, "missing-files/forget", &[]).await?
    } else {
        client.call(Method::GET, "missing-files", &[]).await?
    };
    let report: Report = serde_json::from_value(response)?;
    output.print(&report, || render(&report))?;
    if !report.mounted {
        eprintln!("warning: `clusters` is not the directory to which the server wrote these files; mount their disk");
    } else if options.forget && !report.missing.is_empty() {
        eprintln!("warning: these files belong to container images; push or import those again, or remove them");
    }
    Ok(if report.has_all_files() { ExitCode::SUCCESS } else { ExitCode::FAILURE })
}

fn render(report: &Report) -> String {
    let mut lines: Vec<String> = report.forgotten.iter().map(|path| format!("forgot {}", printable(path))).collect();
    lines.extend(report.missing.iter().map(|path| printable(path).to_string()));
    lines.extend(report.truncated.iter().map(|path| format!("{} (truncated)", printable(path))));
    if report.has_all_files() {
        lines.push("no file is missing".to_owned());
    }
    lines.join("\n")
}
