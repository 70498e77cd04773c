//! The interface between `vm run` and the party that keeps its rentals.

use super::link_settings::LinkSettings;
use super::webrtc::TunnelOffer;
use crate::account_names::Directory;
use crate::program::PROGRAM;
use anyhow::{Result, anyhow};
use async_trait::async_trait;
use atproto::Secret;
use jiff::Timestamp;
use rental_client::{Rental, Request, SecretFile};

/// The rentals of one account. A method that takes a [`Rental`] never affects a later rental of the same name.
#[async_trait(?Send)]
pub trait Backend {
    /// Starts a rental, and returns without waiting for bids.
    async fn request(&self, request: Request, secrets: Vec<SecretFile>) -> Result<Rental>;

    /// Returns the rentals, including those that ended recently.
    async fn list(&self) -> Result<Vec<Rental>>;

    /// Returns the newest rental with this name.
    async fn get(&self, name: &str) -> Result<Rental>;

    /// Returns the rental's state after a short wait, which may end early if the state differs from `seen`.
    async fn poll(&self, seen: &Rental) -> Result<Rental>;

    /// Begins to release the rental. Succeeds if it has already ended.
    async fn release(&self, rental: &Rental) -> Result<()>;

    /// Sets the time at which the rental is released.
    async fn set_expiry(&self, rental: &Rental, time: Timestamp) -> Result<()>;

    /// Requests the start of a service unless that has been done, and returns the rental's current state.
    async fn start_service(&self, rental: &Rental, service: rental_client::GuestService) -> Result<Rental>;

    /// Returns the OpenSSH private key for root.
    async fn ssh_key(&self, rental: &Rental) -> Result<Secret>;

    /// Returns the default STUN server for WebRTC.
    async fn stun_server(&self) -> Result<Option<String>>;

    /// Sends an offer to a WebRTC tunnel of the VM, and returns the session description of its answer.
    async fn connect_tunnel(&self, rental: &Rental, offer: TunnelOffer) -> Result<String>;

    /// Returns the settings for dialing the VM.
    fn link_settings(&self, rental: &Rental) -> Result<LinkSettings>;

    /// Returns the flags that select this backend in another process, regardless of its environment.
    fn flags(&self) -> Vec<String>;

    /// Returns the `vm` command with these arguments that a message suggests to the user.
    fn suggest(&self, arguments: &str) -> String {
        format!("{PROGRAM} vm {arguments}")
    }

    /// Returns the party that looks up other accounts.
    fn directory(&self) -> Directory<'_>;

    /// Finishes the work that would otherwise be left to a later command.
    async fn close(&self) {}

    /// Makes [`Self::close`] return without waiting.
    fn abandon(&self) {}
}

/// A request is invalid or not allowed, so repeating it would not help.
#[derive(Debug)]
pub(super) struct Refused(String);

impl std::fmt::Display for Refused {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(&self.0)
    }
}

impl std::error::Error for Refused {}

/// Marks an error as [`Refused`].
pub fn refused(error: anyhow::Error) -> anyhow::Error {
    Refused(format!("{error:#}")).into()
}

pub fn not_found(backend: &dyn Backend, name: &str) -> anyhow::Error {
    anyhow!("you have no VM named {name}; `{}` shows your VMs", backend.suggest("list"))
}
