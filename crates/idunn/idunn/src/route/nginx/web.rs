//! Generates the nginx directives for virtual hosts, redirects and files.
//!
//! Names and paths come from validated types that contain no character that is special to nginx.

use super::fragment::quoted;
use crate::route::VirtualHost;
use crate::route::serving::{Maintenance, Serving, Site, StaticFiles};
use std::net::{IpAddr, SocketAddr};
use std::path::Path;

/// Hides files and directories whose names begin with a dot.
const HIDDEN_FILES: &str = r#"location ~ "/\.(?!well-known/)" { return 404; }"#;
/// nginx's table of types lacks JavaScript modules, which browsers then refuse.
const MODULE_FILES: &str = r#"location ~* "\.mjs$" { types { } default_type text/javascript; }"#;
const COMPRESSION: &str =
    "gzip on; gzip_vary on; gzip_types text/css text/javascript application/javascript application/json image/svg+xml;";
/// A missing asset gets status 404, not a site's fallback page.
const ASSET_FILES: &str =
    r#"location ~* "\.(js|css|map|wasm|png|jpe?g|gif|svg|webp|avif|ico|woff2?)$" { try_files $uri =404; }"#;

/// Returns the `server` blocks of a route's host names. Those that serve it get `directives`.
pub(super) fn virtual_hosts(serving: &Serving, error_log: &Path, directives: &str) -> String {
    let Some(main) = &serving.host else { return String::new() };
    let mut text = unknown_names(serving, main, error_log).unwrap_or_default();
    for host in [main].into_iter().chain(&serving.aliases) {
        text += &virtual_host(serving, host, error_log, directives);
        text.extend(redirect_from_http(serving, host, host, error_log));
    }
    for host in &serving.redirected_hosts {
        text += &virtual_host(serving, host, error_log, &format!("    {}\n", redirect_to(main)));
        text.extend(redirect_from_http(serving, host, main, error_log));
    }
    text
}

