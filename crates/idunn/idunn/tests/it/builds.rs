//! Tests of the build queue, from a commit to an installed release.
//!
//! The recipe lists the build steps, and the binding is the operator's configuration. Each build is named after its
//! deployment, and its progress is `Sealed` once it has succeeded.

use idunn::build::input::Inputs;
use idunn::build::{Builds, CommitChoice, Options, Progress, Reuse, StartError};
use idunn::config::binding::Binding;
use idunn::config::document::Document;
use idunn::release::InstalledReleases;
use idunn::source::Sources;
use idunn_runtime::Name;
use std::fs::{self, Permissions};
use std::os::unix::fs::PermissionsExt;
use std::path::PathBuf;
use std::process::{Command, Stdio};
use tempfile::TempDir;

const RECIPE: &str = r#"
schema = "gamecult.idunn.target_declaration.v1"
target = "lantern"
source_stamp_environment = "COMMIT"
[[steps]]
id = "compile"
runner = "shell"
argv = ["sh", "make.sh"]
[[artifacts]]
id = "lanternd"
source_kind = "runner-output"
runner = "shell"
source = "out/lanternd"
destination = "lanternd"
executable = true
[[artifacts]]
id = "pages"
source_kind = "worktree-tree"
source = "pages"
destination = "pages"
[service]
executable_artifact = "lanternd"
transport = "private"
health.contract = "lantern.health.v1"
"#;
const BUILD_SCRIPT: &str = "mkdir out\necho \"#!/bin/sh\necho $COMMIT\" > out/lanternd\nrm -r pages\necho made\n";

struct Fixture {
    directory: TempDir,
    binding: Document<Binding>,
}

impl Fixture {
    fn new() -> Self {
        let directory = test_support::tempdir();
        fs::set_permissions(directory.path(), Permissions::from_mode(0o755)).unwrap();
        let origin = directory.path().join("origin");
        fs::create_dir_all(origin.join("pages")).unwrap();
        fs::write(origin.join("pages/index.html"), "hello").unwrap();
        fs::write(origin.join("recipe.toml"), RECIPE).unwrap();
        git(&origin, &["init", "--quiet", "--initial-branch=main"]);
        let first_commit = commit(&origin, BUILD_SCRIPT);
        let text = format!(
            "schema = \"gamecult.idunn.operator_binding.v2\"\ntarget = \"lantern\"\nworkload.driver = \"process\"\n\
            [repository]\norigin = {origin:?}\nminimum_revision = {first_commit:?}\nrecipe_path = \"recipe.toml\"\n\
            [runners.shell]\nallowed_programs = [\"sh\"]\n"
        );
        let binding = Document::read("lantern.toml", text.as_bytes()).unwrap();
        Self { directory, binding }
    }

    fn path(&self, name: &str) -> PathBuf {
        self.directory.path().join(name)
    }

    /// Creates a queue that runs one build at a time and lets one more wait.
    fn new_queue(&self) -> Builds {
        let options = Options {
            workspaces: self.path("workspaces"),
            logs: self.path("logs"),
            retain_logs: 2,
            sources: Sources::open(&self.path("mirrors")).unwrap(),
            inputs: Inputs { root: self.path("inputs"), maximum_bytes: 1 << 20, authorities: None },
            cgroups: None,
            at_once: 1,
            waiting: 1,
        };
        Builds::new(options).unwrap()
    }

    fn start_build(&self, builds: &Builds, deployment_id: &Name) -> Result<(), StartError> {
        builds.start(deployment_id, &self.binding, None, Reuse::Release, CommitChoice::Selected)
    }

    fn wait_for_build(&self, builds: &Builds, deployment_id: &Name) -> Progress {
        test_support::eventually_blocking("the build", || match builds.observe(deployment_id) {
            running @ (Progress::Waiting | Progress::Running(_)) => Err(running),
            finished => Ok(finished),
        })
    }
}

fn git(origin: &std::path::Path, arguments: &[&str]) -> String {
    let mut command = Command::new("git");
    command.args(["-c", "user.name=A", "-c", "user.email=a@example.org"]).args(arguments).current_dir(origin);
    let output = command.env("GIT_CONFIG_GLOBAL", "/dev/null").stdin(Stdio::null()).output().unwrap();
    assert!(output.status.success(), "{arguments:?}: {}", String::from_utf8_lossy(&output.stderr));
    String::from_utf8(output.stdout).unwrap().trim().to_owned()
}

