//! Finds an account on the local server, for the operator's flags.

use anyhow::{Context, Result, ensure};
use api::Workspace;
use api::account::workspace_name;
use atproto::AtIdentifier;
use controller_runtime::{Client, ListOptions};

pub async fn find_workspace(client: &Client, account: &AtIdentifier) -> Result<Workspace> {
    let found = match account {
        AtIdentifier::Did(did) => client.get("", &workspace_name(did.as_str())).await?,
        AtIdentifier::Handle(handle) => {
            let mut matches: Vec<Workspace> = client.list("", &ListOptions::default()).await?;
            matches.retain(|workspace| workspace.handle() == Some(handle.as_str()));
            ensure!(
                matches.len() <= 1,
                "several accounts have signed in as {handle}; use a DID from `admin account list`"
            );
            matches.pop()
        }
    };
    found.with_context(|| {
        format!("there is no account {account}; `socialweb-computer admin account list` shows all accounts")
    })
}