/// Returns the `server` block for unknown HTTPS names. It precedes the route's other blocks, because nginx presents the
/// certificate of a port's first block unless the operator has declared a default server.
fn unknown_names(serving: &Serving, main: &VirtualHost, error_log: &Path) -> Option<String> {
    let certificate = serving.default_certificate.as_ref()?;
    // A client sends no server name for an IP address, so such a route needs its own certificate as the default.
    let mut hosts = [main].into_iter().chain(&serving.aliases).chain(&serving.redirected_hosts);
    if hosts.any(|host| host.name.parse::<IpAddr>().is_ok()) {
        return None;
    }
    let mut lines: Vec<String> = main.addresses.iter().map(|address| format!("listen {address} ssl;")).collect();
    // Every route has this block, and nginx warns of a repeated name unless it is a regular expression.
    lines.push(r#"server_name "~^unknown[.]invalid$";"#.to_owned());
    lines.extend(tls_directives(certificate, certificate));
    lines.push(format!("error_log {};", quoted(error_log)));
    lines.push("return 421;".to_owned());
    Some(format!("server {{\n    {}\n}}\n", lines.join("\n    ")))
}

fn tls_directives(certificate: &Path, key: &Path) -> [String; 3] {
    [
        format!("ssl_certificate {};", quoted(certificate)),
        format!("ssl_certificate_key {};", quoted(key)),
        "ssl_protocols TLSv1.2 TLSv1.3;".to_owned(),
    ]
}

/// Returns the `server` block of a virtual host. It hides the endpoint on which Idunn probes the service.
fn virtual_host(serving: &Serving, host: &VirtualHost, error_log: &Path, locations: &str) -> String {
    let ssl = if host.tls.is_some() { " ssl" } else { "" };
    let mut lines: Vec<String> = host.addresses.iter().map(|address| format!("listen {address}{ssl};")).collect();
    lines.extend(match_name(serving, host));
    if let Some((certificate, key)) = &host.tls {
        lines.extend(tls_directives(certificate, key));
    }
    lines.push(format!("error_log {};", quoted(error_log)));
    lines.push(format!("location = {} {{ return 404; }}", idunn_runtime::PROBE_PATH));
    format!("server {{\n    {}\n{locations}}}\n", lines.join("\n    "))
}

/// Returns the directives that limit a `server` block to its host name. nginx passes a request for an unknown name to the
/// first block of its port, and the operator's own configuration may already declare a default server.
fn match_name(serving: &Serving, host: &VirtualHost) -> [String; 2] {
    let name = host.name.trim_end_matches('.').to_ascii_lowercase();
    let server_name = match serving.maintenance {
        // An exact name outranks a regular expression, so the service's own route takes over as soon as it returns.
        Some(_) => format!("server_name \"~^{}$\";", name.replace('.', "[.]")),
        None => format!("server_name {name};"),
    };
    [server_name, format!("if ($host != \"{name}\") {{ return 421; }}")]
}

/// Returns the addresses on which a route redirects HTTP to HTTPS.
pub(super) fn redirect_addresses(serving: &Serving) -> Vec<SocketAddr> {
    let Some((host, port)) = serving.host.as_ref().zip(serving.redirect_port) else { return Vec::new() };
    host.addresses.iter().map(|address| SocketAddr::new(address.ip(), port)).collect()
}

/// Returns the `server` block that answers the ACME challenges of `host`, and redirects its other requests to `destination`.
fn redirect_from_http(
    serving: &Serving,
    host: &VirtualHost,
    destination: &VirtualHost,
    error_log: &Path,
) -> Option<String> {
    serving.redirect_port?;
    let mut lines: Vec<String> =
        redirect_addresses(serving).iter().map(|address| format!("listen {address};")).collect();
    lines.extend(match_name(serving, host));
    lines.push(format!("error_log {};", quoted(error_log)));
    if let Some(directory) = &serving.challenges {
        lines.push(format!("location {} {{ alias {}; }}", acme::CHALLENGE_PATH, quoted(&directory.join(""))));
    }
    lines.push(redirect_to(destination));
    Some(format!("server {{\n    {}\n}}\n", lines.join("\n    ")))
}

fn redirect_to(host: &VirtualHost) -> String {
    let (scheme, default_port) = if host.tls.is_some() { ("https", 443) } else { ("http", 80) };
    let port = host.addresses.first().map(SocketAddr::port).filter(|port| *port != default_port);
    let port = port.map(|port| format!(":{port}")).unwrap_or_default();
    format!("location / {{ return 308 {scheme}://{}{port}$request_uri; }}", host.name)
}

/// Returns the directives that answer every request with status 503.
pub(super) fn maintenance(maintenance: &Maintenance) -> String {
    let mut lines = vec!["location / { return 503; }".to_owned()];
    if let Some((directory, name)) = maintenance.page.as_ref().and_then(|page| page.parent().zip(page.file_name())) {
        lines.push("error_page 503 /.idunn-maintenance;".to_owned());
        lines.push(format!(
            "location = /.idunn-maintenance {{ internal; root {}; types {{ }} default_type text/html; try_files /{} =503; }}",
            quoted(directory),
            name.display()
        ));
    }
    format!("    {}\n", lines.join("\n    "))
}

/// Returns a `location` block for each of a service's static directories.
pub(super) fn static_files(files: &StaticFiles) -> String {
    let location = |(path, directory): &(String, std::path::PathBuf)| {
        format!(
            "    location {path}/ {{\n        alias {};\n        disable_symlinks on from={};\n        \
             absolute_redirect off;\n        {COMPRESSION}\n        {HIDDEN_FILES}\n        {MODULE_FILES}\n    }}\n",
            quoted(&directory.join("")),
            files.release.display()
        )
    };
    files.directories.iter().map(location).collect()
}

/// Returns the directives that serve a static site. The site's build decides where its symlinks point, so nginx follows
/// only the link to the release.
pub(super) fn site(site: &Site) -> String {
    let mut lines = vec![
        format!("root {};", quoted(&site.root)),
        format!("disable_symlinks on from={};", site.link.display()),
        "absolute_redirect off;".to_owned(),
        "index index.html;".to_owned(),
        "error_page 404 /404.html;".to_owned(),
        COMPRESSION.to_owned(),
        HIDDEN_FILES.to_owned(),
        MODULE_FILES.to_owned(),
    ];
    match &site.fallback {
        Some(page) => lines.extend([
            format!("location / {{ try_files $uri $uri.html $uri/index.html /{page} =404; }}"),
            "location = /404.html { try_files $uri =404; }".to_owned(),
            ASSET_FILES.to_owned(),
        ]),
        None => lines.push("location / { try_files $uri $uri.html $uri/ =404; }".to_owned()),
    }
    lines.extend(site.carried_file.iter().map(|name| format!("location = /{name} {{ root {}; }}", quoted(&site.link))));
    format!("    {}\n", lines.join("\n    "))
}