fn commit(origin: &std::path::Path, build_script: &str) -> String {
    fs::write(origin.join("make.sh"), build_script).unwrap();
    git(origin, &["add", "--all"]);
    git(origin, &["commit", "--quiet", "--message", "change"]);
    git(origin, &["rev-parse", "HEAD"])
}

fn name(name: &str) -> Name {
    name.parse().unwrap()
}

#[test]
fn a_commit_becomes_an_installed_release() {
    let (fixture, deployment_id) = (Fixture::new(), name("tx-1"));
    let builds = fixture.new_queue();
    assert_eq!(builds.observe(&deployment_id), Progress::Unknown);
    fixture.start_build(&builds, &deployment_id).unwrap();
    let Progress::Sealed(built) = fixture.wait_for_build(&builds, &deployment_id) else {
        panic!("{:?}", builds.observe(&deployment_id));
    };
    assert!(fs::read_to_string(builds.log(&deployment_id)).unwrap().contains("==> build step compile\nmade\n"));
    let releases = InstalledReleases::open(&fixture.path("releases")).unwrap();
    releases.install(&built.release, &builds.release_dir(&deployment_id)).unwrap();
    let installed = releases.path(&built.release);
    assert_eq!(fs::read_to_string(installed.join("pages/index.html")).unwrap(), "hello");
    let output = Command::new(installed.join(built.plan.executable().unwrap())).output().unwrap().stdout;
    assert_eq!(String::from_utf8(output).unwrap().trim(), built.commit.revision.as_str());
    // After a restart, the finished build is found and not repeated.
    let restarted = fixture.new_queue();
    fixture.start_build(&restarted, &deployment_id).unwrap();
    assert_eq!(restarted.observe(&deployment_id), Progress::Sealed(built));
    assert_eq!(restarted.workspaces().unwrap(), std::slice::from_ref(&deployment_id));
    restarted.remove_workspace(&deployment_id).unwrap();
    assert_eq!((restarted.workspaces().unwrap(), restarted.observe(&deployment_id)), (Vec::new(), Progress::Unknown));
    idunn::release::remove(&fixture.path("releases")).unwrap();
}

#[test]
fn failed_and_cancelled_builds_do_not_block_the_queue() {
    let fixture = Fixture::new();
    commit(&fixture.path("origin"), "echo oops\nexit 3\n");
    let builds = fixture.new_queue();
    fixture.start_build(&builds, &name("tx-1")).unwrap();
    let failed = Progress::Failed("build step compile: it exited with code 3".to_owned());
    assert_eq!(fixture.wait_for_build(&builds, &name("tx-1")), failed);
    assert!(fs::read_to_string(builds.log(&name("tx-1"))).unwrap().contains("oops"));
    commit(&fixture.path("origin"), "echo on > begun\nsleep 1000\n");
    fixture.start_build(&builds, &name("tx-2")).unwrap();
    let started_marker = fixture.path("workspaces/tx-2/runner-shell/begun");
    test_support::eventually_blocking("the step", || fs::metadata(&started_marker));
    fixture.start_build(&builds, &name("tx-3")).unwrap();
    assert_eq!(builds.observe(&name("tx-3")), Progress::Waiting);
    assert_eq!(
        fixture.start_build(&builds, &name("tx-4")).unwrap_err().to_string(),
        "the build queue is full (1 waiting)"
    );
    // Removing the workspace of a running build cancels it first.
    assert_eq!(builds.remove_workspace(&name("tx-2")).unwrap_err().kind(), std::io::ErrorKind::ResourceBusy);
    assert_eq!(
        fixture.wait_for_build(&builds, &name("tx-2")),
        Progress::Failed("build step compile: it was cancelled".to_owned())
    );
    builds.remove_workspace(&name("tx-2")).unwrap();
    test_support::eventually_blocking("the next", || fs::metadata(fixture.path("workspaces/tx-3/runner-shell/begun")));
    builds.cancel(&name("tx-3"));
    assert!(matches!(fixture.wait_for_build(&builds, &name("tx-3")), Progress::Failed(_)));
}
