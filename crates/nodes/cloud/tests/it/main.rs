//! Tests of the drivers and the provider against the simulated cloud.

mod crashes;
mod drivers;
mod provider;
mod stock;
mod support;
