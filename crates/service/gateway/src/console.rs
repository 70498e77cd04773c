//! Embeds the web console. `npm run console:build` in `tests/interop` regenerates the files in `console/dist`.

/// A static file of the console.
pub(crate) struct Asset {
    pub(crate) content_type: &'static str,
    pub(crate) body: &'static [u8],
}

/// Whether a URL path is that of the console's page. The console keeps its other routes in the URL fragment.
pub(crate) fn is_page(path: &str) -> bool {
    matches!(path, "/" | "/device")
}

/// Returns the file for a URL path.
pub(crate) fn asset(path: &str) -> Option<Asset> {
    let (content_type, body): (_, &[u8]) = match path {
        _ if is_page(path) => ("text/html; charset=utf-8", include_bytes!("../console/index.html")),
        "/assets/console.js" => ("text/javascript; charset=utf-8", include_bytes!("../console/dist/console.js")),
        "/assets/console.css" => ("text/css; charset=utf-8", include_bytes!("../console/dist/console.css")),
        "/assets/xterm.js" => ("text/javascript; charset=utf-8", include_bytes!("../console/dist/xterm.js")),
        "/assets/xterm.css" => ("text/css; charset=utf-8", include_bytes!("../console/dist/xterm.css")),
        "/assets/editor.js" => ("text/javascript; charset=utf-8", include_bytes!("../console/dist/editor.js")),
        "/assets/charts.js" => ("text/javascript; charset=utf-8", include_bytes!("../console/dist/charts.js")),
        "/assets/charts.css" => ("text/css; charset=utf-8", include_bytes!("../console/dist/charts.css")),
        "/assets/icon.svg" | "/favicon.ico" => ("image/svg+xml", include_bytes!("../console/icon.svg")),
        _ => return None,
    };
    Some(Asset { content_type, body })
}
