//! `cargo xtask e2e install` tests every installation method of the server and the client.

use super::{BUILD_HINT, FOREIGN_AGENT_VARIABLE, PACKAGES, PROGRAM, pack, user_cargo, write_checksums};
use crate::artifacts::EMBED_AGENT_VARIABLE;
use crate::e2e;
use crate::step::{run_step, workspace_root};
use crate::test::report::Report;
use anyhow::Result;
use std::path::Path;
use std::process::Command;
use test_artifacts::{CLIENT, CLIENT_VARIABLE, ClientArchive, INSTALLED_PROGRAM_VARIABLE, PackageFormat, Target};

/// The tests in `client::wine` need the client for Windows.
const INSTALLATION_TESTS: &str =
    "test(/^installed::long::the_installed_program/) | (test(/^client::/) - test(::wine::))";
/// Only a package has the client's download.
const PACKAGE_TESTS: &str = "test(/^downloads::long::/)";

/// Installs the committed `HEAD` with cargo, packs those programs as `dist` does, and tests each installation.
pub(crate) fn test_installations() -> Result<Report> {
    let mut git_diff = Command::new("git");
    git_diff.args(["diff", "--quiet", "HEAD"]).current_dir(workspace_root());
    run_step("checking for uncommitted changes", &mut git_diff, "Commit them: this test installs HEAD.")?;
    // The tests are built first, so that an error in them does not follow a release build.
    let mut tests = e2e::suite_tests("")?;
    e2e::prepare(&mut tests)?;

    // The directory is kept, and cargo does not install the same commit twice.
    let cargo_root = workspace_root().join("target/installed");
    let work_dir = tempfile::tempdir()?;
    install_from_git(&cargo_root, work_dir.path())?;
    let bin_dir = cargo_root.join("bin");
    // The packages in `target/dist` also have the node agent of the other architecture, so they are not replaced.
    let packages = cargo_root.join("packages");
    std::fs::create_dir_all(&packages)?;
    pack(Target::NATIVE, &bin_dir, &packages)?;
    write_checksums(&packages)?;

    let unpack = |format: PackageFormat| format.unpack(&packages.join(format.file_name()), work_dir.path());
    let tarball_program = unpack(PackageFormat::Tarball)?;
    let deb_program = unpack(PackageFormat::Deb)?;
    let deb_client = deb_program.with_file_name(CLIENT);
    let archive = ClientArchive::linux(Target::NATIVE);
    let archive_client = archive.unpack(&packages.join(archive.file_name()), &work_dir.path().join("client"))?;
    let all_tests = format!("{INSTALLATION_TESTS} | {PACKAGE_TESTS}");
    let mut report = Report::default();
    for (name, program, client, filterset) in [
        ("the programs from the git URL", bin_dir.join(PROGRAM), bin_dir.join(CLIENT), INSTALLATION_TESTS),
        ("the tarball and the client's archive", tarball_program, archive_client, &all_tests),
        ("the Debian package", deb_program, deb_client, &all_tests),
    ] {
        tests.env(INSTALLED_PROGRAM_VARIABLE, program).env(CLIENT_VARIABLE, client).filterset(filterset);
        report.append(tests.run(name)?);
    }
    Ok(report)
}

/// Runs `cargo install --git` for each package, outside the checkout. Only third-party crates of earlier builds are reused.
fn install_from_git(root: &Path, work_dir: &Path) -> Result<()> {
    // Cargo assumes that the files of its git checkouts never change, and names a workspace's crates by their relative
    // paths. It would install the crates that any other commit has left in the target directory.
    let mut clean = user_cargo(&["clean", "--release", "--workspace"]);
    run_step("removing the workspace's release build", &mut clean, BUILD_HINT)?;
    let url = format!("file://{}", workspace_root().display());
    for package in PACKAGES {
        let mut install = user_cargo(&["install", "--locked", "--git", &url, package, "--root"]);
        install.arg(root).current_dir(work_dir).env_remove(EMBED_AGENT_VARIABLE).env_remove(FOREIGN_AGENT_VARIABLE);
        run_step(&format!("cargo install {package}"), &mut install, BUILD_HINT)?;
    }
    Ok(())
}
