//! Value types shared by Kubernetes API clients, the server and CEL: `Status` errors, quantities, name formats and RE2
//! regular expressions.

pub mod names;
pub mod quantity;
pub mod re2;
pub mod status;
