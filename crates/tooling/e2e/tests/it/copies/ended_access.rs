//! A restore of an earlier backup brings back the data, and none of the access that has ended since.

mod long {
    use crate::copies::restores::{BackupDirectory, back_up, run_json};
    use anyhow::{Result, ensure};
    use e2e::gateway::{Credential, GatewayEnv, User, local_network, string};
    use e2e::{Artifacts, Cli, Mode};
    use serde_json::json;
    use std::fs;

    #[test]
    fn access_stays_ended_and_the_owner_of_a_deleted_account_gets_its_data() -> Result<()> {
        let directory = BackupDirectory::new()?;
        let network = local_network()?;
        let flags = [&directory.flag(), "--backup-interval=0", "--allow-anyone", "--no-prepare"];
        let gateway = GatewayEnv::with_mode(Mode::ChildProcess, &network, &flags)?;
        let owner = User::create(&network, "owner.test")?.tokens();
        let deleted_user = User::create(&network, "deleted.test")?;
        let deleted = deleted_user.tokens();
        let suspended_user = User::create(&network, "suspended.test")?;
        let suspended = suspended_user.tokens();
        gateway.cluster(&deleted, "blog")?.0.run_ok(&["create", "configmap", "posts"])?;
        gateway.cluster(&suspended, "spam")?;
        gateway.call(&owner, "createCluster", &json!({"name": "shop", "access": "private"}))?;
        let (_, serial) = gateway.cluster(&owner, "shop")?;
        gateway.call(&owner, "addMember", &json!({"member": "suspended.test", "role": "edit"}))?;
        let create_token = |name: &str| {
            gateway.call(&owner, "createToken", &json!({"name": name, "actions": ["deploy"], "clusters": ["shop"]}))
        };
        let kept_token = create_token("kept")?;
        let revoked_token = create_token("revoked")?;
        gateway.call(&owner, "createAccessCredential", &json!({"cluster": "shop", "kind": "secret", "name": "ci"}))?;
        let access = gateway.call(&owner, "getClusterAccess", &json!({"cluster": "shop"}))?;
        let earlier = back_up(&gateway.env)?;

        gateway.call(&owner, "removeMember", &json!({"member": "suspended.test"}))?;
        gateway.call(&owner, "revokeToken", &json!({"id": revoked_token["id"]}))?;
        gateway.call(&owner, "revokeKubeconfig", &json!({"name": "shop", "serial": serial}))?;
        let link = json!({"cluster": "shop", "id": access["credentials"][0]["id"]});
        gateway.call(&owner, "revokeAccessCredential", &link)?;
        let env = gateway.env;
        env.run(&["admin", "account", "suspend", suspended_user.did.as_str()])?;
        env.run(&["admin", "account", "delete", deleted_user.did.as_str(), "--yes"])?;
        let takedown = api::takedown::Takedown::of_site("spam.example.com", "phishing");
        env.root_kubectl().apply(&json!(takedown).to_string())?;
        back_up(&env)?;

        env.stop()?;
        let state = env.directory().join("state");
        let original = env.directory().join("original");
        fs::rename(&state, &original)?;
        let restore = format!(
            "admin restore --replace --from={} --backup={earlier} --encryption-key-file={} --state={}",
            directory.path().display(),
            original.join("encryption.key").display(),
            state.display()
        );
        let warnings = Cli::new(Artifacts::from_environment()?)?.run(&restore)?.errors;
        for expected in ["stays removed from the account", &serial, "stays suspended", "the takedown site-"] {
            ensure!(warnings.contains(expected), "{expected} is not in {warnings}");
        }
        fs::copy(original.join("encryption.key"), state.join("encryption.key"))?;
        env.start()?;
        let gateway = GatewayEnv::connect(env)?;

        assert_eq!(gateway.call(&owner, "listMembers", &json!({}))?["members"], json!([]));
        gateway.call(&Credential::Bearer(string(&kept_token["token"])?), "getSession", &json!({}))?;
        let revoked = Credential::Bearer(string(&revoked_token["token"])?);
        assert_eq!(gateway.outcome(&revoked, "getSession", &json!({}))?, "401 Unauthorized");
        assert_eq!(gateway.call(&owner, "getClusterAccess", &json!({"cluster": "shop"}))?["credentials"], json!([]));
        assert_eq!(gateway.outcome(&suspended, "listBackups", &json!({}))?, "403 IdentityRevoked");
        ensure!(run_json(&gateway.env, &["admin", "abuse", "list"])?.to_string().contains("spam.example.com"));
        gateway.cluster(&deleted, "blog")?.0.run_ok(&["get", "configmap/posts"])?;
        gateway.env.teardown()
    }
}
