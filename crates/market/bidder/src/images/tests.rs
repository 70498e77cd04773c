//! Tests the cache against an image server on loopback.

use super::*;
use atproto::http::HttpOptions;
use axum::http::{StatusCode, Uri};
use data_encoding::HEXLOWER;
use market_protocol::records::Vm;
use serde_json::{Value, json};
use test_support::eventually;

const MIB: usize = 1 << 20;
const DISK_MIB: u32 = 2;

#[derive(Default)]
struct Server {
    files: BTreeMap<String, Vec<u8>>,
    requests: usize,
    is_stalled: bool,
}

struct Fixture {
    url: String,
    server: Arc<Mutex<Server>>,
    dir: tempfile::TempDir,
}

fn source(url: &str, sha256: &str) -> Result<Option<Source>, ImageError> {
    Source::of(&Vm { image: Some(json!({"url": url, "sha256": sha256})), ..Vm::default() })
}

fn digest(content: impl AsRef<[u8]>) -> String {
    HEXLOWER.encode(&atproto::sha256(content))
}

impl Fixture {
    #[expect(clippy::disallowed_methods, reason = "a peer of the code under test")]
    async fn start() -> Self {
        let server = Arc::<Mutex<Server>>::default();
        let shared = server.clone();
        let router = axum::Router::new().fallback(move |uri: Uri| async move {
            let (file, is_stalled) = {
                let mut server = shared.lock();
                server.requests += 1;
                // The fifth request is the first one of a download.
                (server.files.get(uri.path()).cloned(), server.is_stalled && server.requests > 4)
            };
            if is_stalled {
                std::future::pending::<()>().await;
            }
            file.ok_or(StatusCode::NOT_FOUND)
        });
        let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
        let url = format!("http://{}", listener.local_addr().unwrap());
        runtime::spawn(async move { axum::serve(listener, router).await });
        Self { url, server, dir: test_support::tempdir() }
    }

    /// Opens a cache that holds two images.
    fn open_with(&self, options: HttpOptions) -> Arc<ImageCache> {
        let cache = ImageCacheOptions::new(self.dir.path().into(), 5 * MIB as u64 / 2);
        Arc::new(ImageCache::open(cache, HttpClient::new(options)).unwrap())
    }

    fn open(&self) -> Arc<ImageCache> {
        self.open_with(HttpOptions::loopback())
    }

    /// Serves an image of a little more than 1 MiB.
    fn publish_with(&self, name: &str, edit: impl FnOnce(&mut Value)) -> Source {
        let mut manifest = json!({"version": 1, "architecture": "x86_64", "marker": name});
        let mut server = self.server.lock();
        for (field, file, content) in [
            ("kernel", "vmlinux", name.as_bytes().to_vec()),
            ("initramfs", "initramfs.cpio", vec![1]),
            ("rootfs", "rootfs.ext4", vec![2; MIB]),
        ] {
            manifest[field] = json!({"file": file, "sha256": digest(&content)});
            server.files.insert(format!("/{name}/{file}"), content);
        }
        edit(&mut manifest);
        server.files.insert(format!("/{name}/image.json"), manifest.to_string().into());
        source(&format!("{}/{name}", self.url), &digest(manifest.to_string())).unwrap().unwrap()
    }

    fn publish(&self, name: &str) -> Source {
        self.publish_with(name, |_| {})
    }

    fn has(&self, source: &Source) -> bool {
        self.dir.path().join(&source.sha256).exists()
    }

    fn entries(&self) -> usize {
        fs::read_dir(&self.dir).unwrap().count()
    }
}

async fn decide(cache: &Arc<ImageCache>, source: &Source, disk_mib: u32) -> Result<(), ImageError> {
    eventually("the check of the image", || async {
        match cache.check(source, disk_mib) {
            Err(ImageError::Pending) => Err("pending"),
            decision => Ok(decision),
        }
    })
    .await
}

#[track_caller]
fn assert_error<T: std::fmt::Debug>(result: Result<T, ImageError>, expected: &str) {
    let message = result.unwrap_err().to_string();
    assert!(message.contains(expected), "{message}");
}

#[test]
fn a_request_names_a_directory_or_its_manifest() {
    let sha256 = digest("");
    assert_eq!(source("https://image.test/a/image.json", &sha256), source("https://image.test/a", &sha256));
    assert_error(source("https://image.test", "../other"), "64 lower-case");
    for url in ["file:///images/a", "/images/a", "https://image.test/a?b"] {
        assert_error(source(url, &sha256), "an https URL");
    }
}

