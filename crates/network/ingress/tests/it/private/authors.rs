//! The share links and header secrets of a member work only while the gateway accepts that member.

use super::*;

#[tokio::test]
async fn links_and_secrets_end_and_return_with_the_access_of_their_author() {
    let scene = Scene::start("https://*.test", Duration::ZERO).await;
    let open_link = format!("GET {LINK_PATH}?token={}", scene.add_credential(CredentialKind::Link, in_an_hour()));
    let secret = scene.secret_header(in_an_hour());
    scene.edit_rules(|rules| {
        for credential in &mut rules.credentials {
            credential.created_by = Some(MEMBER_DID.to_owned());
        }
    });
    let cookie = cookie_header(&scene.request(&open_link, "").await);
    let owner_secret = scene.secret_header(in_an_hour());

    for (is_removed, is_failing, expected) in
        [(false, false, SERVED), (true, false, UNAUTHORIZED), (false, true, "503"), (false, false, SERVED)]
    {
        scene.gateway.is_removed.store(is_removed, Ordering::Relaxed);
        scene.gateway.is_failing.store(is_failing, Ordering::Relaxed);
        scene.expect("GET /", &cookie, expected).await;
        scene.expect("GET /", &secret, expected).await;
        scene.expect("GET /", &owner_secret, SERVED).await;
        assert_eq!(scene.request(&open_link, "").await.contains("set-cookie"), expected == SERVED);
    }
}
