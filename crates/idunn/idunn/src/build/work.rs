//! Builds one release, on a worker thread of the build queue:
//!
//! 1. Selects the commit.
//! 2. Checks that the binding (the operator's configuration) grants everything that the commit's recipe (its build
//!    instructions) requests. The checked pair is a `Plan`. If nothing has changed, the current release is reused.
//!    If only settings of the running program have changed, the new release shares its artifacts.
//! 3. Unpacks the source and runs each step in a sandbox, which the binding calls a runner.
//! 4. Writes the manifest, whose digest becomes the release's ID.
//!
//! The selected commit and the result are saved to disk, so that they survive a crash of the daemon.

use super::{BuildRequest, BuiltRelease, CommitChoice, Options, Reuse, prune_logs};
use crate::build::runner::{self, StepPaths, log::Log, set_owner};
use crate::config::admission::admit_commit;
use crate::config::binding::Binding;
use crate::config::document::Document;
use crate::config::plan::Plan;
use crate::config::recipe::{Artifact, Recipe, SourceKind};
use crate::release::link::Carry;
use crate::release::{self, InstalledReleases, Manifest, ManifestArtifact, ManifestSchema};
use crate::source::{SourceCommit, lfs};
use crate::state::migration::{self, DataTransition, data_transition};
use crate::system::command::{CancelToken, Deadline};
use crate::system::disk::WriteBudget;
use crate::util::atomic_file::replace_file;
use crate::workload::state_directories;
use idunn_runtime::{Digest, Name};
use serde::{Deserialize, Serialize};
use std::cell::RefCell;
use std::collections::BTreeSet;
use std::error::Error;
use std::fs::{self, DirBuilder, Permissions};
use std::io;
use std::os::unix::fs::{DirBuilderExt, PermissionsExt};
use std::path::{Path, PathBuf};
use std::time::Duration;

/// The directory of one build. It holds the JSON files `selection` and `built`, the finished `release`, and one source
/// tree per runner.
pub(super) struct Workspace(pub(super) PathBuf);

impl Workspace {
    pub(super) fn of(options: &Options, deployment_id: &Name) -> Self {
        Self(options.workspaces.join(deployment_id.as_str()))
    }

    pub(super) fn release(&self) -> PathBuf {
        self.0.join("release")
    }

    fn read<T: for<'de> Deserialize<'de>>(&self, record: &str) -> Option<T> {
        // An unreadable record counts as missing and is recreated.
        serde_json::from_slice(&fs::read(self.0.join(record)).ok()?).ok()
    }

    fn write(&self, record: &str, value: &impl Serialize) -> io::Result<()> {
        replace_file(&self.0.join(record), 0o600, &serde_json::to_vec(value)?)
    }
}

const SELECTION_RECORD: &str = "selection";
const BUILT_RECORD: &str = "built";

/// The selected commit. A resumed build uses it even if the branch has moved.
#[derive(Serialize, Deserialize)]
struct Selection {
    binding: Digest,
    #[serde(rename = "facts")]
    commit: SourceCommit,
    recipe: Vec<u8>,
}

/// Returns the persisted result of a completed build.
pub(super) fn read_result(options: &Options, deployment_id: &Name) -> Option<BuiltRelease> {
    Workspace::of(options, deployment_id).read(BUILT_RECORD)
}

/// Returns the commit that a build has selected.
pub(super) fn read_commit(options: &Options, deployment_id: &Name) -> Option<SourceCommit> {
    Workspace::of(options, deployment_id).read::<Selection>(SELECTION_RECORD).map(|selection| selection.commit)
}

/// Builds a release and passes progress messages to `report`.
pub(super) fn build(
    options: &Options,
    request: &BuildRequest,
    cancel: &CancelToken,
    report: &dyn Fn(&str),
) -> Result<BuiltRelease, String> {
    let BuildRequest { deployment_id, binding, current, reuse, commit } = request;
    let open_log = || {
        prune_logs(&options.logs, options.retain_logs.saturating_sub(1))?;
        Log::create(&options.log_path(deployment_id))
    };
    let mut log = open_log().map_err(|error| format!("the log cannot be written: {error}"))?;
    let workspace = Workspace::of(options, deployment_id);
    let current = current.as_deref();
    let build = Build {
        options,
        deployment_id,
        binding,
        current,
        reuse: *reuse,
        commit: *commit,
        cancel,
        report,
        workspace,
        lfs_pointers: RefCell::default(),
    };
    let result = build.run(&mut log).map_err(|error| runtime::error_chain(&*error));
    if result.is_err()
        && let Err(error) = build.clean_up()
    {
        // The files are removed later, with the workspace.
        log.write_status(&format!("cannot remove the build's files: {error}"));
    }
    match &result {
        Ok(built) if current == Some(built) => {
            log.write_status(&format!("nothing has changed since release {}", built.release));
        }
        Ok(built) => log.write_status(&format!("sealed release {}", built.release)),
        Err(error) => log.write_status(error),
    }
    result
}

