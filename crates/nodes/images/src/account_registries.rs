//! Decides which image names refer to the registry of the calling cluster's account.

use oci::Reference;

/// The names of the accounts' registries. See [`ImageService::with_account_registries`](crate::ImageService::with_account_registries).
#[derive(Clone, Debug, Default)]
pub struct AccountRegistries {
    /// The host that exists only in image names. Neither this host nor a node looks it up.
    pub internal_host: String,
    /// Each `HOST[:PORT]` at which the gateway serves the registries.
    pub gateway_hosts: Vec<String>,
    /// The account ID of the operator's clusters.
    pub operator_account: String,
}

impl AccountRegistries {
    /// Whether the name has the internal host, with any port.
    pub(crate) fn is_internal(&self, name: &Reference) -> bool {
        name.registry.split(':').next().is_some_and(|host| host.eq_ignore_ascii_case(&self.internal_host))
    }

    /// Returns the account whose registry has `name`, for a cluster of `account` or else of the operator.
    pub(crate) fn select<'a>(
        &'a self,
        account: Option<&'a str>,
        name: &Reference,
        has_credentials: bool,
    ) -> Option<&'a str> {
        let is_on_gateway = self.gateway_hosts.iter().any(|host| host.eq_ignore_ascii_case(&name.registry));
        if !is_on_gateway && !name.registry.eq_ignore_ascii_case(&self.internal_host) {
            return None;
        }
        // The operator's clusters run the images of another account with that account's token as a pull secret.
        if account.is_none() && is_on_gateway && has_credentials {
            return None;
        }
        Some(account.unwrap_or(&self.operator_account))
    }
}
