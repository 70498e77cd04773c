//! The monthly cost of each cluster. The provider computes it from the list prices and billing periods of the VMs.

use crate::LedgerError;
use crate::ledger::{self, Machine};
use api::account::{Month, ROOT, account_of};
use jiff::Timestamp;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use store::keys::KeyKind;
use store::{Entry, KeyRange, Op, RangeOptions, Store};

/// The further clusters of an account are summed in one entry, which limits the size of its record.
const MAX_ENTRIES: usize = 1000;
const OTHER: &str = "(other)";

/// The cost of the clusters with one name in one month.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Cost {
    /// The account ID, or `root` for the operator's clusters.
    pub account: String,
    /// The name of the Cluster object.
    pub cluster: String,
    /// An ISO 4217 code.
    pub currency: String,
    /// Millionths of the currency's unit.
    pub micros: u64,
}

fn month_prefix(month: Month) -> String {
    KeyKind::CloudCosts.key(&format!("{month}/"))
}

fn decode(entry: &Entry) -> Result<Vec<Cost>, LedgerError> {
    serde_json::from_slice(&entry.value).map_err(|error| {
        LedgerError::Invalid(format!("the store key {} is damaged: {error}", String::from_utf8_lossy(&entry.key)))
    })
}

fn account(machine: &Machine) -> &str {
    account_of(&machine.cluster).unwrap_or(ROOT)
}

/// Divides the cost of a VM until `now` among the months in which its billing periods began.
fn by_month(machine: &Machine, now: i64) -> BTreeMap<Month, u64> {
    let mut months = BTreeMap::new();
    if machine.vm.is_none() {
        return months;
    }
    let bill = &machine.bill;
    let mut end = machine.billed_until(now).max(bill.since);
    while end >= bill.since {
        let month = Month::of(Timestamp::from_second(end).unwrap_or_default());
        let elapsed_seconds = month.millis_of(&(0..end * 1000)) / 1000;
        let previous_end = end.saturating_sub_unsigned(elapsed_seconds + 1);
        months.insert(month, bill.cost_micros(end) - bill.cost_micros(previous_end));
        end = previous_end;
    }
    months
}

fn add(costs: &mut Vec<Cost>, machine: &Machine, micros: u64) {
    let currency = &machine.bill.price.currency;
    let position = |costs: &[Cost], cluster: &str| {
        costs.iter().position(|cost| cost.cluster == cluster && cost.currency == *currency)
    };
    let has_room = position(costs, &machine.cluster_name).is_some() || costs.len() < MAX_ENTRIES;
    let cluster = if has_room { &machine.cluster_name } else { OTHER };
    match position(costs, cluster) {
        Some(index) => costs[index].micros = costs[index].micros.saturating_add(micros),
        None => {
            let account = account(machine).to_owned();
            costs.push(Cost { account, cluster: cluster.to_owned(), currency: currency.clone(), micros });
        }
    }
}

/// Returns the writes that add a VM which is deleted at `now`. The condition on the ledger also covers their keys.
pub(crate) async fn record(store: &dyn Store, machine: &Machine, now: i64) -> Result<Vec<Op>, LedgerError> {
    let mut ops = Vec::new();
    for (month, micros) in by_month(machine, now) {
        let key = format!("{}{}", month_prefix(month), account(machine));
        let mut costs = store.get(key.as_bytes(), None).await?.as_ref().map(decode).transpose()?.unwrap_or_default();
        add(&mut costs, machine, micros);
        let value = serde_json::to_vec(&costs).expect("strings and integers always serialize");
        ops.push(Op::Put { key: key.into(), value: value.into() });
    }
    Ok(ops)
}

/// Returns the costs of a month, including those of the VMs that still exist.
pub async fn of_month(store: &dyn Store, month: Month) -> Result<Vec<Cost>, LedgerError> {
    let stored = store.range(&KeyRange::prefix(month_prefix(month)), RangeOptions::default()).await?;
    let mut by_account: BTreeMap<String, Vec<Cost>> = BTreeMap::new();
    for entry in &stored.entries {
        for cost in decode(entry)? {
            by_account.entry(cost.account.clone()).or_default().push(cost);
        }
    }
    // At the same revision, each VM is either in the ledger or in the stored costs.
    let ledger = ledger::read_at(store, Some(stored.revision)).await?;
    for machine in ledger.iter().flat_map(|(_, ledger)| ledger.machines.values()) {
        if let Some(micros) = by_month(machine, ledger::now()).remove(&month) {
            add(by_account.entry(account(machine).to_owned()).or_default(), machine, micros);
        }
    }
    Ok(by_account.into_values().flatten().collect())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_hour_belongs_to_the_month_in_which_it_began() {
        let second = |text: &str| text.parse::<Timestamp>().unwrap().as_second();
        let mut machine = crate::plan::tests::machine(1000, second("2027-01-31T22:30:00Z"));
        let now = second("2027-03-01T00:10:00Z");
        assert_eq!(by_month(&machine, now), BTreeMap::new(), "the cloud has not confirmed a VM");
        machine.vm = Some("1".to_owned());
        assert_eq!(Vec::from_iter(by_month(&machine, now).into_values()), [2000, 1000], "no list has shown it since");
        machine.seen_at = now;
        assert_eq!(Vec::from_iter(by_month(&machine, now).into_values()), [2000, 28 * 24 * 1000, 0]);
    }
}
