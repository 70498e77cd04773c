//! Credentials, certificates and format markers.

use crate::fixture::{all_keys, next_changes, open, options, put};
use etcd_client::Permission;
use std::time::Duration;
use store_drivers::Options;
use test_support::eventually;
use test_support::stores::{Certificates, Etcd, Postgres};

async fn expect_error(url: &str, options: Options, expected: &str) {
    let error = store_drivers::open(url, options).await.err().expect("opening fails").to_string();
    assert!(error.contains(expected) && !error.contains(Postgres::PASSWORD), "{error}");
}

/// Replaces the trusted CA in `url`. The client retries until its timeout, and then reports the last cause.
async fn check_untrusted_server(url: &str, certificates: &Certificates) {
    let directory = tempfile::tempdir().unwrap();
    let other = Certificates::generate(directory.path(), &[]).unwrap();
    let url = url.replace(certificates.ca.to_str().unwrap(), other.ca.to_str().unwrap());
    let options = Options { request_timeout: Duration::from_millis(500), ..options() };
    eventually("a certificate error", || async {
        let error = store_drivers::open(&url, options).await.err().expect("opening fails").to_string();
        if error.contains("invalid peer certificate") { Ok(()) } else { Err(error) }
    })
    .await;
    std::fs::remove_file(&other.ca).unwrap();
    expect_error(&url, options, other.ca.to_str().unwrap()).await;
}

#[tokio::test]
async fn etcd_checks_certificates_passwords_and_the_format() {
    let etcd = Etcd::start_with_tls(1).unwrap();
    check_untrusted_server(&etcd.url(), etcd.certificates().unwrap()).await;

    let mut etcd = Etcd::start(1).unwrap();
    expect_error(&etcd.url(), Options { create: false, ..options() }, "there is no store").await;
    let address = etcd.addresses()[0];
    let mut client = etcd_client::Client::connect([address.to_string()], None).await.unwrap();
    client.put("/newer/format", "2 0", None).await.unwrap();
    expect_error(&etcd.url_for(&[address], "newer"), options(), "has format 2").await;

    client.user_add("root", Postgres::PASSWORD, None).await.unwrap();
    client.role_add("root").await.unwrap();
    client.user_grant_role("root", "root").await.unwrap();
    for name in ["prefix", "reader"] {
        client.user_add(name, Postgres::PASSWORD, None).await.unwrap();
        client.role_add(name).await.unwrap();
        client.user_grant_role(name, name).await.unwrap();
        client.role_grant_permission(name, Permission::read_write("/socialweb/").with_prefix()).await.unwrap();
    }
    client.role_grant_permission("reader", Permission::read("").with_all_keys()).await.unwrap();
    client.auth_enable().await.unwrap();
    expect_error(&etcd.url(), options(), "etcd rejected").await;
    expect_error(&format!("etcd://root:{}x@{address}", Postgres::PASSWORD), options(), "authentication failed").await;
    expect_error(&format!("etcd://prefix:{}@{address}", Postgres::PASSWORD), options(), "read all keys").await;
    let store = open(&format!("etcd://reader:{}@{address}", Postgres::PASSWORD)).await;
    let mut watch = store.watch(&all_keys(), store.revision()).await.unwrap();
    let revision = put(&*store, "key", "v").await;
    assert_eq!(next_changes(&mut watch).await.0, revision);
    // A restart invalidates the token.
    etcd.restart_member(0).unwrap();
    assert_eq!(store.get(b"key", None).await.unwrap().unwrap().modified, revision);
    let revision = put(&*store, "key", "v").await;
    assert_eq!(next_changes(&mut watch).await.0, revision);
}

#[tokio::test]
async fn postgres_checks_certificates_passwords_and_the_format() {
    let postgres = Postgres::start_with_tls().unwrap();
    let url = postgres.url();
    check_untrusted_server(&url, postgres.certificates().unwrap()).await;
    expect_error(&url.replace('@', "x@"), options(), "password authentication failed").await;
    expect_error(&url.replace("/postgres?", "/missing?"), options(), "does not exist").await;
    expect_error(&url, Options { create: false, ..options() }, "there is no store").await;

    // A user who owns the schema needs no other privilege.
    let password = Postgres::PASSWORD;
    postgres.execute(&format!("CREATE USER plain PASSWORD '{password}'")).unwrap();
    let plain_url = url.replace("//tester:", "//plain:");
    expect_error(&plain_url, options(), "permission denied").await;
    postgres.execute("CREATE SCHEMA socialweb AUTHORIZATION plain").unwrap();
    put(&*open(&plain_url).await, "key", "v").await;

    postgres.execute("UPDATE socialweb.store_meta SET format = 2").unwrap();
    expect_error(&url, options(), "has format 2").await;
}
