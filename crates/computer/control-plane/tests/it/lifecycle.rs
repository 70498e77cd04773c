//! Storage, the listener, kubeconfigs and shutdown.

use crate::{Widget, start_error, with_widgets};
use control_plane::{ControlPlane, Error, ListOptions, Object};
use std::fs;
use std::net::{Ipv4Addr, TcpListener};
use std::os::unix::fs::PermissionsExt as _;
use test_support::{eventually, tempdir};

#[tokio::test]
async fn shutdown_frees_the_directory_although_a_client_remains() {
    let directory = tempdir();
    let builder = || with_widgets().directory(directory.path());
    let plane = builder().listen((Ipv4Addr::LOCALHOST, 0)).start().await.unwrap();
    let client = plane.client();
    let created = client.create(&Object::new("default", "a", Widget { size: 1 })).await.unwrap();
    assert!(matches!(start_error(builder()).await, Error::DirectoryInUse(path) if path == directory.path()));
    assert_eq!(fs::metadata(directory.path().join("store")).unwrap().permissions().mode() & 0o777, 0o700);
    plane.shutdown().await.unwrap();

    let error = client.get::<Object<Widget>>("default", "a").await.unwrap_err();
    assert!(format!("{error:?}").contains("the control plane has shut down"), "{error:?}");
    let plane = builder().start().await.unwrap();
    assert_eq!(plane.client().get("default", "a").await.unwrap().as_ref(), Some(&created));

    let _client = plane.client();
    drop(plane);
    let plane = eventually("a dropped control plane to unlock its directory", || builder().start()).await;
    assert_eq!(plane.client().get("default", "a").await.unwrap(), Some(created));
    plane.shutdown().await.unwrap();
}

#[tokio::test]
async fn control_planes_in_memory_are_independent() {
    let first = with_widgets().start().await.unwrap();
    // Spawning requires the futures to be `Send`.
    let second = runtime::spawn(with_widgets().start()).await.unwrap().unwrap();
    first.client().create(&Object::new("default", "a", Widget { size: 1 })).await.unwrap();
    assert_eq!(second.client().list::<Object<Widget>>("", &ListOptions::default()).await.unwrap(), []);
    assert_eq!(first.address(), None);
    assert!(matches!(first.kubeconfig().await, Err(Error::NotListening)));
    first.shutdown().await.unwrap();
    runtime::spawn(second.shutdown()).await.unwrap().unwrap();
}

#[tokio::test]
async fn unusable_addresses_and_directories_are_reported() {
    let directory = tempdir();
    let occupied = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).unwrap();
    let builder = || ControlPlane::builder().directory(directory.path());
    let error = start_error(builder().listen(occupied.local_addr().unwrap())).await;
    assert!(matches!(error, Error::Listen { .. }), "{error:?}");
    builder().start().await.unwrap().shutdown().await.unwrap();

    let file = directory.path().join("file");
    fs::write(&file, "text").unwrap();
    assert!(matches!(start_error(ControlPlane::builder().directory(&file)).await, Error::Storage { .. }));
}

#[tokio::test]
async fn a_labelled_store_is_refused() {
    let directory = tempdir();
    let path = directory.path().join("store");
    drop(store::Embedded::open(&path, Default::default()).unwrap());
    let mut offline = store::embedded::Offline::lock(&path, Default::default()).unwrap();
    offline.rewrite(b"label", |_, value| Ok(value)).unwrap();
    drop(offline);
    let error = start_error(ControlPlane::builder().directory(directory.path())).await;
    assert!(format!("{error:?}").contains("encrypted store of socialweb-computer"), "{error:?}");
}

#[tokio::test]
async fn a_kubeconfig_replaces_only_an_earlier_one() {
    let directory = tempdir();
    let builder = ControlPlane::builder().listen((Ipv4Addr::LOCALHOST, 0)).server_name("api.example.com");
    let plane = builder.start().await.unwrap();
    let file = directory.path().join("config");
    plane.write_kubeconfig(&file).await.unwrap();
    let first = fs::read_to_string(&file).unwrap();
    assert!(first.contains(&format!("https://api.example.com:{}", plane.address().unwrap().port())));
    plane.write_kubeconfig(&file).await.unwrap();
    assert!(fs::read_to_string(&file).unwrap() != first);

    let merged = first.replace("\nclusters:\n", "\nclusters:\n- name: production\n");
    fs::write(&file, &merged).unwrap();
    assert!(matches!(plane.write_kubeconfig(&file).await, Err(Error::Kubeconfig { .. })));
    assert!(fs::read_to_string(&file).unwrap() == merged);
    plane.shutdown().await.unwrap();
}
