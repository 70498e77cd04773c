//! `idunn reports`: prints the signed reports that allowed the steps of a target's deployments.

use super::{Context, Result, doctor, format_age, parse_name, print};
use crate::store::reports::ReportStore;
use idunn_promotion::Phase;
use idunn_runtime::unix_millis;

#[derive(clap::Args)]
pub(crate) struct Reports {
    /// The target
    target: String,
}

pub(super) fn print_reports(ctx: &Context, options: &Reports, as_json: bool) -> Result<u8> {
    doctor::check_owner(&ctx.paths.state)?;
    let target = parse_name(&options.target)?;
    let steps = ReportStore::new(&ctx.paths.state, &target).list()?;
    if steps.is_empty() {
        ctx.bindings.of(&target)?;
    }
    if as_json {
        print(&(serde_json::to_string_pretty(&steps).map_err(std::io::Error::from)? + "\n"))?;
        return Ok(0);
    }
    if steps.is_empty() {
        print(&format!("No reports are stored for {target}.\n"))?;
    }
    for step in &steps {
        let action = match step.phase {
            Phase::Starting => "start the release",
            Phase::Fencing => "fence the old release",
            Phase::Leasing => "take over",
            Phase::Routing => "move the route",
            _ => "commit",
        };
        let age = format_age(unix_millis().saturating_sub(step.unix_millis));
        print(&format!("{} was allowed to {action}, {age} ago\n", step.deployment))?;
        for (signer, report) in &step.reports {
            print(&format!("  {signer}: {}\n", report.summary))?;
        }
    }
    Ok(0)
}
