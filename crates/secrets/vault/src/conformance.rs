//! The conformance suite that every [`Vault`] driver must pass.

use crate::{Error, Expected, MAX_PATH_BYTES, MAX_VALUE_BYTES, Vault};
use futures_util::future::join_all;
use std::sync::Arc;

/// Runs the whole suite, calling `new_vault` to create an empty vault for each case.
///
/// # Errors
/// If the driver fails an operation that must succeed.
///
/// # Panics
/// If the driver violates the [`Vault`] contract in another way.
pub async fn run(new_vault: impl AsyncFn() -> Arc<dyn Vault>) -> Result<(), Error> {
    values_round_trip(&*new_vault().await).await?;
    preconditions_guard_writes(&*new_vault().await).await?;
    versions_are_not_reused(&*new_vault().await).await?;
    one_concurrent_writer_wins(&*new_vault().await).await?;
    lists_are_complete_and_ordered(&*new_vault().await).await?;
    invalid_input_is_rejected(&*new_vault().await).await
}

async fn read(vault: &dyn Vault, path: &str) -> Result<Option<(Vec<u8>, u64)>, Error> {
    Ok(vault.get(path).await?.map(|secret| (secret.value.expose().to_vec(), secret.version)))
}

async fn values_round_trip(vault: &dyn Vault) -> Result<(), Error> {
    let cases =
        [("a", Vec::new()), ("a/did:web:localhost%3A80", (0..=255).collect()), ("a/ü ?#+*", vec![7; MAX_VALUE_BYTES])];
    for (path, value) in cases {
        assert_eq!(read(vault, path).await?, None);
        let version = vault.put(path, &value, Expected::Any).await?;
        assert_eq!(read(vault, path).await?, Some((value, version)));
    }
    assert!(vault.delete("a", Expected::Any).await?);
    assert_eq!(vault.list("").await?, ["a/did:web:localhost%3A80", "a/ü ?#+*"], "deletion is not recursive");
    Ok(())
}

async fn preconditions_guard_writes(vault: &dyn Vault) -> Result<(), Error> {
    assert_eq!(vault.put("a", b"0", Expected::Version(0)).await, Err(Error::Conflict));
    let first = vault.put("a", b"1", Expected::Absent).await?;
    let second = vault.put("a", b"2", Expected::Version(first)).await?;
    for stale in [Expected::Absent, Expected::Version(first)] {
        assert_eq!(vault.put("a", b"3", stale).await, Err(Error::Conflict));
        assert_eq!(vault.delete("a", stale).await, Err(Error::Conflict));
    }
    assert_eq!(read(vault, "a").await?, Some((b"2".to_vec(), second)));
    assert!(vault.delete("a", Expected::Version(second)).await?);
    for expected in [Expected::Any, Expected::Absent, Expected::Version(second)] {
        assert_eq!(vault.delete("a", expected).await, Ok(false));
    }
    assert_eq!(vault.put("a", b"4", Expected::Version(second)).await, Err(Error::Conflict));
    assert_eq!(read(vault, "a").await?, None);
    Ok(())
}

async fn versions_are_not_reused(vault: &dyn Vault) -> Result<(), Error> {
    let created = vault.put("a", b"same", Expected::Any).await?;
    let replaced = vault.put("a", b"same", Expected::Any).await?;
    vault.delete("a", Expected::Any).await?;
    let recreated = vault.put("a", b"same", Expected::Absent).await?;
    assert!(created < replaced && replaced < recreated, "versions {created}, {replaced}, {recreated}");
    Ok(())
}

async fn one_concurrent_writer_wins(vault: &dyn Vault) -> Result<(), Error> {
    let version = vault.put("a", b"old", Expected::Any).await?;
    let puts = join_all((0..8).map(|_| vault.put("a", b"new", Expected::Version(version)))).await;
    assert!(matches!(puts.iter().filter(|put| **put != Err(Error::Conflict)).collect::<Vec<_>>()[..], [Ok(_)]));
    let deletes = join_all((0..8).map(|_| vault.delete("a", Expected::Any))).await;
    assert_eq!(deletes.into_iter().filter(|delete| *delete != Ok(false)).collect::<Vec<_>>(), [Ok(true)]);
    Ok(())
}

async fn lists_are_complete_and_ordered(vault: &dyn Vault) -> Result<(), Error> {
    let many: Vec<String> = (0..600).map(|number| format!("many/{number:03}")).collect();
    for path in many.iter().rev().map(String::as_str).chain(["ab", "a/c/d", "a/b"]) {
        vault.put(path, b"value", Expected::Absent).await?;
    }
    assert_eq!(vault.list("many/").await?, many);
    assert_eq!(vault.list("a/").await?, ["a/b", "a/c/d"]);
    assert_eq!(vault.list("a").await?, ["a/b", "a/c/d", "ab"]);
    assert!(vault.list("b").await?.is_empty());
    Ok(())
}

async fn invalid_input_is_rejected(vault: &dyn Vault) -> Result<(), Error> {
    for path in ["", "/a", "a/", "a//b", "a/../b", ".", "a\n", &"a".repeat(MAX_PATH_BYTES + 1)] {
        assert!(matches!(vault.get(path).await, Err(Error::InvalidPath(_))), "{path:?}");
        assert!(matches!(vault.put(path, b"", Expected::Any).await, Err(Error::InvalidPath(_))), "{path:?}");
        assert!(matches!(vault.delete(path, Expected::Any).await, Err(Error::InvalidPath(_))), "{path:?}");
    }
    assert_eq!(vault.put("a", &vec![0; MAX_VALUE_BYTES + 1], Expected::Any).await, Err(Error::TooLarge));
    assert!(vault.list("").await?.is_empty());
    Ok(())
}
