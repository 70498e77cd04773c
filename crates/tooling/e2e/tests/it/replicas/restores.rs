//! A restore in place works through every replica, and the leader finishes one whose replica has failed.

mod extended {
    use crate::api_sharing::{BINDING, EXPORT, shirt, visible_shirts};
    use crate::copies::restores::{BackupDirectory, back_up};
    use crate::replicas::features::start_pair;
    use crate::replicas::fleet::Fleet;
    use crate::volumes::{claim, pod, shell, start};
    use anyhow::{Result, ensure};
    use e2e::stores::{Etcd, Postgres};
    use e2e::{Mode, WAIT_TIMEOUT, until};
    use std::fs;

    #[test]
    fn each_replica_restores_a_suspended_a_hibernated_and_an_offline_cluster() -> Result<()> {
        let etcd = Etcd::start(1)?;
        let directory = BackupDirectory::new()?;
        let flags = [&directory.flag(), "--backup-keep-last=9", "--hibernate-after=1s"];
        let fleet = start_pair(Mode::InProcess, &etcd, &flags)?;
        let tenant = fleet.create_cluster("shop", &["--sleep-mode=suspend"])?;
        let kubectl = &tenant.kubectl;
        let owner = &fleet.replicas[fleet.owner(&tenant)?].env;
        let other = &fleet.replicas[fleet.other(fleet.owner(&tenant)?)].env;
        kubectl.apply(&claim("data", "16Mi").to_string())?;
        start(kubectl, &pod("main", "data"))?;
        shell(kubectl, "main", "echo first > /data/file")?;
        let backup = back_up(owner)?;
        let restore = ["cluster", "restore", "shop", "--in-place", "--backup", &backup];
        let expect_backup_content = || {
            kubectl.wait(&["pod/main"], "--for=condition=Ready")?;
            assert_eq!(shell(kubectl, "main", "cat /data/file")?, "first");
            shell(kubectl, "main", "echo later > /data/file")
        };

        expect_backup_content()?;
        until("the suspension", WAIT_TIMEOUT, || Ok(owner.run(&["cluster", "sleep", "shop"]).is_ok()))?;
        other.run(&restore)?;
        expect_backup_content()?;

        owner.run(&["cluster", "stop", "shop"])?;
        owner.run(&["cluster", "start", "shop"])?;
        until("hibernation", WAIT_TIMEOUT, || Ok(owner.run(&["cluster", "get", "shop"])?.contains("Hibernated=True")))?;
        owner.run(&restore)?;
        expect_backup_content()?;

        let takedown = serde_json::json!({"apiVersion": "socialweb.computer/v1alpha1", "kind": "Takedown",
            "metadata": {"name": "shop"}, "spec": {"reason": "malware", "logicalCluster": kubectl.logical_cluster()?}});
        owner.root_kubectl().apply(&takedown.to_string())?;
        owner.wait_for_no_machines()?;
        let output = other.run(&restore)?;
        ensure!(output.contains("and is Offline"), "{output}");
        owner.run(&["cluster", "delete", "shop"])?;
        other.run(&[&restore[..], &["--stopped"]].concat())?;
        until("the takedown", WAIT_TIMEOUT, || Ok(owner.run(&["cluster", "get", "shop"])?.contains("malware")))?;
        fleet.teardown()
    }

    #[test]
    fn the_leader_finishes_the_restore_of_a_cluster_that_exports_and_binds_apis() -> Result<()> {
        let postgres = Postgres::start()?;
        let directory = BackupDirectory::new()?;
        let store_url = |proxies: &[_]| postgres.url_for(proxies, "replicas");
        let mut fleet = Fleet::start(Mode::ChildProcess, 2, &[postgres.address()], store_url, &[&directory.flag()])?;
        let tenant = fleet.create_cluster("shop", &[])?;
        let kubectl = &tenant.kubectl;
        let failing = fleet.replicas.remove(0);
        let survivor = &fleet.replicas[0];
        failing.env.root_kubectl().apply(EXPORT)?;
        let for_hats =
            |manifest: &str| manifest.replace("shirt", "hat").replace("Shirt", "Hat").replace("path: root, ", "");
        for manifest in [BINDING, &shirt("one"), &for_hats(EXPORT), &for_hats(BINDING), &for_hats(&shirt("one"))] {
            kubectl.apply(manifest)?;
        }
        let backup = back_up(&failing.env)?;
        kubectl.apply(&shirt("two"))?;
        kubectl.run_ok(&["delete", "hat/one"])?;

        // The last step cannot create the cluster's directory.
        let obstacle = failing.env.directory().join("state/clusters").join(kubectl.logical_cluster()?);
        std::os::unix::fs::symlink("absent", &obstacle)?;
        let result = failing.env.run(&["cluster", "restore", "shop", "--in-place", "--backup", &backup]);
        ensure!(format!("{result:?}").contains("the restore was interrupted"), "{result:?}");
        failing.env.crash();
        fs::remove_file(obstacle)?;
        fleet.balancer.set_backends(vec![survivor.address]);
        until("the end of the restore", 2 * WAIT_TIMEOUT, || Ok(kubectl.get("hat/one").is_ok()))?;
        assert_eq!(visible_shirts(&survivor.env)?, 1);
        kubectl.apply(&for_hats(&shirt("two")))?;
        failing.env.discard()?;
        fleet.teardown()
    }
}