type Result<T, E = Box<dyn Error>> = std::result::Result<T, E>;

struct Build<'a> {
    options: &'a Options,
    deployment_id: &'a Name,
    binding: &'a Document<Binding>,
    current: Option<&'a BuiltRelease>,
    reuse: Reuse,
    commit: CommitChoice,
    cancel: &'a CancelToken,
    report: &'a dyn Fn(&str),
    workspace: Workspace,
    /// The Git LFS pointers that remain in the unpacked source.
    lfs_pointers: RefCell<Vec<lfs::Pointer>>,
}

impl Build<'_> {
    fn run(&self, log: &mut Log) -> Result<BuiltRelease> {
        for note in self.binding.upstream_notes() {
            log.write_status(&format!("note: {note}"));
        }
        let selection = self.select_commit(log)?;
        // Parse the recipe and check it against the binding.
        let plan = admit_commit(&selection.commit.revision, &selection.recipe, self.binding)?;
        release::secrets::read_variables(&plan)?;
        // If the service's data must be converted to a new format, check the destination before building.
        if data_transition(self.current.map(|current| &current.plan), &plan)? == DataTransition::Migrates {
            migration::StagingDir::check(self.binding.state_root().as_path())?;
        }
        let base = self.current.filter(|current| {
            self.reuse != Reuse::Nothing && self.has_same_artifacts(current, &plan, &selection.commit)
        });
        if let Some(current) = base
            && self.reuse == Reuse::Release
            && current.plan.id() == plan.id()
            && self.has_current_host_file(current)
        {
            self.workspace.write(BUILT_RECORD, current)?;
            return Ok(current.clone());
        }
        let recipe = plan.recipe().clone();
        let release_dir = self.workspace.release();
        release::remove(&release_dir)?;
        fs::create_dir_all(&release_dir)?;
        if let Some(base) = base {
            log.write_status(&format!("reusing the artifacts of release {}", base.release));
            release::reuse::set_base(&release_dir, &base.release)?;
            let Manifest { inputs, artifacts, .. } = base.manifest.clone();
            return self.finish_release(plan, selection.commit, inputs, artifacts);
        }
        let mut artifacts = self.collect_source_artifacts(&recipe, &selection.commit, log)?;
        let mut inputs = Vec::new();
        let runners = recipe.runners();
        for runner in &runners {
            inputs.extend(self.prepare_runner_tree(&recipe, &selection.commit, runner, log)?);
        }
        self.run_steps(&recipe, &selection.commit, log)?;
        for artifact in recipe.artifacts.iter().filter(|artifact| artifact.source_kind == SourceKind::RunnerOutput) {
            let runner = artifact.runner.as_ref().ok_or("an artifact names no runner")?;
            let limit_mib =
                self.binding.runners.get(runner).ok_or("an artifact's runner is not in the binding")?.disk_mebibytes;
            state_directories::replace_with_links(&recipe, artifact, &self.runner_tree(runner))?;
            artifacts.push(release::collect(
                artifact,
                &self.runner_tree(runner),
                &release_dir,
                &self.write_budget(limit_mib),
            )?);
        }
        let kept_directories = recipe.kept_directories();
        if let Some(current) = self.current.filter(|_| !kept_directories.is_empty()) {
            self.report_progress(log, "keeping files of the previous release");
            release::reuse::keep_previous_files(
                &installed_path(current),
                &release_dir,
                &kept_directories,
                &mut artifacts,
            )?;
        }
        crate::workload::scratch::create_mount_points(&recipe, &release_dir)?;
        let built = self.finish_release(plan, selection.commit, inputs, artifacts)?;
        for runner in runners {
            release::remove(&self.runner_tree(runner))?;
        }
        Ok(built)
    }

    /// Removes the files of a failed build. They may fill the disk on which the failure has to be recorded.
    fn clean_up(&self) -> io::Result<()> {
        for entry in fs::read_dir(&self.workspace.0)? {
            let entry = entry?;
            if entry.file_type()?.is_dir() {
                release::remove(&entry.path())?;
            }
        }
        Ok(())
    }

    /// Whether `release` is intact, and a new build would have the same inputs.
    fn has_same_artifacts(&self, release: &BuiltRelease, plan: &Plan, commit: &SourceCommit) -> bool {
        let (old, new) = (release.plan.binding(), self.binding);
        release.commit.revision == commit.revision
            && release.plan.recipe().text() == plan.recipe().text()
            && (&old.repository, &old.runners, old.release_root())
                == (&new.repository, &new.runners, new.release_root())
            && InstalledReleases::open(new.release_root().as_path())
                .is_ok_and(|releases| releases.verify(&release.release).is_ok())
    }

    /// Whether `release` has the current content of the host file that `carry` copies into a static site.
    fn has_current_host_file(&self, release: &BuiltRelease) -> bool {
        let carry = self.binding.workload.carry.as_ref().map(|carry| Carry {
            source: carry.source.as_path().to_owned(),
            destination: carry.destination.to_string(),
        });
        carry.is_none_or(|carry| carry.is_in(&installed_path(release)))
    }

    fn write_budget(&self, mebibytes: u32) -> WriteBudget {
        WriteBudget::new(u64::from(mebibytes) << 20, self.cancel.clone())
    }

    fn runner_tree(&self, runner: &Name) -> PathBuf {
        self.workspace.0.join(format!("runner-{runner}"))
    }

    fn report_progress(&self, log: &mut Log, message: &str) {
        (self.report)(message);
        log.write_status(message);
    }

    fn fetch_deadline(&self) -> Deadline {
        Deadline::new(Duration::from_secs(self.binding.repository.timeout_seconds.into()), self.cancel.clone())
    }

    fn select_commit(&self, log: &mut Log) -> Result<Selection> {
        let binding = Digest::of(self.binding.text());
        if let Some(selection) =
            self.workspace.read::<Selection>(SELECTION_RECORD).filter(|saved| saved.binding == binding)
        {
            return Ok(selection);
        }
        DirBuilder::new().recursive(true).mode(0o711).create(&self.workspace.0)?;
        let repository = &self.binding.repository;
        let (commit, recipe) = match self.current {
            Some(current) if self.commit == CommitChoice::Current => {
                (current.commit.clone(), current.plan.recipe().text().as_bytes().to_vec())
            }
            _ => {
                self.report_progress(log, &format!("fetching {}", repository.origin));
                self.options.sources.select(&self.binding.target, repository, &self.fetch_deadline())?
            }
        };
        log.write_status(&format!("selected commit {}", commit.revision));
        let selection = Selection { binding, commit, recipe };
        self.workspace.write(SELECTION_RECORD, &selection)?;
        Ok(selection)
    }

    fn unpack(&self, commit: &SourceCommit, destination: &Path) -> Result<()> {
        release::remove(destination)?;
        let (target, repository) = (&self.binding.target, &self.binding.repository);
        self.options.sources.materialize(target, repository, commit, destination, &self.fetch_deadline())?;
        self.lfs_pointers.replace(lfs::pointers(destination)?);
        Ok(())
    }

    /// Refuses a release that would serve a Git LFS pointer in place of a file.
    fn check_lfs(&self) -> Result<()> {
        let committed = self.lfs_pointers.borrow();
        if committed.is_empty() {
            return Ok(());
        }
        let released: BTreeSet<_> =
            lfs::pointers(&self.workspace.release())?.into_iter().map(|pointer| pointer.oid).collect();
        let Some(pointer) = committed.iter().find(|pointer| released.contains(&pointer.oid)) else { return Ok(()) };
        Err(format!("{} is stored in Git LFS: set `repository.lfs = true` in the binding", pointer.path.display())
            .into())
    }

    /// Collects the artifacts that come from the source tree, before any step can modify them.
    fn collect_source_artifacts(
        &self,
        recipe: &Document<Recipe>,
        commit: &SourceCommit,
        log: &mut Log,
    ) -> Result<Vec<ManifestArtifact>> {
        let is_from_source = |artifact: &&Artifact| artifact.source_kind == SourceKind::WorktreeTree;
        let mut artifacts = recipe.artifacts.iter().filter(is_from_source).peekable();
        if artifacts.peek().is_none() {
            return Ok(Vec::new());
        }
        self.report_progress(log, "unpacking the source");
        let tree = self.workspace.0.join("source");
        self.unpack(commit, &tree)?;
        for artifact in artifacts.clone() {
            state_directories::replace_with_links(recipe, artifact, &tree)?;
        }
        let budget = self.write_budget(self.binding.repository.maximum_mebibytes);
        let collected: Result<Vec<ManifestArtifact>, _> =
            artifacts.map(|artifact| release::collect(artifact, &tree, &self.workspace.release(), &budget)).collect();
        release::remove(&tree)?;
        Ok(collected?)
    }

    /// Unpacks the source and the external inputs for a runner.
    fn prepare_runner_tree(
        &self,
        recipe: &Recipe,
        commit: &SourceCommit,
        runner: &Name,
        log: &mut Log,
    ) -> Result<Vec<(Name, Digest)>> {
        self.report_progress(log, &format!("unpacking the source for the runner {runner}"));
        let tree = self.runner_tree(runner);
        self.unpack(commit, &tree)?;
        let mut inputs = Vec::new();
        for input in recipe.external_inputs.iter().filter(|input| input.runner == *runner) {
            self.report_progress(log, &format!("fetching input {}", input.id));
            let fetched = self.options.inputs.get(input, self.binding.repository.user.ids(), &self.fetch_deadline())?;
            let root = tree.canonicalize()?;
            let destination = tree.join(input.destination.as_str());
            let parent = destination.parent().unwrap_or(&tree);
            fs::create_dir_all(parent)?;
            if !parent.canonicalize()?.starts_with(&root) || destination.is_symlink() {
                return Err(format!("input {}: {} is a link", input.id, input.destination).into());
            }
            fs::copy(fetched, destination)?;
            inputs.push((input.id.clone(), input.sha256.digest()));
        }
        let runner = self.binding.runners.get(runner).ok_or("a step's runner is not in the binding")?;
        fs::set_permissions(&tree, Permissions::from_mode(0o700))?;
        chown_recursive(&tree, runner.user.ids())?;
        Ok(inputs)
    }

    fn run_steps(&self, recipe: &Recipe, commit: &SourceCommit, log: &mut Log) -> Result<()> {
        let commit_variable = recipe.source_stamp_environment.as_ref().map(|name| (name, &commit.revision));
        let scratch = self.workspace.0.join("scratch");
        for (index, step) in recipe.steps.iter().enumerate() {
            let phase = format!("{:?}", step.phase).to_lowercase();
            self.report_progress(log, &format!("{phase} step {}", step.id));
            let runner = self.binding.runners.get(&step.runner).ok_or("a step's runner is not in the binding")?;
            release::remove(&scratch)?;
            fs::create_dir(&scratch)?;
            let name = format!("idunn-{}-{index}", &Digest::of(self.deployment_id.as_str()).hex()[..16]);
            let cache = self.binding.runner_cache(&step.runner);
            let (workspace, cache) = (&*self.runner_tree(&step.runner), cache.as_path());
            let paths = StepPaths { name: &name, workspace, cache, scratch: &scratch };
            let mut step = step.clone();
            // The `[program]` shorthand cannot list variables per step, so every step gets all of the runner's.
            if recipe.program.is_some() {
                step.required_environment.extend(runner.environment.keys().chain(runner.secret_files.keys()).cloned());
            }
            // The variables of a site's runner are the only settings that the operator can give that site.
            if recipe.static_release.is_some() {
                step.required_environment.extend(runner.environment.keys().cloned());
            }
            let result =
                runner::run(runner, &step, commit_variable, paths, self.options.cgroups.as_ref(), log, self.cancel);
            release::remove(&scratch)?;
            result.map_err(|error| format!("{phase} step {}: {}", step.id, runtime::error_chain(&error)))?;
        }
        Ok(())
    }

    /// Writes the manifest, which makes the release final ("seals" it), and saves the build's result.
    fn finish_release(
        &self,
        plan: Plan,
        commit: SourceCommit,
        inputs: Vec<(Name, Digest)>,
        artifacts: Vec<ManifestArtifact>,
    ) -> Result<BuiltRelease> {
        (self.report)("sealing the release");
        self.check_lfs()?;
        let manifest = Manifest {
            schema: ManifestSchema::V1,
            transaction: self.deployment_id.clone(),
            target: plan.target().clone(),
            plan: plan.id(),
            revision: commit.revision.clone(),
            inputs,
            artifacts,
        };
        let release = release::write_manifest(&self.workspace.release(), &manifest)?;
        let built = BuiltRelease { plan, commit, release, manifest };
        self.workspace.write(BUILT_RECORD, &built)?;
        Ok(built)
    }
}

fn installed_path(release: &BuiltRelease) -> PathBuf {
    release.plan.binding().release_root().as_path().join(release.release.hex())
}

fn chown_recursive(path: &Path, owner: (u32, u32)) -> io::Result<()> {
    set_owner(path, owner)?;
    if !path.is_symlink() && path.is_dir() {
        for entry in fs::read_dir(path)? {
            chown_recursive(&entry?.path(), owner)?;
        }
    }
    Ok(())
}
