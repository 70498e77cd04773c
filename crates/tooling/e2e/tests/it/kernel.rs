//! The guest kernel is refreshed through apt or from a signed loopback mirror, or supplied by the operator.
//!
//! The guest kernel is the Linux kernel that node VMs boot. The test caches Debian's kernel with `host refresh-kernel`
//! and republishes it on its own mirror. It corrupts each file of the signature chain in turn, and then refreshes from
//! the intact mirror. Finally it boots a node from the unpacked package with `--kernel`.

use crate::installed::run_a_pod;
use anyhow::{Context, Result, ensure};
use e2e::{Artifacts, TestEnv};
use serde_json::Value;
use std::fs;
use std::io::{BufRead as _, BufReader, Write as _};
use std::net::{TcpListener, TcpStream};
use std::path::{Path, PathBuf};
use std::process::Command;

fn run_ok(command: &mut Command) -> Result<String> {
    let output = command.output()?;
    ensure!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    Ok(String::from_utf8(output.stdout)?)
}

fn run_script(directory: &Path, script: &str) -> Result<String> {
    run_ok(Command::new("sh").args(["-ec", script]).current_dir(directory).env("GNUPGHOME", directory.join("gnupg")))
}

/// Serves a directory over HTTP until the test process exits, and returns its URL.
fn serve_directory(root: PathBuf) -> Result<String> {
    let listener = TcpListener::bind("127.0.0.1:0")?;
    let url = format!("http://{}", listener.local_addr()?);
    let respond = move |mut stream: TcpStream| -> Result<()> {
        let lines = BufReader::new(&stream).lines().map_while(Result::ok);
        let head: String = lines.take_while(|line| !line.is_empty()).collect();
        let body = fs::read(root.join(head.split(' ').nth(1).context("no path")?.trim_start_matches('/')))?;
        write!(stream, "HTTP/1.0 200 OK\r\nContent-Length: {}\r\n\r\n", body.len())?;
        Ok(stream.write_all(&body)?)
    };
    std::thread::spawn(move || listener.incoming().flatten().for_each(|stream| drop(respond(stream))));
    Ok(url)
}

/// The directory and manifest of the cached kernel.
fn cached_kernel(root: &Path) -> Result<(PathBuf, Value)> {
    let directory = root.join("cache/kernels").join(fs::read_to_string(root.join("cache/kernels/current"))?);
    let manifest = serde_json::from_slice(&fs::read(directory.join("kernel.json"))?)?;
    Ok((directory, manifest))
}

