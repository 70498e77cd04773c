//! Tests how a browser gets its cookie.

use super::*;
use api::access::tickets::{CALLBACK_PATH, SignInRequest};

/// A sign-in that the proxy has sent to the gateway.
pub(super) struct Attempt {
    request: SignInRequest,
    /// The request header with the browser's nonce.
    pub(super) cookie: String,
}

impl Scene {
    pub(super) async fn start_sign_in(&self, host: &str, path: &str) -> Attempt {
        let response = self.request_to(host, &format!("GET {path}"), PAGE_LOAD).await;
        let (_, query) = header(&response, "location").split_once('?').expect("the redirect has a query");
        Attempt {
            request: serde_urlencoded::from_str(query).expect("the query is valid"),
            cookie: cookie_header(&response),
        }
    }

    /// Does the gateway's part, and returns the request line of the callback.
    pub(super) fn authorize(&self, attempt: &Attempt, session: &str) -> String {
        let SignInRequest { cluster, origin, state, ticket, .. } = &attempt.request;
        let object = self.proxy.cluster(cluster);
        assert!(key().verify(&object, Audience::SignIn(origin, state), ticket, Timestamp::now()).is_some());
        let code = self.ticket(cluster, Audience::Code(origin, state), session);
        format!("GET {CALLBACK_PATH}?state={state}&code={code}")
    }
}

#[tokio::test]
async fn a_member_returns_to_the_requested_path_with_a_host_cookie() {
    let scene = Scene::start("https://*.test:8443", LONG_INTERVAL).await;
    scene.gateway.is_removed.store(true, Ordering::Relaxed);
    scene.expect("GET /", &scene.member_cookie("first.test", SESSION), UNAUTHORIZED).await;
    scene.gateway.is_removed.store(false, Ordering::Relaxed);

    let path = "/orders/1;a=b?c=%20,d";
    let attempt = scene.start_sign_in("first.test:30001", path).await;
    assert_eq!(attempt.request.origin, "https://first.test:8443");
    let other_tab = scene.start_sign_in("first.test", "//other.example/").await;
    let cookies = format!("{}{}", other_tab.cookie, attempt.cookie);
    let callback = scene.authorize(&attempt, SESSION);
    let response = scene.request(&callback, &cookies).await;
    assert_eq!(header(&response, "location"), path);
    let cookie = header(&response, "set-cookie");
    assert!(cookie.starts_with("__Host-socialweb-access=") && cookie.ends_with("; HttpOnly; SameSite=Lax; Secure"));
    scene.expect("GET /", &cookie_header(&response), MEMBER_DID).await;
    scene.expect(&callback, &cookies, "was already used").await;
    scene.expect(&scene.authorize(&other_tab, SESSION), &cookies, "location: /\r\n").await;
}

#[tokio::test]
async fn a_code_works_only_in_its_browser_on_its_host_and_for_a_member() {
    let scene = Scene::start("https://*.test", LONG_INTERVAL).await;
    let attacker = scene.start_sign_in("first.test", "/").await;
    let victim = scene.start_sign_in("first.test", "/").await;
    let callback = scene.authorize(&attacker, SESSION);
    scene.expect(&callback, &victim.cookie, "this browser has not started").await;
    scene.expect(&callback, &attacker.cookie, "was already used").await;

    let other_host = scene.start_sign_in("api.first.test", "/").await;
    scene.expect(&scene.authorize(&other_host, SESSION), &other_host.cookie, "this sign-in has expired").await;
    let SignInRequest { state, ticket, .. } = &victim.request;
    let request_as_code = format!("GET {CALLBACK_PATH}?state={state}&code={ticket}");
    scene.expect(&request_as_code, &victim.cookie, "this sign-in has expired").await;
    scene.expect(&scene.authorize(&victim, "gateway/sessions/a/stranger"), &victim.cookie, "not a member").await;
}

