//! `vm list`: shows the account's VMs.

use crate::account_names::{Directory, Handles};
use crate::output::{Format, table};
use crate::program::PROGRAM;
use crate::remote::printable;
use anyhow::Result;
use jiff::Timestamp;
use rental_client::ssh::describe_end;
use rental_client::{Phase, Rental};

const HEADINGS: [&str; 8] = ["NAME", "PHASE", "CPUS", "MEMORY", "AGE", "EXPIRES", "BIDDER", "DETAILS"];

pub(super) async fn print(
    mut rentals: Vec<Rental>,
    include_ended: bool,
    output: Format,
    directory: Directory<'_>,
) -> Result<()> {
    rentals.retain(|rental| include_ended || rental.phase != Phase::Ended);
    rentals.sort_by_key(|rental| rental.created_at);
    let bidders: Vec<_> = rentals.iter().filter_map(|rental| Some(rental.bidder.as_ref()?.as_str())).collect();
    let handles = directory.handles_for(output, &bidders.join(" ")).await;
    output.print(&rentals, || {
        if rentals.is_empty() {
            return format!("No VMs. Rent one with `{PROGRAM} vm run --hold`");
        }
        let now = Timestamp::now();
        printable(&table(&HEADINGS, &rentals.iter().map(|rental| row(rental, now, &handles)).collect::<Vec<_>>()))
    })
}

/// Returns the tag and URL of each tunnel.
pub(super) fn urls(rental: &Rental) -> impl Iterator<Item = (&str, &str)> {
    // The relay of `dev up` serves plain HTTP.
    let is_url = |address: &str| address.starts_with("https://") || address.starts_with("http://");
    let reports = rental.addresses.iter().filter(move |report| is_url(&report.address));
    reports.filter_map(|report| Some((report.tag.as_deref()?, report.address.as_str())))
}

fn row(rental: &Rental, now: Timestamp, handles: &Handles) -> Vec<String> {
    let (expires, details) = if rental.is_active() {
        let expires = rental.expires_at.map_or_else(|| "never".to_owned(), |time| format!("in {}", between(now, time)));
        let webrtc = rental.webrtc_tunnels.iter().map(|tunnel| format!("{}=webrtc:{}", tunnel.tag, tunnel.port));
        (expires, urls(rental).map(|(tag, url)| format!("{tag}={url}")).chain(webrtc).collect::<Vec<_>>().join(" "))
    } else {
        ("-".to_owned(), describe_end(rental))
    };
    vec![
        rental.name.clone(),
        format!("{:?}", rental.phase),
        rental.cpus.to_string(),
        format!("{}Mi", rental.memory_mib),
        between(rental.created_at, now),
        expires,
        rental.bidder.as_ref().map_or_else(|| "-".to_owned(), |did| handles.annotate(did.as_str())),
        details,
    ]
}

/// Formats a duration in the largest unit that it contains twice.
fn between(start: Timestamp, end: Timestamp) -> String {
    let seconds = end.duration_since(start).as_secs().max(0);
    let unit = [(86_400, 'd'), (3600, 'h'), (60, 'm')].into_iter().find(|(length, _)| seconds >= 2 * length);
    let (length, suffix) = unit.unwrap_or((1, 's'));
    format!("{}{suffix}", seconds / length)
}
