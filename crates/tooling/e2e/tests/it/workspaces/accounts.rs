//! Tests that an account's owner can nest workspaces, and that the account's limits and suspension apply in them.

use super::*;
use e2e::gateway::{GatewayEnv, User, local_network, string};

mod long {
    use super::*;

    #[test]
    fn an_owner_nests_workspaces_within_the_limits_of_the_account() -> Result<()> {
        let network = local_network()?;
        let flags = ["--allow-anyone", "--account-max-clusters=2", "--account-max-volume-size=100Mi"];
        let gateway = GatewayEnv::simulated(&network, &flags)?;
        User::create(&network, "owner.test")?;
        let sign_in = || -> Result<_> {
            let session = gateway.sign_in("owner.test")?;
            let issued = gateway.call(&session, "getWorkspaceKubeconfig", &json!({}))?;
            Ok((gateway.kubectl(&string(&issued["kubeconfig"])?)?, session))
        };
        let ((owner, session), root) = (sign_in()?, gateway.env.root_kubectl());
        let account = root.names(&["workspaces"])?.pop().context("there is no account")?;
        let top = format!("root:{}", account.rsplit('/').next().unwrap_or_default());
        let annotate = |annotation: &str| {
            root.run_ok(&["annotate", "--overwrite", &account, &format!("socialweb.computer/{annotation}")])
        };
        let (dev_path, deep_path) = (format!("{top}:dev"), format!("{top}:dev:deep"));
        let (dev, deep) = (create_at(&owner, &dev_path)?, create_at(&owner, &deep_path)?);

        annotate("max-workspaces=2")?;
        refused(&owner, &workspace("third", json!({})), "maximum of 2 workspace")?;
        let (first, second) = (create_cluster(&owner, &top, "ci")?, create_cluster(&owner, &deep_path, "ci")?);
        refused(&dev, &cluster("third"), "maximum of 2 cluster")?;
        let claim = crate::volumes::claim("data", "64Mi").to_string();
        second.apply(&claim)?;
        second.until("pvc/data", |claim| claim["status"]["phase"] == "Bound")?;
        first.apply(&claim)?;
        until("the volume limit", WAIT_TIMEOUT, || {
            Ok(first.output(&["events"])?.contains("volume limit of 100Mi (64Mi"))
        })?;
        annotate("max-stored-bytes=100Ki")?;
        let large = json!({"apiVersion": "v1", "kind": "ConfigMap", "metadata": {"name": "large"},
            "data": {"text": "x".repeat(60_000)}});
        create(&deep, &large)?;
        for kubectl in [&owner, &dev, &first] {
            refused(kubectl, &large, "would exceed the account's limit")?;
        }

        // The owner is an administrator, but cannot change what the operator and the controllers rely on.
        dev.run(&["annotate", "workspace/deep", "socialweb.computer/max-clusters=9"])?
            .expect_error("only to an account")?;
        deep.run(&["annotate", "cluster/ci", "socialweb.computer/ingress-hosts=example.com"])?
            .expect_error("operator")?;
        deep.run(&["annotate", "cluster/ci", "socialweb.computer/verified-hosts=example.com"])?
            .expect_error("operator")?;
        let address = std::fs::read_to_string(gateway.env.directory().join("state/address"))?;
        owner.run(&["--server", address.trim(), "get", "--raw", "/clusters/root/doctor"])?.expect_error("Forbidden")?;
        let ready = r#"-p={"status":{"nodes":5}}"#;
        deep.run(&["patch", "cluster/ci", "--subresource=status", "--type=merge", ready])?.expect_error("operator")?;
        let node_claim =
            json!({"apiVersion": "socialweb.computer/v1alpha1", "kind": "NodeClaim", "metadata": {"name": "n"}});
        refused(&owner, &node_claim, "only the server's operator")?;
        dev.run(&["create", "deployment", "web", "--image=busybox"])?.expect_error("a workspace runs no workloads")?;
        deep.run_ok(&["patch", "cluster/ci", "--type=merge", r#"-p={"metadata":{"finalizers":null}}"#])?;
        ensure!(deep.get("cluster/ci")?["metadata"]["finalizers"] == json!(["socialweb.computer/cluster"]));

        // Signing out revokes the certificate and what was obtained with it. A suspension blocks every other
        // credential.
        let robot = service_account(&dev, "robot")?;
        let watch_url = "/api/v1/namespaces?watch=true";
        let watch = deep.stream(&["get", "--raw", watch_url])?;
        watch.wait_for_output("kube-system", WAIT_TIMEOUT)?;
        assert_eq!(gateway.call(&session, "deleteSession", &json!({}))?, json!({"revokedKubeconfigs": 1}));
        watch.wait(WAIT_TIMEOUT)?;
        for kubectl in [&deep, &robot, &second] {
            kubectl.run(&["get", "--raw", "/api"])?.expect_error("You must be logged in")?;
        }
        let (owner, _) = sign_in()?;
        let operators_robot = service_account(&at(&root, &dev_path)?, "operators-robot")?;
        annotate("denied=Operator")?;
        operators_robot.run(&["get", "--raw", "/api"])?.expect_error("access is revoked")?;
        at(&root, &deep_path)?.until("cluster/ci", |cluster| cluster.to_string().contains("Suspended"))?;
        annotate("denied-")?;
        owner.run(&["get", "--raw", "/api"])?.expect_error("You must be logged in")?;

        // A tenant's policy does not block the controllers, and a deletion frees the limits.
        let (owner, _) = sign_in()?;
        let (api_version, metadata) = ("admissionregistration.k8s.io/v1", json!({"name": "keep"}));
        let rule = json!({"apiGroups": ["*"], "apiVersions": ["*"], "operations": ["*"], "resources": ["*/*"]});
        let policy = json!({"apiVersion": api_version, "kind": "ValidatingAdmissionPolicy", "metadata": metadata,
            "spec": {"matchConstraints": {"resourceRules": [rule]}, "validations": [{"expression": "false"}]}});
        let binding = json!({"apiVersion": api_version, "kind": "ValidatingAdmissionPolicyBinding",
            "metadata": metadata,
            "spec": {"policyName": "keep", "validationActions": ["Deny"]}});
        refused(&owner, &policy, "use a nested workspace")?;
        let deep = at(&owner, &deep_path)?;
        deep.apply(&format!("{policy}\n{binding}"))?;
        deep.run(&["delete", "cluster/ci"])?.expect_error("ValidatingAdmissionPolicy 'keep'")?;
        owner.run_ok(&["delete", "workspace/dev"])?;
        create(&create_at(&owner, &format!("{top}:again"))?, &large)?;
        create_at(&owner, &format!("{top}:again:deep"))?;
        create(&owner, &cluster("third"))?;

        // The account can see, restore and purge the cluster that was deleted with its workspace.
        let (_, session) = sign_in()?;
        annotate("max-clusters=3")?;
        annotate("max-stored-bytes=1Mi")?;
        annotate("max-volume-bytes=128Mi")?;
        let id = gateway.call(&session, "listBackups", &json!({"deleted": true}))?["backups"][0]["id"].take();
        gateway.call(&session, "restoreCluster", &json!({"source": "ci", "name": "returned", "backup": id}))?;
        let purge = |input| anyhow::Ok(gateway.call(&session, "purgeCluster", &input)?["purged"].take());
        assert_eq!(purge(json!({"name": "ci"}))?, json!([]), "the name alone means the account's own cluster");
        assert_eq!(purge(json!({"name": "ci", "backup": id}))?, json!([id]));
        gateway.env.teardown()
    }

    #[test]
    fn the_schemas_of_exports_are_limited_for_the_whole_account() -> Result<()> {
        const EXCEEDED: &str = "the schemas of the account's APIExports";
        let network = local_network()?;
        let gateway = GatewayEnv::simulated(&network, &["--allow-anyone", "--account-max-stored-size=1Mi"])?;
        User::create(&network, "owner.test")?;
        let session = gateway.sign_in("owner.test")?;
        let issued = gateway.call(&session, "getWorkspaceKubeconfig", &json!({}))?;
        let owner = gateway.kubectl(&string(&issued["kubeconfig"])?)?;
        let top = string(&owner.get("logicalcluster/cluster")?["metadata"]["annotations"]["kcp.io/path"])?;
        let in_cluster = create_cluster(&owner, &top, "ci")?;
        let nested = create_at(&owner, &format!("{top}:dev"))?;

        // The limit has room for four copies of this schema.
        let version = json!({"name": "v1", "served": true, "storage": true,
            "schema": {"type": "object", "description": "x".repeat(230_000)}});
        let schema = json!({"apiVersion": "apis.kcp.io/v1alpha1", "kind": "APIResourceSchema",
            "metadata": {"name": "r1.hats.shop.example"},
            "spec": {"group": "shop.example", "names": {"plural": "hats", "kind": "Hat"}, "scope": "Cluster",
                "versions": [version]}});
        let object = |kind: &str, name: &str, spec: Value| {
            json!({"apiVersion": "apis.kcp.io/v1alpha2", "kind": kind,
                "metadata": {"name": name}, "spec": spec})
        };
        let resources =
            json!({"resources": [{"group": "shop.example", "name": "hats", "schema": "r1.hats.shop.example"}]});
        let export = |name| object("APIExport", name, resources.clone());
        for kubectl in [&nested, &in_cluster] {
            create(kubectl, &schema)?;
            create(kubectl, &export("first"))?;
        }
        let fork = |name| gateway.call(&session, "forkCluster", &json!({"source": "ci", "name": name}));
        fork("copy")?;
        create(&nested, &export("second"))?;
        refused(&nested, &export("third"), EXCEEDED)?;
        let error = fork("refused").err().context("the fork has exceeded the limit")?;
        ensure!(format!("{error:#}").contains(EXCEEDED), "{error:#}");

        // A deleted export counts until its last binding is gone.
        create(&nested, &object("APIBinding", "hats", json!({"reference": {"export": {"name": "second"}}})))?;
        nested.run_ok(&["delete", "apiexport/second"])?;
        refused(&nested, &export("third"), EXCEEDED)?;
        nested.run_ok(&["delete", "apibinding/hats"])?;
        until("the record to be removed", WAIT_TIMEOUT, || Ok(create(&nested, &export("third")).is_ok()))?;
        gateway.env.teardown()
    }
}