#[tokio::test]
async fn a_stale_tab_continues_if_the_browser_has_a_valid_cookie() {
    let scene = Scene::start("https://*.test", LONG_INTERVAL).await;
    let member = format!("{PAGE_LOAD}{}", scene.member_cookie("first.test", SESSION));
    let attempt = scene.start_sign_in("first.test", "/orders").await;
    let callback = scene.authorize(&attempt, SESSION);
    // The browser has dropped the attempt's cookie.
    let response = scene.expect(&callback, &member, "location: /\r\n").await;
    assert!(!response.contains("set-cookie"), "{response}");
    let invalid_callback = format!("{callback}0");
    let stranger = scene.member_cookie("first.test", "gateway/sessions/a/stranger");
    for line in [callback, invalid_callback] {
        scene.expect(&line, &format!("{member}{}", attempt.cookie), "location: /orders\r\n").await;
        scene.expect(&line, &format!("{stranger}{}", attempt.cookie), FORBIDDEN).await;
    }
}

#[tokio::test]
async fn a_share_link_becomes_a_cookie_and_never_reaches_the_pod() {
    let scene = Scene::start("https://*.test", LONG_INTERVAL).await;
    let link = |expires_at: Timestamp| {
        format!("GET {LINK_PATH}?token={}", scene.add_credential(CredentialKind::Link, expires_at))
    };
    scene.expect(&link(Timestamp::UNIX_EPOCH), "", "has expired or was revoked").await;
    let link = link(in_an_hour());
    let response = scene.expect(&link, "X-Forwarded-Proto: http\r\n", "location: https://first.test/").await;
    assert!(!response.contains("set-cookie"), "{response}");
    for mode in [AccessMode::Private, AccessMode::Public] {
        scene.set_mode(mode);
        for (parameter, location) in [("", "/"), ("&path=/a%3Fb", "/a?b"), ("&path=//other.example", "/")] {
            let response = scene.request(&format!("{link}{parameter}"), PAGE_LOAD).await;
            assert_eq!(header(&response, "location"), location);
            assert_eq!(response.contains("set-cookie"), mode == AccessMode::Private, "{response}");
        }
    }
    assert_eq!(scene.proxy.backend_connection_count(), 0);
}

#[tokio::test]
async fn a_server_without_https_sets_a_plain_cookie() {
    let scene = Scene::start("http://*.test:8080", LONG_INTERVAL).await;
    let plain = "X-Forwarded-Proto: http\r\n";
    let token = scene.add_credential(CredentialKind::Link, in_an_hour());
    let response = scene.request(&format!("GET {LINK_PATH}?token={token}"), plain).await;
    let cookie = header(&response, "set-cookie");
    assert!(cookie.starts_with("socialweb-access-link=") && !cookie.contains("Secure"), "{cookie}");
    scene.expect("GET /", &format!("{plain}{}", cookie_header(&response)), SERVED).await;
    scene.expect("GET /", &format!("{plain}Accept: text/html\r\n"), "origin=http%3A%2F%2Ffirst.test%3A8080").await;
}

#[tokio::test]
async fn a_guest_learns_that_the_link_has_ended() {
    let scene = Scene::start("https://*.test", LONG_INTERVAL).await;
    let token = scene.add_credential(CredentialKind::Link, in_an_hour());
    let opened = scene.request(&format!("GET {LINK_PATH}?token={token}"), "").await;
    let max_age = header(&opened, "set-cookie").split("; ").find_map(|part| part.strip_prefix("Max-Age="));
    assert!(max_age.unwrap().parse::<u32>().unwrap() > 24 * 3600, "the cookie ends with the link: {opened}");

    scene.edit_rules(|rules| rules.credentials.clear());
    let cookie = cookie_header(&opened);
    let browser = format!("{PAGE_LOAD}Accept: text/html\r\n{cookie}");
    let page = scene.expect("GET /", &browser, "<h1>This share link has ended</h1>").await;
    assert!(page.contains(FORBIDDEN) && page.contains("href=\"https://gateway.example/authorize?"), "{page}");
    scene.expect("GET /", &cookie, "first.test: This site is private.").await;

    let attempt = scene.start_sign_in("first.test", "/").await;
    let cookies = format!("{cookie}{}", attempt.cookie);
    scene.expect(&scene.authorize(&attempt, SESSION), &cookies, "socialweb-access-link=; Path=/; Max-Age=0").await;
}
