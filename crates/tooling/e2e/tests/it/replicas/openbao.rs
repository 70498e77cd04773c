//! Replicas that share a remote OpenBao as their vault.

use super::*;
use e2e::Mode;
use e2e::openbao::OpenBao;

mod long {
    use super::*;

    #[test]
    fn replicas_share_one_openbao() -> Result<()> {
        let (etcd, bao) = (Etcd::start(1)?, OpenBao::start_with_tls()?);
        let vault_flags = crate::openbao::approle_flags(&bao)?;
        let flags: Vec<&str> = vault_flags.iter().map(String::as_str).collect();
        let fleet = features::start_pair(Mode::InProcess, &etcd, &flags)?;
        // Replicas forward requests to each other with a secret from the vault.
        let tenant = fleet.create_cluster("shop", &[])?;
        for replica in 0..2 {
            until("a response", WAIT_TIMEOUT, || Ok(tenant.try_get(replica, "/api/v1/namespaces/default").is_some()))?;
        }
        bao.cli.run("read secret/data/socialweb/secrets/replicas/secret")?;
        crate::openbao::wait_for_condition(&fleet.replicas[0].env.root_kubectl(), "remoteopenbaos", "Ready", "Ready")?;
        fleet.teardown()
    }
}
