//! The registry as its callers see it: requests in, responses and watch events out, over the
//! in-memory store.
#![allow(clippy::unwrap_used)]

mod admission;
mod applying;
mod bad_inputs;
mod base_layer;
mod clusters;
mod conversions;
mod custom;
mod deleting;
mod hook;
mod isolation;
mod lists;
mod pods;
mod policies;
mod quotas;
mod services;
mod shapes;
mod storage_classes;
mod support;
mod watches;
mod webhooks;
mod writes;
