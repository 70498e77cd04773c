//! Tests of the choice of the listen address.

use super::bind;

#[tokio::test]
async fn the_previous_port_is_reused() {
    let directory = tempfile::tempdir().unwrap();
    let address_file = directory.path().join("address");
    let first_address = bind(&address_file, None).await.unwrap().local_addr().unwrap();
    assert!(first_address.ip().is_loopback());
    std::fs::write(&address_file, format!("https://{first_address}\n")).unwrap();
    assert_eq!(bind(&address_file, None).await.unwrap().local_addr().unwrap(), first_address);
    // An invalid address file is ignored.
    std::fs::write(&address_file, "nonsense").unwrap();
    assert!(bind(&address_file, None).await.unwrap().local_addr().unwrap().ip().is_loopback());
    let explicit_address =
        bind(&address_file, Some("127.0.0.1:0".parse().unwrap())).await.unwrap().local_addr().unwrap();
    assert_ne!(explicit_address.port(), 0);
}
