//! `admin key wrap` and `admin key unwrap`: encrypt the key file with a key of OpenBao's transit engine, and decrypt
//! it.

use crate::arguments::encryption::{EncryptionFlags, WrapOptions};
use crate::output::Format;
use crate::paths::Paths;
use anyhow::{Context, Result};
use serde_json::json;
use server_base::encryption::{KEY_WRAPPER, settings, with_hint};
use std::path::{Path, PathBuf};
use vault::WrappedKeys;
use vault_openbao::Source;
use vault_openbao::transit::TransitKey;

/// Wraps a plain key file, or wraps a wrapped one with other settings.
pub(super) fn wrap(paths: &Paths, output: Format, options: WrapOptions) -> Result<()> {
    let source = options.openbao.source(&options.vault, &paths.state()?).context("invalid --vault")?;
    let source = source.context("the embedded vault cannot wrap its own key; pass --vault=openbao or a URL")?;
    options.openbao.reject_unused(std::iter::once(&source))?;
    let default_key = matches!(source, Source::Server(_)).then(TransitKey::server_default);
    let transit_key = options.transit_key.or(default_key).context("an OpenBao URL requires --transit-key")?;
    let (key, file) = (TransitKey { openbao: source, transit_key }, key_file(paths, &options.encryption)?);
    let wrapper_settings = serde_json::to_value(&key).context("a path is not UTF-8")?;
    vault::rewrap_key_file(&file, &**KEY_WRAPPER, Some(&wrapper_settings)).map_err(with_hint)?;
    output.print(&json!({"keyFile": file.to_string_lossy(), "wrappedBy": key}), || {
        format!(
            "Wrapped {} with {}.\n\
             The store and its backups are now unreadable without that OpenBao server. For disaster recovery, write a \
             plain copy with `socialweb-computer admin key unwrap --to FILE`, and keep it offline.",
            file.display(),
            describe(&key)
        )
    })
}

/// Replaces the key file with a plain one, or writes a plain copy.
pub(super) fn unwrap(paths: &Paths, output: Format, flags: &EncryptionFlags, copy: Option<&Path>) -> Result<()> {
    let file = key_file(paths, flags)?;
    let result = match copy {
        Some(copy) => vault::export_key_file(&file, &**KEY_WRAPPER, copy),
        None => vault::rewrap_key_file(&file, &**KEY_WRAPPER, None),
    };
    result.map_err(with_hint)?;
    let plain = copy.unwrap_or(&file).to_string_lossy();
    output.print(&json!({"keyFile": plain}), || format!("{plain} now contains the plain keys."))
}

/// Returns the transit key of a wrapped key file.
pub(super) fn wrapping_of(file: &Path) -> Result<Option<TransitKey>> {
    Ok(WrappedKeys::read(file)?.map(|wrapped| TransitKey::from_settings(&wrapped.wrapper)).transpose()?)
}

pub(super) fn describe(key: &TransitKey) -> String {
    format!("the key {} of {}", key.transit_key, key.openbao)
}

fn key_file(paths: &Paths, flags: &EncryptionFlags) -> Result<PathBuf> {
    Ok(settings(&paths.state()?, flags.encryption_key_file.as_deref()).key_file)
}
