//! Implementations of the subcommands other than `serve`.

pub(crate) mod abuse;
pub(crate) mod account;
pub(crate) mod admitted_bidders;
pub(crate) mod atproto_relay;
pub(crate) mod backup;
pub(crate) mod bidder;
pub(crate) mod check_host;
pub(crate) mod cloud;
pub(crate) mod console;
pub(crate) mod dev;
pub(crate) mod doctor;
pub(crate) mod drain;
pub(crate) mod guest_image;
pub(crate) mod image;
pub(crate) mod ingress;
pub(crate) mod ingress_relay;
pub(crate) mod key;
pub(crate) mod missing_files;
pub(crate) mod pki;
pub(crate) mod prepare_host;
pub(crate) mod refresh_kernel;
pub(crate) mod relay;
pub(crate) mod requester;
pub(crate) mod root;
pub(crate) mod service;
pub(crate) mod sign_in;
pub(crate) mod state_holder;
pub(crate) mod status;
pub(crate) mod store;
pub(crate) mod terminal;
pub(crate) mod trust;
pub(crate) mod usage;
pub(crate) mod vm;

use socialweb::commands::{answers, cluster, login, requests, signals};
