//! Renders the download page. It contains no text from a request or a file.

use super::catalog::Archive;
use super::{CHECKSUMS_FILE, FILES_PATH};

const TEMPLATE: &str = include_str!("page.html");
const NO_ARCHIVES: &str = r#"<p class="table-note">This gateway has no client to download.</p>"#;

pub(super) fn render(origin: &str, archives: &[Archive]) -> String {
    let list = if archives.is_empty() { NO_ARCHIVES.to_owned() } else { render_table(archives) };
    TEMPLATE.replace("{archives}", &list).replace("{origin}", origin).replace("{version}", env!("CARGO_PKG_VERSION"))
}

fn render_table(archives: &[Archive]) -> String {
    let rows: String = archives.iter().map(render_row).collect();
    format!(
        r#"<table><thead><tr><th>Platform</th><th>Archive</th><th>Size</th><th>SHA-256</th></tr></thead>
<tbody>{rows}</tbody></table>
<footer><p>Unpack the archive, and move <code>socialweb</code> to a directory in your PATH.</p>
<a href="{FILES_PATH}{CHECKSUMS_FILE}">{CHECKSUMS_FILE}</a></footer>"#
    )
}

fn render_row(archive: &Archive) -> String {
    let Archive { platform, name, .. } = archive;
    let megabytes = archive.bytes as f64 / 1e6;
    let digest = archive.digest.hex();
    format!(
        r#"<tr><td>{platform}</td><td><a href="{FILES_PATH}{name}">{name}</a></td>
<td>{megabytes:.1} MB</td><td><code class="muted">{digest}</code></td></tr>"#
    )
}
