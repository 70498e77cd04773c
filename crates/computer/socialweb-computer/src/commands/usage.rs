//! `admin usage`: the node time, storage, traffic and cloud cost of each account and cluster in one month.

use crate::arguments::account::UsageOptions;
use crate::output::{self, Format, table};
use crate::paths::Paths;
use anyhow::{Result, bail, ensure};
use api::account::{MonthlyUsage, USAGE_PATH, UsageReport};
use cloud::costs::Cost;
use compute_api::pricing::format_micros;
use serde::Serialize;
use socialweb::commands::usage::{cluster_amounts, node_amounts};
use std::process::ExitCode;

const CSV_HEADER: &str = "month,account,did,handle,cluster,provider,cpus,memory_mib,node_hours,cpu_hours,\
                          memory_gib_hours,volume_gib_hours,object_gib_hours,inbound_gib,outbound_gib,\
                          cloud_cost,currency";
const MONTH_NAMES: [&str; 12] = ["jan", "feb", "mar", "apr", "may", "jun", "jul", "aug", "sep", "oct", "nov", "dec"];

#[derive(Serialize)]
#[serde(rename_all = "camelCase")]
struct Report {
    #[serde(flatten)]
    usage: UsageReport,
    /// Unlike `usage`, it includes the operator's clusters.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    cloud_costs: Vec<Cost>,
}

impl Report {
    /// Returns the usage of a cost's account, which has its DID and handle.
    fn payer(&self, cost: &Cost) -> MonthlyUsage {
        let known = self.usage.accounts.iter().find(|usage| usage.account == cost.account);
        let mut payer = known.cloned().unwrap_or_default();
        payer.account.clone_from(&cost.account);
        payer
    }
}

/// Runs the command.
pub(crate) async fn run(paths: &Paths, output: Format, options: UsageOptions) -> Result<ExitCode> {
    ensure!(!options.csv || output == Format::Human, "--csv and --output json exclude each other; pass one of them");
    let client = super::root::connect(paths).await?;
    let query = options.month.map(|month| format!("?month={month}")).unwrap_or_default();
    let usage: UsageReport = match client.get_json(&format!("{USAGE_PATH}{query}")).await {
        Err(error) if error.is_not_found() => bail!("the running server records no usage; upgrade it"),
        usage => usage?,
    };
    let cloud_costs = match client.get_json(&format!("{}?costs={}", super::cloud::REPORT_PATH, usage.month)).await {
        // A release without this route has no cloud nodes.
        Err(error) if error.is_not_found() => Vec::new(),
        costs => costs?,
    };
    let report = Report { usage, cloud_costs };
    if options.csv {
        output::write_line(&render_csv(&report))?;
    } else {
        output.print(&report, || render_table(&report))?;
    }
    Ok(ExitCode::SUCCESS)
}

fn render_table(report: &Report) -> String {
    let mut node_rows = Vec::new();
    let mut cluster_rows = Vec::new();
    for account in &report.usage.accounts {
        let owner = owner_name(account);
        for usage in &account.nodes {
            let group = &usage.group;
            let size = format!("{} CPU, {} MiB", group.cpus, group.memory_mib);
            let mut row = vec![owner.clone(), group.cluster.clone(), group.provider.clone(), size];
            row.extend(node_amounts(usage).map(|amount| format!("{amount:.2}")));
            node_rows.push(row);
        }
        for usage in &account.clusters {
            let mut row = vec![owner.clone(), usage.cluster.clone()];
            row.extend(cluster_amounts(usage).map(|amount| format!("{amount:.2}")));
            cluster_rows.push(row);
        }
    }
    let mut tables = Vec::new();
    if !node_rows.is_empty() {
        let header = ["ACCOUNT", "CLUSTER", "PROVIDER", "SIZE", "NODE-HOURS", "CPU-HOURS", "MEMORY-GIB-HOURS"];
        tables.push(table(&header, &node_rows));
    }
    if !cluster_rows.is_empty() {
        let header = ["ACCOUNT", "CLUSTER", "VOLUME-GIB-HOURS", "OBJECT-GIB-HOURS", "INBOUND-GIB", "OUTBOUND-GIB"];
        tables.push(table(&header, &cluster_rows));
    }
    if !report.cloud_costs.is_empty() {
        let row = |cost: &Cost| {
            let amount = format!("{} {}", format_micros(cost.micros), cost.currency);
            vec![owner_name(&report.payer(cost)).clone(), cost.cluster.clone(), amount]
        };
        tables.push(table(
            &["ACCOUNT", "CLUSTER", "CLOUD-COST"],
            &report.cloud_costs.iter().map(row).collect::<Vec<_>>(),
        ));
    }
    if tables.is_empty() { format!("no usage is recorded for {}", report.usage.month) } else { tables.join("\n\n") }
}

