//! Checks the accounts, the credentials, the registry, the app and the usage that `record.sh` has written.

use crate::copies::restores::run_json;
use crate::upgrade::expect_fields;
use anyhow::{Context, Result, bail, ensure};
use atproto::http::Request;
use atproto_server::{Listeners, LocalNetwork, Options, submit_sign_in_form};
use e2e::gateway::{Credential, GatewayEnv, block_on, cookie, http_client, output, send, string};
use e2e::{Mode, TestEnv};
use http::Method;
use jiff::Timestamp;
use serde::Deserialize;
use serde_json::{Value, json};
use std::fs;
use std::path::{Path, PathBuf};

const OWNER: &str = "first.test";
const MEMBER: &str = "second.test";

/// The content of `recorded.json`.
#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
pub(super) struct Values {
    /// The ID of the last full backup.
    pub(super) backup: String,
    /// A time at which the continuous backup had the third step.
    pub(super) moment: Timestamp,
    password: String,
    owner_session: String,
    member_session: String,
    token: String,
    registry_token: String,
    /// The output of `admin usage`.
    usage: Value,
}

/// An unpacked archive with accounts, and its running atproto network.
pub(super) struct Recording {
    pub(super) values: Values,
    directory: PathBuf,
    network: LocalNetwork,
}

/// Returns the command that runs its arguments with a clock that starts shortly after `time`.
pub(in crate::upgrade) fn launcher_at(time: Timestamp) -> Result<[String; 5]> {
    let offset_seconds = time.as_second() + 60 - Timestamp::now().as_second();
    Ok([
        "env".to_owned(),
        format!("LD_PRELOAD={}", crate::clock::faketime_library()?),
        format!("FAKETIME={offset_seconds:+}"),
        "FAKETIME_DONT_FAKE_MONOTONIC=1".to_owned(),
        "NO_FAKE_STAT=1".to_owned(),
    ])
}

fn check_app(gateway: &GatewayEnv, credential: &Credential) -> Result<()> {
    let app = gateway.call(credential, "getApp", &json!({"cluster": "blog", "name": "blog"}))?;
    ensure!(string(&app["image"])?.contains("/blog:1@sha256:"), "{app}");
    let settings = json!({"port": 8080, "env": {"MODE": "fixture"}, "secrets": ["KEY"]});
    expect_fields(&app, &settings)?;
    expect_fields(&app["releases"], &json!([{"revision": 1, "image": app["image"]}]))
}

fn check_membership(gateway: &GatewayEnv, member: &Credential) -> Result<()> {
    let expected = json!({"memberships": [{"handle": OWNER, "role": "view", "cluster": "blog"}]});
    expect_fields(&gateway.call(member, "listMemberships", &json!({}))?, &expected)
}

impl Recording {
    /// Starts the recorded atproto network on free ports. Returns `None` if the archive has no accounts.
    pub(super) fn open(directory: &Path) -> Result<Option<Self>> {
        let file = directory.join("recorded.json");
        if !file.exists() {
            return Ok(None);
        }
        let values = serde_json::from_slice(&fs::read(file)?)?;
        let store = block_on(server_base::encryption::open_store(
            &directory.join("atproto"),
            None,
            store::embedded::Options::default(),
        ))?;
        let listeners = block_on(Listeners::loopback())?;
        let network = block_on(LocalNetwork::start(store, listeners, Options::for_tests()))?;
        Ok(Some(Self { values, directory: directory.to_owned(), network }))
    }

    /// Checks the gateway of a stopped server, and returns that server running with the real clock.
    pub(super) fn start_and_check(&self, mut env: TestEnv) -> Result<TestEnv> {
        // The app's image names the port of the recorded gateway, so it gets no node. Simulated nodes ignore the limit.
        env.set_mode(Mode::Vms)?;
        env.set_flags(&[
            "--max-local-nodes=0",
            "--no-prepare",
            "--gateway-listen=127.0.0.1:0",
            "--atproto-allow-network=127.0.0.0/8",
            "--allow-anyone",
            &format!("--plc-url={}", self.network.plc_url()),
            &format!("--handle-resolver={}", self.network.pds_url()),
        ]);
        // No session or token lasts longer than a year, so these need the clock of the recording.
        let launcher = launcher_at(self.values.moment)?;
        env.set_launcher(&launcher.each_ref().map(String::as_str));
        env.start()?;
        let gateway = GatewayEnv::connect(env)?;
        self.check_credentials(&gateway)?;

        let mut env = gateway.env;
        env.stop()?;
        env.set_launcher(&[]);
        env.start()?;
        let gateway = GatewayEnv::connect(env)?;
        self.check_accounts(&gateway)?;
        self.check_usage(&gateway.env)?;
        Ok(gateway.env)
    }

