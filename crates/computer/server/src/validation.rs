//! Checks a configuration as a whole.

use crate::config::gateway::check_confinement;
use crate::config::{Config, Domain};
use crate::{listen, renting};
use anyhow::{Context, Result, ensure};
use server_base::files;

impl Config {
    /// Makes every check that needs neither the network nor a port. It reads the files that the configuration names,
    /// and writes none, so it can run beside a server that uses the same state directory.
    pub fn validate(&self) -> Result<()> {
        self.log.validate()?;
        self.domain.as_ref().map_or(Ok(()), Domain::validate)?;
        if let Some(reason) = self.reason_to_refuse_strangers() {
            ensure!(!self.gateway.sign_in.anyone, "with --allow-anyone, {reason}");
            ensure!(!self.issuers.admits_anyone(), "with `allow-anyone` in --issuers-file, {reason}");
        }
        self.renting.validate()?;
        self.validate_dependencies()?;
        if let Some(cloud) = &self.cloud {
            cloud.validate(self)?;
        }
        if let Some(ssh) = &self.ssh {
            ssh.sessions.check_vm_size().context("--ssh-vm-cpus or --ssh-vm-memory is invalid")?;
        }
        self.machines.validate()?;
        renting::check_foreign_agent(self)?;
        if self.admits_accounts() && self.confines_accounts() {
            check_confinement()?;
        }
        self.storage.validate(&self.state_dir)?;
        self.backups.as_ref().map_or(Ok(()), |backups| backups.validate(&self.state_dir))?;
        self.gateway.validate(listen::choose_address(&self.state_dir.join(files::ADDRESS), self.api.listen))?;
        self.relays.validate(self)?;
        listen::validate(self)?;
        self.api.validate()?;
        if let Some(certificates) = &self.certificates {
            certificates.validate(self)?;
        }
        self.ingress.validate()
    }

    /// Returns the reason why the server must not admit every account, if tenants' pages share the console's domain.
    pub(crate) fn reason_to_refuse_strangers(&self) -> Option<String> {
        let domain = self.domain.as_ref()?;
        let ingress_domain = self.ingress.domain.as_deref();
        let relay_domain = self.renting.ingress_relay.as_ref().map(ingress_relay::RelayUrl::domain);
        if !ingress_domain.into_iter().chain(relay_domain).any(|parent| domain.is_shared_with(parent)) {
            return None;
        }
        Some(format!(
            "one stranger's page can put all of {} on the browsers' block lists, including the console; add \
             --pages-domain with a second registered domain",
            domain.name
        ))
    }

    /// Rejects a component that needs another one, which is disabled.
    fn validate_dependencies(&self) -> Result<()> {
        if self.renting.is_enabled() {
            ensure!(
                self.link.is_some(),
                "renting needs --link-relay, through which nodes reach this server. `socialweb-computer relay link` \
                 starts one"
            );
        }
        ensure!(
            self.ssh.is_none() || self.renting.is_enabled(),
            "the SSH gateway rents its VMs from the compute market, so it needs --market-relay or --market-bidder"
        );
        Ok(())
    }
}
