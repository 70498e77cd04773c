//! Tests how a browser gets the cookies of the cluster's other host names.

use super::*;
use crate::fixture::backend;
use k8s_openapi::api::networking::v1::Ingress;

const API: &str = "api.first.test";
const OWN_ORIGIN: &str = "Origin: https://first.test\r\n";

impl Scene {
    async fn with_hosts(hosts: &[&str]) -> Self {
        let scene = Self::start("https://*.test", LONG_INTERVAL).await;
        let paths = json!([{"path": "/", "pathType": "Prefix", "backend": backend("web", 80)}]);
        let rules: Vec<_> = hosts.iter().map(|host| json!({"host": host, "http": {"paths": paths}})).collect();
        scene.proxy.create::<Ingress>("first", "hosts", json!({"spec": {"rules": rules}})).await;
        scene
    }

    /// Returns the request line of a new share link.
    fn link(&self) -> String {
        self.link_for(Some("first.test"))
    }
}

/// Returns the host name and the request line of each request of a page.
fn posts(page: &str) -> Vec<(&str, String)> {
    let urls = page.lines().filter_map(|line| line.strip_prefix("<form action=\"https://")?.split('"').next());
    let parts = urls.filter_map(|url| url.split_once('/'));
    parts.map(|(host, path)| (host, format!("POST /{}", path.replace("&amp;", "&")))).collect()
}

#[tokio::test]
async fn a_member_and_a_guest_get_the_cookies_of_the_other_hosts() {
    let scene = Scene::with_hosts(&[API, "*.first.test", "second.test", "unowned.example"]).await;
    scene.proxy.install_crds().await;
    scene.proxy.gateway("main", json!([{"name": "http", "protocol": "HTTP", "port": 80}])).await;
    let rule = json!({"backendRefs": [{"name": "web", "port": 80}]});
    scene.proxy.route("web", json!({"hostnames": ["route.first.test"], "rules": [rule]})).await;
    let attempt = scene.start_sign_in("first.test", "/").await;
    let callback = scene.authorize(&attempt, SESSION);
    for (line, is_member) in [(callback, true), (scene.link(), false)] {
        let page = scene.expect(&line, &format!("{PAGE_LOAD}{}", attempt.cookie), "200 OK").await;
        scene.expect("GET /", &cookie_header(&page), SERVED).await;
        let requests = posts(&page);
        assert_eq!(requests.iter().map(|(host, _)| *host).collect::<Vec<_>>(), [API, "route.first.test"]);
        for (host, post) in requests {
            let response = scene.request_to(host, &post, OWN_ORIGIN).await;
            assert_eq!(header(&response, "access-control-allow-origin"), "https://first.test");
            let cookie = cookie_header(&response);
            assert_eq!(cookie.contains("access-link="), !is_member, "{cookie}");
            let response = scene.request_to(host, "GET /", &format!("{cookie}{OWN_ORIGIN}")).await;
            assert!(response.contains(SERVED), "{response}");
            assert_eq!(response.contains(MEMBER_DID), is_member, "{response}");
        }
    }
}

#[tokio::test]
async fn a_posted_code_works_once_on_its_host_and_only_from_the_same_cluster() {
    let scene = Scene::with_hosts(&[API]).await;
    let link = scene.link();
    let new_post = async || posts(&scene.request(&link, PAGE_LOAD).await).remove(0).1;
    let expect_refusal = async |host: &str, line: &str, headers: &str| {
        let response = scene.request_to(host, line, headers).await;
        assert!(response.contains(FORBIDDEN) && !response.contains("set-cookie"), "{line} {headers}: {response}");
    };
    let post = new_post().await;
    for origin in ["null", "https://second.test", "https://first.test:30001", "http://first.test"] {
        expect_refusal(API, &post, &format!("Origin: {origin}\r\n")).await;
    }
    expect_refusal(API, &post, "").await;
    expect_refusal(API, &post.replacen("POST", "GET", 1), PAGE_LOAD).await;
    expect_refusal("first.test", &post, OWN_ORIGIN).await;
    assert!(scene.request_to(API, &post, OWN_ORIGIN).await.contains("set-cookie"));
    expect_refusal(API, &post, OWN_ORIGIN).await;

    let gateway_callback = scene.authorize(&scene.start_sign_in(API, "/").await, SESSION);
    expect_refusal(API, &gateway_callback.replacen("GET", "POST", 1), OWN_ORIGIN).await;

    let post = new_post().await;
    scene.edit_rules(|rules| rules.credentials.clear());
    expect_refusal(API, &post, OWN_ORIGIN).await;
    scene.set_mode(AccessMode::Public);
    assert_eq!(header(&scene.request_to(API, &post, OWN_ORIGIN).await, "location"), "/");
    assert_eq!(scene.proxy.backend_connection_count(), 0);
}

#[tokio::test]
async fn the_page_is_only_for_browsers_has_at_most_16_codes_and_escapes_the_path() {
    let hosts: Vec<String> = (0..20).map(|index| format!("app-{index}.first.test")).collect();
    let scene = Scene::with_hosts(&hosts.iter().map(String::as_str).collect::<Vec<_>>()).await;
    let link = format!("{}&path=/%22%3E%3Cb%3E%26", scene.link());
    scene.expect(&link, "", "303 See Other").await;
    let page = scene.expect(&link, PAGE_LOAD, r#"<a href="/&quot;&gt;&lt;b&gt;&amp;">"#).await;
    assert!(!page.contains("<b>"), "{page}");
    assert_eq!(posts(&page).len(), 16);
    assert!(header(&page, "content-security-policy").starts_with("default-src 'none';"));
    assert_eq!(header(&page, "referrer-policy"), "no-referrer");
    assert_eq!(header(&page, "cache-control"), "no-store");
}
