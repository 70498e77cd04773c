//! Converts a domain, as it is pasted from a browser, to a host name.

/// Removes a scheme and a final slash or dot, and converts the name to lowercase ASCII. Validation reports other input.
pub(crate) fn normalize(text: &str) -> String {
    let text = text.trim();
    let is_web_scheme = |scheme: &str| ["http", "https"].iter().any(|known| scheme.eq_ignore_ascii_case(known));
    let host = match text.split_once("://") {
        Some((scheme, rest)) if is_web_scheme(scheme) => rest,
        _ => text,
    };
    match url::Host::parse(host.trim_end_matches('/').trim_end_matches('.')) {
        Ok(url::Host::Domain(domain)) => domain,
        _ => text.to_owned(),
    }
}

#[cfg(test)]
mod tests {
    use super::normalize;

    #[test]
    fn a_pasted_address_becomes_its_host_name() {
        for (pasted, expected) in [
            (" HTTPS://Shop.Example.org/", "shop.example.org"),
            ("bücher.example.org.", "xn--bcher-kva.example.org"),
            ("*.example.org", "*.example.org"),
            ("https://example.org/cart", "https://example.org/cart"),
            ("example.org:8080", "example.org:8080"),
        ] {
            assert_eq!(normalize(pasted), expected);
        }
    }
}
