//! Maintains the Endpoints and EndpointSlices of Services.

mod addresses;
mod controller;
mod mirror;
mod slices;
mod subsets;
mod trigger;

pub use controller::{Options, spawn};
pub use mirror::mirror;
pub use slices::{Plan, plan_slices};
pub use subsets::endpoints;

#[cfg(test)]
mod tests;