fn owner_name(account: &MonthlyUsage) -> &String {
    account.handle.as_ref().or(account.did.as_ref()).unwrap_or(&account.account)
}

/// A row has node time, storage and traffic, or a cost. Its other cells are empty, so that each column can be summed.
fn render_csv(report: &Report) -> String {
    let mut lines = vec![CSV_HEADER.to_owned()];
    let month = report.usage.month;
    for account in &report.usage.accounts {
        let prefix = format!("{month},{}", csv_owner(account));
        for usage in &account.nodes {
            let group = &usage.group;
            let names = [group.cluster.as_str(), &group.provider].map(csv_text).join(",");
            let amounts = node_amounts(usage).map(|amount| format!("{amount:.6}")).join(",");
            lines.push(format!("{prefix},{names},{},{},{amounts},,,,,,", group.cpus, group.memory_mib));
        }
        for usage in &account.clusters {
            let amounts = cluster_amounts(usage).map(|amount| format!("{amount:.6}")).join(",");
            lines.push(format!("{prefix},{},,,,,,,{amounts},,", csv_text(&usage.cluster)));
        }
    }
    for cost in &report.cloud_costs {
        let owner = csv_owner(&report.payer(cost));
        let names = [&cost.cluster, api::cloud::PROVIDER].map(csv_text).join(",");
        lines.push(format!(
            "{month},{owner},{names},,,,,,,,,,{},{}",
            format_micros(cost.micros),
            csv_text(&cost.currency)
        ));
    }
    lines.join("\n")
}

fn csv_owner(account: &MonthlyUsage) -> String {
    let [did, handle] = [&account.did, &account.handle].map(|name| name.as_deref().unwrap_or_default());
    [account.account.as_str(), did, handle].map(csv_text).join(",")
}

/// Quotes a name. One that a spreadsheet could read as a formula, a number, a date or a boolean gets a leading apostrophe.
fn csv_text(name: &str) -> String {
    let lowercase = name.to_ascii_lowercase();
    let may_be_date = MONTH_NAMES.iter().any(|month| lowercase.starts_with(month))
        && name.ends_with(|last: char| last.is_ascii_digit());
    let is_ambiguous = name.starts_with(|first: char| !first.is_ascii_alphabetic())
        || may_be_date
        || matches!(lowercase.as_str(), "true" | "false");
    let prefix = if is_ambiguous { "'" } else { "" };
    format!("\"{prefix}{}\"", name.replace('"', "\"\""))
}

#[cfg(test)]
mod tests {
    use super::*;
    use api::account::{NodeGroup, StorageSize, Traffic};
    use serde::Deserialize;

    #[test]
    fn names_stay_text_in_a_spreadsheet() {
        for name in ["=1+1", "-2", "@sum", "\tx", "007", "1e5", "2026-01", "mar-1", "true"] {
            assert_eq!(csv_text(name), format!("\"'{name}\""));
        }
        assert_eq!(["", "market", "a\",b"].map(csv_text), ["\"\"", "\"market\"", "\"a\"\",b\""]);
    }

    #[test]
    fn a_row_has_a_value_for_each_column() {
        let mut usage = MonthlyUsage { account: "a1".to_owned(), ..MonthlyUsage::default() };
        usage.add_node_time(&NodeGroup::new("shop", "market", 2, 512), 5_400_000);
        usage.add_storage("shop", StorageSize::from_bytes(10 << 30, 256 << 20), 7_200_000);
        usage.add_traffic("shop", Traffic::new(1 << 29, 3 << 30));
        let cost = serde_json::json!({"account": "root", "cluster": "ci", "currency": "EUR", "micros": 12_500});
        let usage = UsageReport::new("2026-01".parse().unwrap(), vec![usage]);
        let csv = render_csv(&Report { usage, cloud_costs: vec![Cost::deserialize(cost).unwrap()] });
        let node_row = r#"2026-01,"a1","","","shop","market",2,512,1.500000,3.000000,0.750000,,,,,,"#;
        let cluster_row = r#"2026-01,"a1","","","shop",,,,,,,20.000000,0.500000,0.500000,3.000000,,"#;
        let cost_row = r#"2026-01,"root","","","ci","cloud",,,,,,,,,,0.0125,"EUR""#;
        assert_eq!(csv, format!("{CSV_HEADER}\n{node_row}\n{cluster_row}\n{cost_row}"));
        assert!(csv.lines().all(|line| line.split(',').count() == 17), "{csv}");
    }
}