    fn check_credentials(&self, gateway: &GatewayEnv) -> Result<()> {
        let owner = Credential::Bearer(self.values.owner_session.clone());
        assert_eq!(gateway.call(&owner, "getSession", &json!({}))?["handle"], OWNER);
        check_membership(gateway, &Credential::Bearer(self.values.member_session.clone()))?;

        let token =
            json!({"name": "ci", "actions": ["deploy", "delete", "push"], "clusters": ["blog*"], "images": ["blog:*"]});
        expect_fields(&gateway.call(&owner, "listTokens", &json!({}))?, &json!({"tokens": [token]}))?;
        check_app(gateway, &Credential::Bearer(self.values.token.clone()))?;

        let puller = Credential::Bearer(self.values.registry_token.clone());
        self.check_image(gateway, &puller)?;
        let upload = Request::new(Method::POST, gateway.url.join("/v2/blog/blobs/uploads/")?);
        assert_eq!(send(gateway.authenticate(upload, &puller, ""))?.status.as_u16(), 403);
        Ok(())
    }

    /// Signs in with OAuth at the recorded PDS, and returns the session cookie.
    fn sign_in(&self, gateway: &GatewayEnv, handle: &str) -> Result<Credential> {
        let response = gateway.request_sign_in(&json!({"handle": handle}))?;
        let form_url: atproto::Url = string(&output(&response)?["url"])?.parse()?;
        let callback_url = block_on(submit_sign_in_form(&http_client(), &form_url, handle, &self.values.password))?;
        cookie(&gateway.get(&cookie(&response)?, callback_url.as_str())?)
    }

    fn check_accounts(&self, gateway: &GatewayEnv) -> Result<()> {
        let owner = self.sign_in(gateway, OWNER)?;
        let session = gateway.call(&owner, "getSession", &json!({}))?;
        let did = &self.values.usage["accounts"][0]["did"];
        expect_fields(&session, &json!({"did": did, "limits": {"nodes": 7}, "usage": {"clusters": 1}}))?;
        let apps = json!({"apps": [{"cluster": "blog", "name": "blog"}]});
        expect_fields(&gateway.call(&owner, "listApps", &json!({}))?, &apps)?;
        check_app(gateway, &owner)?;
        let new_token = string(&gateway.call(&owner, "createRegistryToken", &json!({"name": "new"}))?["token"])?;
        self.check_image(gateway, &Credential::Bearer(new_token))?;

        let members = json!({"members": [{"handle": MEMBER, "role": "view", "cluster": "blog"}]});
        expect_fields(&gateway.call(&owner, "listMembers", &json!({}))?, &members)?;
        let member = self.sign_in(gateway, MEMBER)?;
        check_membership(gateway, &member)?;
        let Credential::Bearer(token) = gateway.device_login(&member, MEMBER)? else {
            bail!("the login has no token");
        };
        let owner_did: atproto::Did = string(did)?.parse()?;
        let viewer = Credential::Bearer(::gateway::select_account(&token, Some(&owner_did)));
        check_app(gateway, &viewer)?;
        assert_eq!(gateway.outcome(&viewer, "listSecrets", &json!({"cluster": "blog"}))?, "403 Forbidden");
        Ok(())
    }

    fn check_image(&self, gateway: &GatewayEnv, credential: &Credential) -> Result<()> {
        let expect_file = |path: &str, file: &str| -> Result<Vec<u8>> {
            let response = gateway.get(credential, &format!("/v2/blog/{path}"))?;
            let content = fs::read(self.directory.join(file))?;
            ensure!(response.body == content, "{path} has the status {} and other content", response.status);
            Ok(content)
        };
        let manifest: Value = serde_json::from_slice(&expect_file("manifests/1", "manifest.json")?)?;
        for descriptor in [&manifest["config"], &manifest["layers"][0]] {
            let digest = string(&descriptor["digest"])?;
            expect_file(&format!("blobs/{digest}"), &format!("image/blobs/{}", digest.replace(':', "/")))?;
        }
        Ok(())
    }

    fn check_usage(&self, env: &TestEnv) -> Result<()> {
        let recorded = &self.values.usage;
        let actual = run_json(env, &["admin", "usage", "--month", &string(&recorded["month"])?])?;
        // The usage of the other clusters has grown since.
        expect_fields(deleted_cluster(&actual)?, deleted_cluster(recorded)?)?;
        let cost = json!({"account": "root", "cluster": "batch", "currency": "EUR", "micros": 250_000});
        expect_fields(&actual["cloudCosts"], &json!([cost]))
    }
}

/// Finds the usage of `blog-draft` in a report.
fn deleted_cluster(report: &Value) -> Result<&Value> {
    let accounts = report["accounts"].as_array().into_iter().flatten();
    let mut clusters = accounts.filter_map(|account| account["clusters"].as_array()).flatten();
    clusters.find(|usage| usage["cluster"] == "blog-draft").with_context(|| format!("blog-draft is not in {report}"))
}
