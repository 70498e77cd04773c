//! Generates the nginx configuration for one route.
//!
//! A `RouteEntry` names the route, its client-facing address (`stable`) and its backend. It is also saved as JSON in a
//! marker file, which the configuration declares as an extra error log. nginx therefore keeps the marker open, and
//! Idunn can tell from `/proc` which backend each worker uses.

use super::web;
use crate::route::{RouteEntry, Serving};
use idunn_runtime::{Digest, Name};
use std::path::{Path, PathBuf};

/// The proxy mode.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Kind {
    /// Forwards TCP. Needs nginx's stream module.
    Stream,
    /// Forwards HTTP and WebSockets, and sets the `X-Forwarded-*` headers.
    Http,
}

impl Kind {
    /// Returns the configuration block that includes the fragments.
    pub(super) const fn block(self) -> &'static str {
        match self {
            Self::Stream => "stream",
            Self::Http => "http",
        }
    }
}

/// A route's configuration, and the marker file that workers hold open while they use it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Fragment {
    pub(super) route_entry: RouteEntry,
    pub(super) text: String,
    pub(super) marker: PathBuf,
    pub(super) marker_text: String,
}

impl Fragment {
    pub(super) fn new(
        kind: Kind,
        route_entry: &RouteEntry,
        serving: &Serving,
        state_dir: &Path,
        error_log: &Path,
    ) -> Self {
        let RouteEntry { route, listen_address: stable, instance, backend } = route_entry;
        let mut marker_text = serde_json::to_string(route_entry).expect("a route entry is serializable");
        marker_text.push('\n');
        let marker = state_dir.join(format!("{}{}", marker_prefix(route), short_hex(&Digest::of(&marker_text))));
        // Hash the name, which may contain characters that are special to nginx.
        let upstream_name = format!("idunn_{}", short_hex(&Digest::of(route.as_str())));
        let proxy_directives = match kind {
            Kind::Stream => {
                format!("    proxy_connect_timeout 5s;\n    proxy_timeout 1d;\n    proxy_pass {upstream_name};\n")
            }
            Kind::Http => format!(
                "    client_max_body_size 0;\n    large_client_header_buffers 4 32k;\n    \
                 location / {{\n        proxy_pass http://{upstream_name};\n        \
                 proxy_buffer_size 64k;\n        proxy_buffers 4 64k;\n        proxy_busy_buffers_size 128k;\n        \
                 proxy_temp_file_write_size 128k;\n        \
                 proxy_request_buffering off;\n        proxy_buffering off;\n        \
                 proxy_read_timeout 1d;\n        proxy_send_timeout 1d;\n        \
                 proxy_http_version 1.1;\n        proxy_set_header Host $http_host;\n        \
                 proxy_set_header Upgrade $http_upgrade;\n        proxy_set_header Connection ${upstream_name};\n        \
                 proxy_set_header X-Forwarded-For $proxy_add_x_forwarded_for;\n        \
                 proxy_set_header X-Forwarded-Proto $scheme;\n    }}\n"
            ),
        };
        let upgrade_map = match kind {
            Kind::Stream => String::new(),
            Kind::Http => format!("map $http_upgrade ${upstream_name} {{ default upgrade; \"\" \"\"; }}\n"),
        };
        let static_files = serving.static_files.as_ref().filter(|_| kind == Kind::Http).map(web::static_files);
        let (upstream, directives) = match &serving.site {
            Some(site) => (String::new(), web::site(site)),
            None => (
                format!("upstream {upstream_name} {{ server {backend}; }}\n{upgrade_map}"),
                proxy_directives + &static_files.unwrap_or_default(),
            ),
        };
        let marker_log = format!(
            "    # Never written by nginx: idunn sees by it which workers use this.\n    error_log {} emerg;\n",
            quoted(&marker)
        );
        let body = match &serving.maintenance {
            Some(maintenance) => web::virtual_hosts(serving, error_log, &(marker_log + &web::maintenance(maintenance))),
            None => format!(
                "{upstream}server {{\n    listen {stable};\n    error_log {};\n{marker_log}{directives}}}\n{}",
                quoted(error_log),
                web::virtual_hosts(serving, error_log, &directives)
            ),
        };
        let text = format!(
            "# {}\n# Route {route} to instance {instance}. Written by idunn: changes are lost.\n{body}",
            Digest::of(&body)
        );
        Self { route_entry: route_entry.clone(), text, marker, marker_text }
    }
}

/// Whether `path` is one of the route's marker files.
pub(super) fn is_marker(path: &Path, route: &Name) -> bool {
    path.file_name().and_then(|name| name.to_str()).is_some_and(|name| name.starts_with(&marker_prefix(route)))
}

fn marker_prefix(route: &Name) -> String {
    format!("route-{}-", short_hex(&Digest::of(route.as_str())))
}

fn short_hex(digest: &Digest) -> String {
    digest.hex()[..16].to_owned()
}

/// Quotes a path for nginx's configuration.
pub(super) fn quoted(path: &Path) -> String {
    format!("\"{}\"", path.display().to_string().replace('\\', "\\\\").replace('"', "\\\""))
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]

    use super::*;

    fn fragment(kind: Kind, port: u16) -> Fragment {
        let route_entry = RouteEntry {
            route: "lantern".parse().unwrap(),
            listen_address: ([127, 0, 0, 1], 8840).into(),
            instance: Digest::of("an instance"),
            backend: ([127, 0, 0, 1], port).into(),
        };
        Fragment::new(
            kind,
            &route_entry,
            &Serving::default(),
            Path::new("/var/lib/idunn/nginx"),
            Path::new("/var/log/nginx/error.log"),
        )
    }

    #[test]
    fn fragment_contains_its_digest_addresses_and_marker() {
        for kind in [Kind::Stream, Kind::Http] {
            let generated = fragment(kind, 18840);
            let body: Vec<&str> = generated.text.splitn(3, '\n').collect();
            assert_eq!(body[0], format!("# {}", Digest::of(body[2])));
            for part in ["server 127.0.0.1:18840;", "listen 127.0.0.1:8840;", generated.marker.to_str().unwrap()] {
                assert!(body[2].contains(part), "{part} is missing in {}", generated.text);
            }
            assert_eq!(generated, fragment(kind, 18840));
            assert_ne!(generated.marker, fragment(kind, 18841).marker);
            assert!(is_marker(&generated.marker, &generated.route_entry.route));
            assert!(!is_marker(&generated.marker, &"lamp".parse().unwrap()));
            assert_eq!(serde_json::from_str::<RouteEntry>(&generated.marker_text).unwrap(), generated.route_entry);
        }
    }
}
