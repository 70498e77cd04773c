//! A handle in the sign-in policy stands for the account that first used it, also after a change of handles.

use super::*;
use atproto::http::Request;
use atproto::{Did, Url};
use atproto_server::submit_sign_in_form;
use e2e::gateway::{PASSWORD, cookie};
use e2e::until;
use http::{StatusCode, Uri};
use parking_lot::Mutex;
use serde_json::json;
use std::collections::BTreeMap;
use std::sync::Arc;

/// The current handle of each account.
type Handles = Arc<Mutex<BTreeMap<Did, &'static str>>>;

/// Starts a PLC directory and handle resolver that reports `handles`, which the local network cannot change.
#[expect(clippy::disallowed_methods, reason = "a peer of the code under test")]
async fn renaming_directory(directory: Url, handles: Handles) -> Result<Url> {
    let respond = move |uri: Uri| async move {
        if let Some(wanted) = uri.query().and_then(|query| query.strip_prefix("handle=")) {
            return match handles.lock().iter().find(|(_, handle)| **handle == wanted) {
                Some((did, _)) => (StatusCode::OK, axum::Json(json!({"did": did}))),
                None => (StatusCode::BAD_REQUEST, axum::Json(json!({"error": "HandleNotFound"}))),
            };
        }
        let request = Request::get(atproto::http::append_path(&directory, uri.path()));
        let response = http_client().send(request).await.expect("the directory is running");
        let mut document: Value = response.json().expect("the directory returns JSON");
        if let Some((_, handle)) = handles.lock().iter().find(|(did, _)| document["id"] == did.as_str()) {
            document["alsoKnownAs"] = json!([format!("at://{handle}")]);
        }
        (response.status, axum::Json(document))
    };
    let listener = atproto_server::Listener::loopback(0).await?;
    tokio::spawn(axum::serve(listener.socket, axum::Router::new().fallback(respond)).into_future());
    Ok(listener.url)
}

#[test]
fn a_renamed_account_keeps_its_access_and_the_next_holder_gets_none() -> Result<()> {
    let network = local_network()?;
    let create = |name: &str| User::create(&network, &format!("{name}.test"));
    let [user, operator, voucher] = [create("user")?, create("operator")?, create("voucher")?];
    let successors = [create("next-user")?, create("next-operator")?, create("next-voucher")?];
    let handles = Handles::default();
    let assign = |users: [&User; 3], names: [&'static str; 3]| {
        handles.lock().extend(users.into_iter().map(|user| user.did.clone()).zip(names));
    };
    let listed = ["user.test", "operator.test", "voucher.test"];
    assign([&user, &operator, &voucher], listed);
    let directory = block_on(renaming_directory(network.plc_url().clone(), handles.clone()))?;
    let flags = ["--allow-account=user.test", "--operator-account=operator.test", "--allow-vouched-by=voucher.test"];
    let flags = [&flags[..], &["--tombstone-sweep-interval=1s"]].concat();
    let gateway = GatewayEnv::start(Mode::InProcess, &directory, &directory, &flags)?;
    for handle in listed {
        gateway.sign_in(handle)?;
    }

    assign([&user, &operator, &voucher], ["user.example.com", "operator.example.com", "voucher.example.com"]);
    assign(successors.each_ref(), listed);
    let invited = create("invited")?;
    super::accounts::put_vouch(&network, &successors[2], &invited, "vouch")?;
    // The restart empties the resolver's cache.
    gateway.env.stop()?;
    gateway.env.start()?;
    let sign_in = |handle: &str, login_name: &str| {
        let response = gateway.request_sign_in(&json!({"handle": handle}))?;
        let page = e2e::gateway::string(&e2e::gateway::output(&response)?["url"])?.parse()?;
        let callback = block_on(submit_sign_in_form(&http_client(), &page, login_name, PASSWORD))?;
        cookie(&gateway.get(&cookie(&response)?, callback.as_str())?)
    };
    let session = sign_in("user.example.com", "user.test")?;
    assert_eq!(gateway.call(&session, "getSession", &json!({}))?["handle"], "user.example.com");
    gateway.call(&sign_in("operator.example.com", "operator.test")?, "listAccounts", &json!({}))?;
    gateway.call(&voucher.tokens(), "listClusters", &json!({}))?;
    for stranger in successors.iter().chain([&invited]) {
        assert_eq!(gateway.outcome(&stranger.tokens(), "listClusters", &json!({}))?, "403 Forbidden");
    }
    let refusal = gateway.request_sign_in(&json!({"handle": "user.test"}))?;
    assert!(String::from_utf8_lossy(&refusal.body).contains("an earlier holder of the handle user.test"));

    let patch = json!({"spec": {"signIn": {"accounts": ["other.test"]}}}).to_string();
    gateway.env.root_kubectl().run_ok(&["patch", "gateway/gateway", "--type=merge", "--patch", &patch])?;
    until("the removal of the handle", WAIT_TIMEOUT, || {
        Ok(gateway.outcome(&session, "getSession", &json!({}))? == "403 Forbidden")
    })?;
    gateway.env.teardown()
}

#[test]
fn a_removal_by_a_new_handle_reports_no_success_while_the_role_stays() -> Result<()> {
    let network = local_network()?;
    let owner = User::create(&network, "owner.test")?;
    let member = User::create(&network, "member.test")?;
    let handles = Handles::default();
    handles.lock().extend([(owner.did.clone(), "owner.test"), (member.did.clone(), "member.test")]);
    let directory = block_on(renaming_directory(network.plc_url().clone(), handles.clone()))?;
    let gateway = GatewayEnv::start(Mode::InProcess, &directory, &directory, &["--allow-anyone"])?;
    gateway.call(&owner.tokens(), "addMember", &json!({"member": "member.test", "role": "edit"}))?;

    handles.lock().insert(member.did.clone(), "member.example.com");
    // The restart empties the resolver's cache.
    gateway.env.stop()?;
    gateway.env.start()?;
    let refusal = gateway.try_call(&owner.tokens(), "removeMember", &json!({"member": "member.example.com"}))?;
    let message = String::from_utf8_lossy(&refusal.body);
    assert!(message.contains(&format!("remove {} instead", member.did)), "{message}");
    gateway.call(&owner.tokens(), "removeMember", &json!({"member": member.did}))?;
    gateway.env.teardown()
}
