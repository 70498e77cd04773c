//! Loads the policies that users supply.

pub use market_protocol::policy::{from_workflow, load, parse};
