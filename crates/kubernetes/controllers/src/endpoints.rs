//! Maintains the Endpoints and EndpointSlices of Services.

mod addresses;
mod controller;
mod mirror;
mod slices;
mod subsets;
mod trigger;

pub(crate) use controller::Options;
pub(crate) use controller::spawn;

#[cfg(test)]
mod tests;
