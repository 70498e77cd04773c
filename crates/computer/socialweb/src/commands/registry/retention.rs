//! `registry retention`: shows or sets the rule that deletes old images.

use super::{MAX_LIST_BYTES, list_images};
use crate::arguments::registry::RetentionOptions;
use crate::output::Format;
use crate::remote::{Session, gateway_nsid, printable};
use anyhow::Result;
use atproto::xrpc::Call;
use jiff::SignedDuration;
use registry_protocol::{Image, Retention};
use serde::{Deserialize, Serialize};
use serde_json::json;

#[derive(Serialize, Deserialize)]
struct Outcome {
    retention: Option<Retention>,
    removed: Vec<Image>,
}

pub(super) async fn run(output: Format, session: &Session, options: &RetentionOptions) -> Result<()> {
    let outcome = if options.keep.is_some() || options.off {
        let mut input = json!({"keep": options.keep, "minAgeSeconds": options.min_age, "dryRun": options.dry_run});
        if let Some(fields) = input.as_object_mut() {
            fields.retain(|_, value| !value.is_null());
        }
        let call = Call::procedure(&gateway_nsid("setImageRetention")).json(&input);
        session.call(&call.max_response_bytes(MAX_LIST_BYTES)).await?
    } else {
        Outcome { retention: list_images(session).await?.retention, removed: Vec::new() }
    };
    output.print(&outcome, || printable(&describe(&outcome, options.dry_run)))
}

fn describe(Outcome { retention, removed }: &Outcome, is_dry_run: bool) -> String {
    let Some(rule) = retention else { return "the registry has no retention rule".to_owned() };
    let (keeps, verb) = if is_dry_run { ("would keep", "would remove") } else { ("keeps", "removed") };
    let mut lines = vec![format!(
        "each repository {keeps} its newest {} image(s), those younger than {:#}, and those in use",
        rule.keep,
        SignedDuration::from_secs(rule.min_age_seconds.into())
    )];
    for image in removed {
        let name = image.tags.first().map_or_else(|| format!("@{}", image.digest), |tag| format!(":{tag}"));
        lines.push(format!("{verb} {}{name}", image.repository));
    }
    lines.join("\n")
}