#[tokio::test]
async fn an_image_is_downloaded_once_and_survives_a_restart() {
    let fixture = Fixture::start().await;
    let (cache, image) = (fixture.open(), fixture.publish("a"));
    assert_eq!(cache.check(&image, DISK_MIB), Err(ImageError::Pending));
    assert_eq!(decide(&cache, &image, DISK_MIB).await, Ok(()));
    assert_eq!(fixture.entries(), 0, "a bid downloads nothing");

    fixture.server.lock().requests = 0;
    let (first, second) = tokio::join!(cache.acquire("1", &image, DISK_MIB), cache.acquire("2", &image, DISK_MIB));
    assert_eq!(first, second);
    assert_eq!(fs::read_to_string(&first.as_ref().unwrap().kernel).unwrap(), "a");
    assert_eq!(std::mem::take(&mut fixture.server.lock().requests), 7);

    fs::create_dir(fixture.dir.path().join("tmp-interrupted")).unwrap();
    let cache = fixture.open();
    assert_eq!(cache.check(&image, DISK_MIB), Ok(()));
    assert_error(cache.check(&image, 1), "request a larger disk");
    assert_eq!(cache.acquire("3", &image, DISK_MIB).await, first);
    assert_eq!((fixture.server.lock().requests, fixture.entries()), (0, 1));
}

#[tokio::test]
async fn only_unused_images_are_evicted_and_the_oldest_first() {
    let fixture = Fixture::start().await;
    let (cache, [a, b, c]) = (fixture.open(), ["a", "b", "c"].map(|name| fixture.publish(name)));
    for (vm, image) in [("a1", &a), ("a2", &a), ("b", &b)] {
        cache.acquire(vm, image, DISK_MIB).await.unwrap();
    }
    cache.release("a1");
    assert_error(decide(&cache, &c, DISK_MIB).await, "no room");
    assert_error(cache.acquire("c", &c, DISK_MIB).await, "no room");

    cache.release("b");
    cache.release("a2");
    assert_eq!(decide(&cache, &c, DISK_MIB).await, Ok(()));
    cache.acquire("c", &c, DISK_MIB).await.unwrap();
    assert_eq!([&a, &b, &c].map(|image| fixture.has(image)), [true, false, true]);

    // After a restart, the bidder claims the images of its contracts.
    let cache = fixture.open();
    cache.claim("a3", &a);
    cache.acquire("b", &b, DISK_MIB).await.unwrap();
    assert_eq!([&a, &b, &c].map(|image| fixture.has(image)), [true, true, false]);
}

#[tokio::test]
async fn an_unusable_image_gets_no_bid() {
    let fixture = Fixture::start().await;
    let cache = fixture.open();
    let good = fixture.publish("good");
    let incomplete = fixture.publish("incomplete");
    fixture.server.lock().files.remove("/incomplete/rootfs.ext4");
    let with_kernel =
        |name, file: &str| fixture.publish_with(name, |manifest| manifest["kernel"]["file"] = file.into());
    let foreign = json!({"hypervisor": "firecracker", "arch": "x86_64"});
    for (image, expected) in [
        (source(&format!("{}/good", fixture.url), &digest("")).unwrap().unwrap(), "not the requested"),
        (source(&format!("{}/absent", fixture.url), &digest("")).unwrap().unwrap(), "404 Not Found for image.json"),
        (incomplete, "404 Not Found for rootfs.ext4"),
        (with_kernel("outside", "../vmlinux"), "beside image.json"),
        (with_kernel("renamed", "other"), "must name the file vmlinux"),
        (fixture.publish_with("long", |manifest| manifest["text"] = " ".repeat(64 << 10).into()), "larger than"),
        (fixture.publish_with("foreign", |manifest| *manifest = foreign), "of another implementation"),
    ] {
        assert_error(decide(&cache, &image, DISK_MIB).await, expected);
    }
    assert_error(decide(&cache, &good, 1).await, "request a larger disk");

    let guarded = fixture.open_with(HttpOptions::default());
    assert_error(decide(&guarded, &good, DISK_MIB).await, "private addresses");
}

#[tokio::test]
async fn a_failed_or_cancelled_download_leaves_nothing() {
    let fixture = Fixture::start().await;
    let (cache, image) = (fixture.open(), fixture.publish("a"));
    let listing = image.list(&cache.http).await.unwrap();
    for (rootfs, expected) in [(vec![3; MIB], "does not match"), (vec![2; MIB + 1], "is larger than")] {
        fixture.server.lock().files.insert("/a/rootfs.ext4".into(), rootfs);
        assert_error(cache.download(&image, &listing).await, expected);
        assert_eq!(fixture.entries(), 0);
    }

    fixture.server.lock().requests = 0;
    fixture.server.lock().is_stalled = true;
    let started = eventually("the download", || async { (fixture.entries() == 1).then_some(()).ok_or("none") });
    tokio::select! {
        result = cache.acquire("1", &image, DISK_MIB) => panic!("{result:?}"),
        () = started => {}
    }
    assert_eq!((fixture.entries(), cache.state.lock().images.len()), (0, 0));
}
