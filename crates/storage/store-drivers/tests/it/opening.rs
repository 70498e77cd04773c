//! Credentials, certificates and format markers.

use crate::etcd_admin::{Access, EtcdAdmin};
use crate::fixture::{all_keys, next_changes, open, options, put};
use std::net::{Shutdown, SocketAddr, TcpListener, TcpStream};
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
    let mut admin = EtcdAdmin::connect(address).await;
    admin.put("/newer/format", "2 0").await;
    expect_error(&etcd.url_for(&[address], "newer"), options(), "has format 2").await;

    admin.add_user("root", Postgres::PASSWORD).await;
    for name in ["prefix", "reader"] {
        admin.add_user(name, Postgres::PASSWORD).await;
        admin.grant(name, Access::ReadWrite, "/socialweb/", "/socialweb0").await;
    }
    admin.grant("reader", Access::Read, "\0", "\0").await;
    admin.enable_authentication().await;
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

/// Waits for an error that follows the client's retries.
async fn expect_eventual_error(url: &str, expected: &str) {
    let options = Options { request_timeout: Duration::from_millis(500), ..options() };
    eventually(expected, || async {
        let error = store_drivers::open(url, options).await.err().expect("opening fails").to_string();
        if error.contains(expected) { Ok(()) } else { Err(error) }
    })
    .await;
}

/// Returns another address for `server`, which works until the process ends.
fn forward_to(server: SocketAddr) -> SocketAddr {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let address = listener.local_addr().unwrap();
    let copy = |mut from: TcpStream, mut to: TcpStream| {
        std::thread::spawn(move || {
            let _ = std::io::copy(&mut from, &mut to);
            let _ = to.shutdown(Shutdown::Both);
        })
    };
    std::thread::spawn(move || {
        for client in listener.incoming().flatten() {
            let upstream = TcpStream::connect(server).unwrap();
            copy(client.try_clone().unwrap(), upstream.try_clone().unwrap());
            copy(upstream, client);
        }
    });
    address
}

#[tokio::test]
async fn postgres_names_the_parameter_that_a_private_certificate_needs() {
    let postgres = Postgres::start_with_tls().unwrap();
    let ca = postgres.certificates().unwrap().ca.to_str().unwrap();
    let url = postgres.url();
    expect_eventual_error(&url.replace(ca, "system"), "add sslrootcert=FILE").await;

    // The certificate has only the server's own address.
    let other_name = postgres.url_for(&[forward_to(postgres.address())], "socialweb");
    expect_eventual_error(&other_name, "add sslmode=verify-ca").await;
    let verify_ca = format!("{other_name}&sslmode=verify-ca");
    put(&*open(&verify_ca).await, "key", "v").await;

    let directory = tempfile::tempdir().unwrap();
    let other = Certificates::generate(directory.path(), &[]).unwrap();
    expect_eventual_error(&verify_ca.replace(ca, other.ca.to_str().unwrap()), "invalid peer certificate").await;
}

#[tokio::test]
async fn postgres_refuses_a_pooler_in_transaction_mode() {
    let mut postgres = Postgres::start().unwrap();
    for round_robin in [0, 1] {
        let settings = format!("pool_mode = transaction\nserver_round_robin = {round_robin}\nmin_pool_size = 2");
        let pooler = postgres.start_pooler_with(&settings).unwrap();
        expect_error(&postgres.url_for(&[pooler], "pooled"), options(), "pooler in transaction mode").await;
    }
    assert_eq!(postgres.execute("SELECT count(*) FROM pg_tables WHERE tablename = 'store_meta'").unwrap().trim(), "0");
}

mod long {
    use super::*;

    #[tokio::test]
    async fn postgres_keeps_its_connections_at_the_limit_of_the_url_or_of_the_server() {
        let postgres = Postgres::start().unwrap();
        for (user, limit, parameter) in [("sized", -1, "&pool-size=1"), ("limited", 2, "")] {
            let create = format!(
                "CREATE USER {user} PASSWORD '{}' CONNECTION LIMIT {limit}; CREATE SCHEMA {user} AUTHORIZATION {user}",
                Postgres::PASSWORD
            );
            postgres.execute(&create).unwrap();
            let url = postgres.url_for(&[postgres.address()], user).replace("//tester:", &format!("//{user}:"));
            let store = open(&format!("{url}{parameter}")).await;
            let processes =
                || postgres.execute(&format!("SELECT pid FROM pg_stat_activity WHERE usename = '{user}' ORDER BY 1"));
            let before = processes().unwrap();
            assert_eq!(before.lines().count(), 2);
            futures_util::future::try_join_all((0..16).map(|_| store.get(b"key", None))).await.unwrap();
            eventually("the same connections", || async {
                let after = processes().unwrap();
                if after == before { Ok(()) } else { Err(after) }
            })
            .await;
        }
    }
}
