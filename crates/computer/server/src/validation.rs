//! Checks a configuration as a whole.

use crate::config::{Config, Domain};
use crate::{listen, local_host, renting};
use anyhow::{Context, Result, ensure};
use server_base::files;

impl Config {
    /// Makes every check that needs neither the network nor a port. It reads the files that the configuration names,
    /// and writes none, so it can run beside a server that uses the same state directory.
    pub fn validate(&self) -> Result<()> {
        self.log.validate()?;
        self.domain.as_ref().map_or(Ok(()), Domain::validate)?;
        let admits_anyone = self.gateway.as_ref().is_some_and(|gateway| gateway.sign_in.anyone);
        if admits_anyone && let Some(domain) = &self.domain {
            domain.validate_for_strangers(self.ingress.as_ref().and_then(|ingress| ingress.domain.as_deref()))?;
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
        if self.providers.nodes.is_none() {
            local_host::check_confinement(self)?;
        }
        self.storage.validate(&self.state_dir)?;
        self.backups.as_ref().map_or(Ok(()), |backups| backups.validate(&self.state_dir))?;
        if let Some(gateway) = &self.gateway {
            gateway.validate(listen::choose_address(&self.state_dir.join(files::ADDRESS), self.api.listen))?;
        }
        self.relays.validate(self)?;
        listen::validate(self)?;
        self.api.validate()?;
        if let Some(certificates) = &self.certificates {
            certificates.validate(self)?;
        }
        if let Some(ingress) = &self.ingress {
            ingress.validate()?;
        }
        Ok(())
    }

    /// Rejects a component that needs another one, which is disabled.
    fn validate_dependencies(&self) -> Result<()> {
        if self.renting.is_enabled() {
            ensure!(
                self.link.is_some(),
                "renting needs --link-relay, through which nodes reach this server. `socialweb-computer relay link` \
                 starts one"
            );
            ensure!(self.gateway.is_some(), "renting needs --gateway-listen, at which the renting accounts sign in");
        }
        ensure!(
            self.ssh.is_none() || self.renting.is_enabled(),
            "the SSH gateway rents its VMs from the compute market, so it needs --market-relay or --market-bidder"
        );
        Ok(())
    }
}
