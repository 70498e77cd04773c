//! Renders the sign-in and consent page. It uses no scripts.

use super::authorize::AuthorizationRequest;
use crate::error::Error;
use atproto::Url;
use atproto::oauth::scope::Scope;
use axum::http::{StatusCode, header};
use axum::response::{Html, IntoResponse, Response};
use maud::{DOCTYPE, html};

pub(super) const STYLESHEET_PATH: &str = "/oauth/page.css";

/// Has no `form-action`, because browsers would apply it to the redirect to the client.
const CONTENT_SECURITY_POLICY: &str =
    "default-src 'none'; style-src 'self'; img-src data:; base-uri 'none'; frame-ancestors 'none'";

pub(super) async fn stylesheet() -> Response {
    ([(header::CONTENT_TYPE, "text/css; charset=utf-8")], include_str!("page.css")).into_response()
}

pub(super) fn sign_in(request: &AuthorizationRequest, username: &str, error: Option<&Error>) -> Response {
    // A client can choose any display name, so the page identifies it by its host.
    let hosted_at = Url::parse(&request.client.client_id).ok().filter(|url| url.scheme() == "https");
    let content = html! {
        p {
            @match hosted_at.as_ref().and_then(Url::host_str) {
                Some(host) => { strong { (host) } },
                None => { "The app at " strong { (request.redirect_uri.authority()) } " on this computer" },
            }
            " asks for permission to:"
        }
        ul tabindex="0" aria-label="Requested permissions" {
            @for scope in request.scope.split(' ').filter_map(Scope::parse) { li { (describe(&scope)) } }
        }
        form method="post" {
            @if let Some(error) = error { p.error role="alert" { (error.public_message()) "." } }
            label for="username" { "Handle" }
            input id="username" name="username" value=(username) required autofocus[username.is_empty()]
                autocomplete="username" autocapitalize="none" spellcheck="false";
            label for="password" { "Password" }
            input id="password" name="password" type="password" required autofocus[!username.is_empty()]
                autocomplete="current-password";
            button.primary type="submit" name="decision" value="approve" { "Sign in and authorize" }
            button name="decision" value="deny" formnovalidate { "Cancel" }
        }
    };
    layout(error.map_or(StatusCode::OK, |error| error.status), "Sign in", content)
}

pub(super) fn expired() -> Response {
    layout(StatusCode::BAD_REQUEST, "This sign-in has expired", html! { p { "Go back to the app and start again." } })
}

fn describe(scope: &Scope) -> maud::Html {
    let names = |names: &[String], wildcard: &str| {
        html! {
            @if names.iter().any(|name| name == "*") { strong { (wildcard) } } @else { code { (names.join(", ")) } }
        }
    };
    match scope {
        Scope::Atproto => html! { "Confirm your identity" },
        Scope::Generic => html! { "Change any of your records, upload files and call any service as you" },
        Scope::Repo { collections, actions } => html! {
            (actions.join(", ")) " records in " (names(collections, "any collection"))
        },
        Scope::Rpc { methods, audience } => html! {
            "Call " (names(methods, "any method")) " as you on " (names(std::slice::from_ref(audience), "any service"))
        },
        Scope::Blob(media_types) => html! { "Upload files of type " code { (media_types.join(", ")) } },
    }
}

fn layout(status: StatusCode, title: &str, content: maud::Html) -> Response {
    let page = html! {
        (DOCTYPE)
        html lang="en" {
            head {
                meta charset="utf-8";
                meta name="viewport" content="width=device-width, initial-scale=1";
                title { (title) " · Local atproto network" }
                link rel="stylesheet" href=(STYLESHEET_PATH);
                link rel="icon" href="data:,";
            }
            body {
                header { span aria-hidden="true" { "@" } "Local atproto network" }
                main { h1 { (title) } (content) }
                footer { "Accounts on this server are separate from the public network." }
            }
        }
    };
    (status, [(header::CONTENT_SECURITY_POLICY, CONTENT_SECURITY_POLICY)], Html(page.into_string())).into_response()
}
