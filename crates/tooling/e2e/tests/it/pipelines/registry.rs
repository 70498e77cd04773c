//! The registry of a pipeline: its artifacts, its parallel uploads, and the removal of old images.

use crate::remote_cli::Fixture;
use anyhow::{Context, Result, ensure};
use data_encoding::HEXLOWER;
use e2e::gateway::{GatewayEnv, string};
use e2e::ingress::LISTEN_FLAG;
use e2e::{Mode, WAIT_TIMEOUT, archive_with_script, until};
use http::Method;
use serde_json::{Value, json};
use std::io::{BufRead, BufReader, Write};
use std::net::TcpStream;

const MANIFEST: &str = "application/vnd.oci.image.manifest.v1+json";
const INDEX: &str = "application/vnd.oci.image.index.v1+json";

fn digest(content: &str) -> String {
    format!("sha256:{}", HEXLOWER.encode(&atproto::sha256(content)))
}

fn expect_created(stream: TcpStream) -> Result<()> {
    let status = BufReader::new(stream).lines().next().context("no response")??;
    ensure!(status == "HTTP/1.1 201 Created", "{status}");
    Ok(())
}

struct Client<'a> {
    gateway: &'a GatewayEnv,
    token: String,
}

impl<'a> Client<'a> {
    fn new(gateway: &'a GatewayEnv) -> Result<Self> {
        let created = gateway.call(&gateway.sign_in("first.test")?, "createRegistryToken", &json!({"name": "test"}))?;
        Ok(Self { gateway, token: string(&created["token"])? })
    }

    fn send_head(&self, method: &Method, path: &str, media_type: &str, length: usize) -> Result<TcpStream> {
        let (host, token) = (self.gateway.url.authority(), &self.token);
        let mut stream = TcpStream::connect(host)?;
        stream.set_read_timeout(Some(WAIT_TIMEOUT))?;
        write!(stream, "{method} /v2/{path} HTTP/1.1\r\nHost: {host}\r\nAuthorization: Bearer {token}\r\n")?;
        write!(stream, "Content-Type: {media_type}\r\nContent-Length: {length}\r\n\r\n")?;
        Ok(stream)
    }

    fn send(&self, method: &Method, path: &str, media_type: &str, content: &str) -> Result<Value> {
        let mut stream = self.send_head(method, path, media_type, content.len())?;
        stream.write_all(content.as_bytes())?;
        expect_created(stream)?;
        Ok(json!({"mediaType": media_type, "digest": digest(content), "size": content.len()}))
    }

    fn push_blob(&self, media_type: &str, content: &str) -> Result<Value> {
        self.send(&Method::POST, &format!("shop/blobs/uploads/?digest={}", digest(content)), media_type, content)
    }

    fn push_manifest(&self, tag: Option<&str>, media_type: &str, mut manifest: Value) -> Result<Value> {
        manifest["schemaVersion"] = 2.into();
        let content = manifest.to_string();
        let reference = tag.map_or_else(|| digest(&content), str::to_owned);
        self.send(&Method::PUT, &format!("shop/manifests/{reference}"), media_type, &content)
    }
}

#[test]
fn fifty_uploads_at_once_wait_for_their_turn() -> Result<()> {
    let fixture = Fixture::with_mode(Mode::InProcess, &[])?;
    let client = Client::new(&fixture.gateway)?;
    let mut uploads = Vec::new();
    for content in (10..60).map(|number| number.to_string()) {
        let path = format!("shop/blobs/uploads/?digest={}", digest(&content));
        uploads.push((client.send_head(&Method::POST, &path, "application/octet-stream", 2)?, content));
    }
    let uploads_directory = || -> Result<usize> {
        let accounts = std::fs::read_dir(fixture.gateway.env.directory().join("state/clusters"));
        let directories =
            accounts.into_iter().flatten().flatten().map(|account| account.path().join("registry/uploads"));
        Ok(directories.filter_map(|directory| std::fs::read_dir(directory).ok()).flatten().count())
    };
    until("all turns to be taken", WAIT_TIMEOUT, || Ok(uploads_directory()? == 32))?;
    for (stream, content) in &mut uploads {
        stream.write_all(content.as_bytes())?;
    }
    for (stream, _) in uploads {
        expect_created(stream)?;
    }
    fixture.gateway.env.teardown()
}

mod long {
    use super::*;

    #[test]
    fn retention_and_removal_spare_the_images_in_use_and_their_attachments() -> Result<()> {
        let fixture = Fixture::with_mode(Mode::InProcess, &[LISTEN_FLAG])?;
        let (cli, client) = (&fixture.cli, Client::new(&fixture.gateway)?);
        let chart = client.push_blob("application/vnd.cncf.helm.config.v1+json", "{}")?;
        client.push_manifest(Some("chart"), MANIFEST, json!({"config": chart}))?;
        let layer = client.push_blob("application/vnd.oci.image.layer.v1.tar+gzip", "layer")?;
        client.push_manifest(Some("cache"), INDEX, json!({"manifests": [layer]}))?;
        for tag in 1..=4 {
            archive_with_script(cli.home(), &format!("echo {tag}"))?;
            let image = cli.output(&format!("registry push web.tar shop:{tag}"))?;
            let subject = image.trim().split_once('@').context("the name has no digest")?.1;
            let attachment =
                json!({"config": client.push_blob("application/spdx+json", "{}")?, "subject": {"digest": subject}});
            let attachment = client.push_manifest(None, MANIFEST, attachment)?;
            client.push_manifest(Some(&subject.replace(':', "-")), INDEX, json!({"manifests": [attachment]}))?;
        }
        let list = cli.output("registry list")?;
        assert_eq!((list.lines().count(), list.matches("+attachments").count()), (7, 4), "{list}");
        ensure!(list.contains("linux/") && list.contains("chart\n") && list.contains(" 1 KiB"), "{list}");
        cli.run("deploy shop:chart --from registry --port 80 --dry-run")?.expect_error("not a container image")?;

        // A rollback needs the earlier release, and a stopped cluster may start again.
        for tag in [1, 2] {
            cli.output(&format!("deploy shop:{tag} --from registry --port 80 -- httpd -f"))?;
        }
        cli.output("cluster stop shop")?;
        cli.run("registry remove shop:2")?.expect_error("in use by the Deployment shop")?;
        cli.run("registry remove shop")?.expect_error("pass --force")?;
        let tags = || -> Result<String> {
            let images = cli.json("registry list")?["images"].take();
            let images = images.as_array().into_iter().flatten();
            Ok(images
                .map(|image| if image["kind"] == "attachment" { "+" } else { image["tags"][0].as_str().unwrap_or("?") })
                .collect())
        };
        assert_eq!(cli.json("registry retention --keep 1")?["removed"], json!([]));
        let rule = "registry retention --keep 1 --min-age 1s";
        until("old images", WAIT_TIMEOUT, || {
            Ok(cli.output(&format!("{rule} --dry-run"))?.contains("would remove shop:sha256-"))
        })?;
        assert_eq!(tags()?, "+4+3+2+1cachechart");
        cli.output(rule)?;
        assert_eq!(tags()?, "+4+2+1cachechart");
        assert_eq!(cli.json("registry retention")?["retention"]["keep"], 1);
        assert_eq!(cli.json("registry retention --off")?["retention"], Value::Null);
        cli.output("registry remove shop:2 --force")?;
        cli.output("cluster delete shop")?;
        fixture.gateway.env.teardown()
    }
}
