//! Tests of the registry's responses and watch events, using the in-memory store.
#![allow(clippy::unwrap_used)]

mod admission;
mod amplification;
mod apply;
mod bad_inputs;
mod base_layer;
mod clusters;
mod content_negotiation;
mod conversions;
mod custom;
mod delete;
mod forged_names;
mod hook;
mod isolation;
mod lists;
mod pods;
mod policies;
mod privacy;
mod properties;
mod quotas;
mod services;
mod statuses;
mod storage_classes;
mod support;
mod unreadable;
mod watches;
mod webhooks;
mod writes;
