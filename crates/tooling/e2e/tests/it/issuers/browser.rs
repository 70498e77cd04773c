//! An invitation to a private cluster in Chromium, with npm's `oidc-provider` as the issuer. The scenario is
//! `console/invitation.ts`.

use super::Fixture;
use super::mock::{CLIENT_ID, CLIENT_SECRET};
use anyhow::{Context, Result};
use atproto::Url;
use atproto::http::origin;
use e2e::gateway::{User, string};
use e2e::ingress::{LISTEN_FLAG, Site};
use e2e::interop::start_script;
use e2e::{IMAGE, WAIT_TIMEOUT, until};
use serde_json::json;

const SERVER_SCRIPT: &str = r#"mkdir -p /www/cgi-bin
    echo home > /www/index.html
    echo received > /www/hook
    echo 'printf "Content-Type: text/plain\r\n\r\n"; echo "orders $QUERY_STRING"' > /www/cgi-bin/orders
    httpd -f -p 80 -h /www"#;

/// Creates an account with one public app, and returns the app's URL.
fn deploy(fixture: &Fixture, handle: &str, name: &str) -> Result<Url> {
    let gateway = &fixture.gateway;
    let owner = User::create(&fixture.network, handle)?.tokens();
    let input = json!({"image": IMAGE, "name": name, "port": 80, "command": ["sh", "-c", SERVER_SCRIPT]});
    gateway.call(&owner, "deployImage", &input)?;
    let rollout = || gateway.call(&owner, "getRollout", &json!({"cluster": name, "name": name}));
    until("a ready app", WAIT_TIMEOUT, || Ok(rollout()?["phase"] == "Ready"))?;
    Ok(string(&rollout()?["url"])?.parse()?)
}

/// Serves the only app of a cluster at a second host name, and returns its origin.
fn add_second_host(fixture: &Fixture, handle: &str, name: &str) -> Result<String> {
    let gateway = &fixture.gateway;
    let owner = User::create(&fixture.network, handle)?.tokens();
    let input = json!({"name": name});
    let Site { host, port } = Site::of_cluster(&gateway.call(&owner, "getCluster", &input)?["cluster"])?;
    let kubectl = gateway.kubectl(&string(&gateway.call(&owner, "getKubeconfig", &input)?["kubeconfig"])?)?;
    let original = kubectl.list(&["ingresses", "--all-namespaces"])?.pop().context("the app has no Ingress")?;
    let ingress = json!({
        "apiVersion": "networking.k8s.io/v1",
        "kind": "Ingress",
        "metadata": {"name": "api", "namespace": original["metadata"]["namespace"]},
        "spec": {"rules": [{"host": format!("api.{host}"), "http": original["spec"]["rules"][0]["http"]}]},
    });
    kubectl.apply(&ingress.to_string())?;
    Ok(format!("http://api.{host}:{port}"))
}

mod long {
    use super::*;

    #[test]
    fn a_new_colleague_follows_an_invitation_signs_in_and_lands_on_a_private_preview() -> Result<()> {
        let mut issuer =
            start_script("oidc-issuer.ts", &json!({"clientId": CLIENT_ID, "clientSecret": CLIENT_SECRET}))?;
        let url = issuer.wait_for_rest_of_line("issuer at ", WAIT_TIMEOUT)?;
        let table = format!(
            "[corp]\nurl = '{url}'\nlabel = 'Corp'\nclient-id = '{CLIENT_ID}'\nclient-secret-file = 'secret'\n\
             allow-groups = ['staff']\n"
        );
        // As below a real domain, the apps of all tenants are one site, so `SameSite` does not separate them.
        let flags = ["--allow-account=first.test,second.test", LISTEN_FLAG, "--ingress-domain=apps.localhost"];
        let fixture = Fixture::start(&table, &flags)?;
        issuer.write_stdin(&format!("{}\n", fixture.gateway.url.join("/oauth/callback/corp")?))?;
        issuer.wait_for_output("issuer ready", WAIT_TIMEOUT)?;
        let shop = deploy(&fixture, "first.test", "shop")?;
        let second_host: Url = add_second_host(&fixture, "first.test", "shop")?.parse()?;
        let blog = deploy(&fixture, "second.test", "blog")?;
        let input = json!({
            "handle": "first.test",
            "shop": origin(&shop),
            "secondHost": origin(&second_host),
            "otherTenant": origin(&blog),
            "hosts": [shop.host_str(), second_host.host_str(), blog.host_str()],
        });
        crate::console::run_on("invitation", &fixture.gateway, input)?;
        for (handle, name) in [("first.test", "shop"), ("first.test", "worker"), ("second.test", "blog")] {
            let owner = User::create(&fixture.network, handle)?.tokens();
            fixture.gateway.call(&owner, "deleteCluster", &json!({"name": name}))?;
        }
        fixture.gateway.env.wait_for_no_machines()?;
        fixture.gateway.env.teardown()
    }
}