/// Repackages the cached kernel as version 99 in `tree`, and publishes it in `mirror`. Like Debian's newer kernels, it
/// consists of several packages. `keyring.gpg` has only one of the two keys that sign the mirror.
fn publish_to_mirror(root: &Path) -> Result<()> {
    let (_, manifest) = cached_kernel(root)?;
    // A required module that has no file of its own is built into the kernel.
    let module_sets = manifest["requested"].as_object().context("no module sets")?.values();
    let module_files =
        module_sets.filter_map(Value::as_array).flatten().filter_map(Value::as_str).map(|name| format!("{name}.ko"));
    let builtin_modules: Vec<_> = module_files.filter(|file| manifest["modules"][file].is_null()).collect();
    fs::write(root.join("modules.builtin"), builtin_modules.join("\n"))?;
    let script = r#"
        kernel=cache/kernels/$(cat cache/kernels/current) index=main/binary-amd64/Packages.xz
        umask 022
        release=usr/lib/modules/99
        mkdir -p image binary/$release modules/$release tree mirror/dists/test/main/binary-amd64 gnupg tools
        cp $kernel/vmlinux binary/$release/vmlinuz
        cp $kernel/modules/* modules.builtin modules/$release
        xz -0 modules/$release/overlay.ko
        cp -r binary/usr modules/usr tree
        sum() { sha256sum $1 | cut -d' ' -f1; }
        {
            printf 'Package: linux-image-cloud-amd64\nVersion: 99\nDepends: linux-image-99 (= 99)\nSHA256: 0\n'
            for part in image binary modules; do
                mkdir $part/DEBIAN
                printf 'Package: linux-%s-99\nVersion: 99\nArchitecture: amd64\n' $part > $part/DEBIAN/control
                dpkg-deb -Znone --build $part mirror/$part.deb >&2
                printf '\nFilename: %s.deb\nSHA256: %s\n' $part $(sum mirror/$part.deb)
                cat $part/DEBIAN/control
                [ $part != image ] || echo 'Depends: linux-binary-99 (= 99), linux-modules-99 (= 99)'
            done
        } | xz > mirror/dists/test/$index
        for tool in gpgv tar xz; do ln -s $(command -v $tool) tools; done
        trap 'gpgconf --kill gpg-agent' EXIT
        gpg --batch --passphrase '' --quick-generate-key mirror ed25519 sign never
        gpg --export > keyring.gpg
        gpg --batch --passphrase '' --quick-generate-key successor ed25519 sign never
        cd mirror/dists/test
        printf 'Suite: test\nSHA256:\n %s %s %s\n' $(sum $index) $(wc -c < $index) $index |
            gpg --local-user mirror --local-user successor --clearsign > InRelease
    "#;
    run_script(root, script).map(drop)
}

mod long {
    use super::*;

    #[test]
    fn the_kernel_is_refreshed_verified_and_replaceable() -> Result<()> {
        let (artifacts, directory) = (Artifacts::from_environment()?, tempfile::tempdir()?);
        let root = directory.path();
        let refresh_command = || {
            let mut command = Command::new(&artifacts.program);
            command.args(["host", "refresh-kernel", "--cache", "cache"]).current_dir(root);
            command
        };
        run_ok(&mut refresh_command())?;
        let apt_kernel = cached_kernel(root)?;
        publish_to_mirror(root)?;

        // Neither apt nor dpkg is on this PATH, so the program must download and unpack the package itself.
        let mut refresh_from_mirror = refresh_command();
        refresh_from_mirror
            .env_clear()
            .env("PATH", root.join("tools"))
            .args(["--kernel-mirror", &serve_directory(root.join("mirror"))?]);
        refresh_from_mirror.args(["--kernel-suite", "test", "--kernel-keyring", "keyring.gpg"]);
        for (file, corrupt_command, expected) in [
            ("keyring.gpg", "truncate -s0", "signature does not verify"),
            ("mirror/dists/test/InRelease", "sed -i s/amd64/arm64/", "signature does not verify"),
            ("mirror/dists/test/main/binary-amd64/Packages.xz", "truncate -s+4", "Packages.xz has SHA-256"),
            ("mirror/modules.deb", "truncate -s-1", "modules.deb has SHA-256"),
        ] {
            run_script(root, &format!("cp {file} intact; {corrupt_command} {file}"))?;
            let error =
                run_ok(&mut refresh_from_mirror).err().with_context(|| format!("a corrupt {file} was accepted"))?;
            ensure!(error.to_string().contains(expected), "wrong error for {file}: {error}");
            ensure!(cached_kernel(root)? == apt_kernel, "a failed refresh changed the cache");
            fs::rename(root.join("intact"), root.join(file))?;
        }
        ensure!(
            run_ok(&mut refresh_from_mirror)?.contains("linux-image-99 99 is now the guest kernel"),
            "the mirror's kernel was not installed"
        );
        ensure!(run_ok(&mut refresh_from_mirror)?.contains("is up to date"), "the second refresh was not a no-op");
        ensure!(
            cached_kernel(root)?.1["image_sha256"] == apt_kernel.1["image_sha256"],
            "the repackaged kernel image differs"
        );
        ensure!(apt_kernel.0.exists(), "the previous kernel was deleted, but a running server may need it");

        // With `--kernel` and an empty cache, a node must start without a kernel download.
        let [empty_cache, kernel_dir] = ["own-cache", "tree"].map(|name| root.join(name).display().to_string());
        run_a_pod(TestEnv::new(artifacts, &["--cache", &empty_cache, "--kernel", &kernel_dir])?)?;
        ensure!(!root.join("own-cache/kernels/current").exists(), "a kernel was downloaded despite --kernel");
        Ok(())
    }
}
