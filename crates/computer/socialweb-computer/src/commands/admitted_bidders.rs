//! The `admin bidder` commands, with which the operator admits bidders to the server's ingress relay.

use crate::arguments::admitted_bidders::AdmissionCommand;
use crate::output::{Format, table};
use crate::paths::Paths;
use anyhow::Result;
use serde_json::Value;
use server::admitted_bidders::Action;
use std::process::ExitCode;

/// Runs one of the commands.
pub(crate) async fn run(paths: &Paths, output: Format, command: AdmissionCommand) -> Result<ExitCode> {
    let client = super::root::connect(paths).await?;
    let text = |value: &Value| value.as_str().unwrap_or_default().to_owned();
    match command {
        AdmissionCommand::Admit { name } => {
            let bidder = Action::Admit(name).invoke(&client).await?;
            output.print(&bidder, || {
                eprintln!(
                    "Give this token to one bidder, at the prompt of `service install bidder --guided` or in \
                     SOCIALWEB_JOIN.\nIt is secret, and is not shown again."
                );
                text(&bidder["token"])
            })?;
        }
        AdmissionCommand::List => {
            let list = Action::List.invoke(&client).await?;
            let bidders = list["bidders"].as_array().into_iter().flatten();
            let rows: Vec<_> = bidders.map(|bidder| vec![text(&bidder["name"]), text(&bidder["url"])]).collect();
            output.print(&list, || table(&["NAME", "URL"], &rows))?;
        }
        AdmissionCommand::Remove { name } => {
            let bidder = Action::Remove(name).invoke(&client).await?;
            output.print(&bidder, || format!("{} is no longer admitted", text(&bidder["name"])))?;
        }
    }
    Ok(ExitCode::SUCCESS)
}
