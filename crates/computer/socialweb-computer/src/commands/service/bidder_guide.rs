//! Guides the operator through `service install bidder`: the settings, the sign-in, the guest image and the vouches.

use crate::arguments::service::InstallOptions;
use crate::commands::answers::Answers;
use crate::commands::{bidder, guest_image, terminal};
use crate::paths::Paths;
use crate::serve::service::flags;
use anyhow::{Context, Result, anyhow};
use atproto::AtIdentifier;
use bidder_server::AdmissionToken;
use host::config::Setting;
use host::install::Options;
use host::{Installation, ServerKind, ServiceLayout};
use market::trust::Change;
use microvm::GuestImage;
use std::ffi::OsStr;
use std::path::Path;

const GUEST_IMAGE_DIRECTORY: &str = "var/lib/socialweb-computer/guest-image";
const INGRESS_RELAY_QUESTION: &str = "An ingress relay gives the bidder a public URL. You can then sign in by QR code, for 2 \
    years instead of 14 days, and other implementations can rent VMs with secrets.\nURL of an ingress relay (optional)";
const LINK_RELAY_QUESTION: &str = "URL of the link relay at which tenants reach this host";
const JOIN_QUESTION: &str =
    "Token from a gateway's `admin bidder admit`, or the URL of the link relay at which tenants reach this host";
/// The variable of `--join`, which keeps the token out of the process list.
pub(super) const JOIN_VARIABLE: &str = "SOCIALWEB_JOIN";

/// Adds the token in [`JOIN_VARIABLE`] to `settings`, unless they have one.
pub(super) fn add_join_variable(settings: &mut Vec<Setting>, value: &OsStr) -> Result<()> {
    if !value.is_empty() && settings.iter().all(|setting| setting.key() != "join") {
        settings.push(join_setting(&value.to_string_lossy()).with_context(|| format!("invalid {JOIN_VARIABLE}"))?);
    }
    Ok(())
}

/// The error does not quote the text, which is secret.
fn join_setting(text: &str) -> Result<Setting> {
    let token = text.parse::<AdmissionToken>().map_err(|reason| anyhow!("{reason}"))?;
    Ok(Setting::new("join", vec![token.encode()]))
}

/// Returns whether to ask questions. Without `--guided`, that is only where the command would otherwise fail.
pub(super) fn is_wanted(options: &InstallOptions, layout: &ServiceLayout, settings: &[Setting]) -> bool {
    let has_config = options.config_file.is_some() || layout.config_file().exists() || !settings.is_empty();
    layout.id.kind() == ServerKind::Bidder && (options.guided || terminal::is_present() && !has_config)
}

/// Installs the bidder. Returns the installation, and whether the server was started or restarted.
pub(super) fn install(
    paths: &Paths,
    layout: &ServiceLayout,
    options: &Options,
    mut settings: Vec<Setting>,
) -> Result<(Installation, bool)> {
    let (mut answers, mut options, installed_file) = (Answers::default(), options.clone(), layout.config_file());
    let mut config = read_config(options.config_file.as_ref().unwrap_or(&installed_file));
    config.extend(settings.iter().map(|setting| (setting.key().to_owned(), setting.values().to_vec().into())));
    settings.extend(block_on(ask_for_settings(&config, &mut answers))?);
    let (mut installation, mut is_changed) = layout.install(&options, &settings, &flags(ServerKind::Bidder))?;
    let paths = paths.with_state(installation.state_dir().to_owned());
    let resume = || format!("the bidder is installed; `service install {} --guided` continues its setup", layout.id);

    block_on(sign_in(&paths, &mut answers)).with_context(resume)?;
    if !config.contains_key("guest-image")
        && let Some(image) = choose_image(layout, &mut answers).with_context(resume)?
    {
        let settings = [
            Setting::new("guest-image", vec![image.dir().to_string_lossy().into_owned()]),
            Setting::new("guest-image-sha256", vec![image.sha256().to_string()]),
        ];
        options.config_file = None;
        (installation, _) = layout.install(&options, &settings, &flags(ServerKind::Bidder)).with_context(resume)?;
        is_changed = true;
    }
    block_on(vouch(&paths, &mut answers)).with_context(resume)?;
    Ok((installation, is_changed))
}

/// Returns the commands that complete the setup of a bidder that was installed without questions.
pub(super) fn next_steps(installation: &Installation) -> String {
    let config = read_config(&installation.service().config_file());
    let state = installation.state_dir().display();
    let mut steps = Vec::new();
    if config.contains_key("account") && !config.contains_key("password-file") {
        steps.push(format!("sign in:          socialweb-computer bidder sign-in --state-dir {state}"));
    }
    if !config.contains_key("guest-image") {
        steps.push(format!(
            "offer plain VMs:  socialweb-computer service install {} --guided",
            installation.service().id
        ));
    }
    steps.push(format!("trust a tenant:   socialweb-computer bidder vouch ACCOUNT --state-dir {state}"));
    format!("\n\nnext steps\n  {}", steps.join("\n  "))
}

/// The systemd client blocks, so each asynchronous step has a runtime of its own.
fn block_on<T>(step: impl Future<Output = Result<T>>) -> Result<T> {
    tokio::runtime::Builder::new_current_thread().enable_all().build()?.block_on(step)
}

/// Returns no keys for an invalid file, which the installation then reports.
pub(super) fn read_config(file: &Path) -> toml::Table {
    std::fs::read_to_string(file).ok().and_then(|text| text.parse().ok()).unwrap_or_default()
}

async fn ask_for_settings(config: &toml::Table, answers: &mut Answers) -> Result<Vec<Setting>> {
    let cpus = std::thread::available_parallelism().map_or(1, std::num::NonZero::get).to_string();
    let may_join = !config.contains_key("ingress-relay") && !config.contains_key("public-listen");
    // An empty default makes an answer optional, and `None` requires one.
    let mut questions = vec![
        ("cpus", "CPUs to rent out", Some(cpus.as_str())),
        ("memory", "Memory to rent out, such as 16Gi", None),
        ("disk", "Disk space to rent out, such as 200Gi", None),
        ("link-relay", if may_join { JOIN_QUESTION } else { LINK_RELAY_QUESTION }, None),
    ];
    if !config.contains_key("account") && !config.contains_key("local-repository") {
        questions.extend([
            ("account", "Handle of the bidder's own atproto account", None),
            ("market-relay", "URL of an AT Protocol relay that lists the bidder (optional)", Some("")),
            ("ingress-relay", INGRESS_RELAY_QUESTION, Some("")),
        ]);
    }
    questions.retain(|(key, ..)| *key != "ingress-relay" || !config.contains_key("public-listen"));
    if config.contains_key("join") || config.contains_key("market-preset") {
        questions.retain(|(key, ..)| !key.ends_with("-relay"));
    }
    let mut settings = Vec::new();
    let mut has_joined = false;
    for (key, question, default) in questions.into_iter().filter(|(key, ..)| !config.contains_key(*key)) {
        if has_joined && key.ends_with("-relay") {
            continue;
        }
        loop {
            let answer = answers.ask(question, default.unwrap_or_default()).await?;
            if key == "link-relay" && may_join && !answer.is_empty() && !answer.contains("://") {
                match join_setting(&answer) {
                    Ok(setting) => settings.push(setting),
                    Err(error) => {
                        eprintln!("error: this is not a URL, and not a valid token: {error}");
                        continue;
                    }
                }
                has_joined = true;
                break;
            }
            match check_value(key, &answer) {
                _ if answer.is_empty() && default.is_none() => continue,
                _ if answer.is_empty() => {}
                Ok(()) => settings.push(Setting::new(key, vec![answer])),
                Err(error) => {
                    eprintln!("{}", error.to_string().lines().next().unwrap_or_default());
                    continue;
                }
            }
            break;
        }
    }
    Ok(settings)
}

/// Applies the parser of the flag `key`.
fn check_value(key: &'static str, value: &str) -> Result<(), clap::Error> {
    let command = flags(ServerKind::Bidder);
    let flag = command.get_arguments().find(|flag| flag.get_long() == Some(key));
    let parser = flag.expect("each question sets a flag").get_value_parser().clone();
    let command = clap::Command::new("").arg(clap::Arg::new(key).long(key).value_parser(parser));
    command.try_get_matches_from([String::new(), format!("--{key}={value}")]).map(drop)
}

async fn sign_in(paths: &Paths, answers: &mut Answers) -> Result<()> {
    let client = bidder::connect(paths).await?;
    let (status, expiry) = bidder::sign_in::read_started(&client).await?;
    let has_session = expiry.is_some() || matches!(status.phase, ::bidder::Phase::Ready | ::bidder::Phase::Suspended);
    if status.sign_in_url.is_some() && (!has_session || status.phase == ::bidder::Phase::SignInRequired) {
        eprintln!("\nThe bidder is running, and must now sign in to its account.");
        bidder::sign_in::run(&client, answers).await?;
        eprintln!("The bidder is signed in.");
    }
    Ok(())
}

fn choose_image(layout: &ServiceLayout, answers: &mut Answers) -> Result<Option<GuestImage>> {
    eprintln!("\nWithout a guest image, the bidder runs the nodes of clusters, but no plain VMs.");
    let question = "Guest image: `build` (needs mmdebstrap and some minutes), the directory of an image, or `none`";
    // A build must not replace the image that another bidder has pinned.
    let suffix = layout.id.name().map(|name| format!("-{name}")).unwrap_or_default();
    let build_directory = layout.root.join(format!("{GUEST_IMAGE_DIRECTORY}{suffix}"));
    loop {
        let image = match block_on(answers.ask(question, "none"))?.as_str() {
            "none" => return Ok(None),
            "build" => guest_image::build_default(&build_directory),
            directory => GuestImage::load(&std::path::absolute(directory)?, None).map_err(Into::into),
        };
        match image {
            Ok(image) => {
                guest_image::warn_if_outdated(&image);
                return Ok(Some(image));
            }
            Err(error) => eprintln!("error: {error:#}"),
        }
    }
}

async fn vouch(paths: &Paths, answers: &mut Answers) -> Result<()> {
    let client = bidder::connect(paths).await?;
    eprintln!("\nBy default, a rental needs a vouch from the bidder for its tenant, and one in return.");
    loop {
        let answer = answers.ask("Handle of a tenant to vouch for (empty to finish)", "").await?;
        if answer.is_empty() {
            return Ok(());
        }
        let change = async { bidder::change_trust(&client, Change::Vouch, &AtIdentifier::from_input(&answer)?).await };
        match change.await {
            Ok((_, message)) => eprintln!("{message}"),
            Err(error) => eprintln!("error: {error:#}"),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_variable_supplies_a_token_and_is_never_quoted() {
        let token = AdmissionToken::generate("https://vms.test".parse().unwrap(), Vec::new(), Vec::new()).encode();
        let mut settings = Vec::new();
        add_join_variable(&mut settings, OsStr::new("")).unwrap();
        let error = format!("{:#}", add_join_variable(&mut settings, OsStr::new(&token[..80])).unwrap_err());
        assert_eq!(error, "invalid SOCIALWEB_JOIN: the token is damaged; copy all of it");
        assert!(settings.is_empty());

        add_join_variable(&mut settings, OsStr::new(&format!("{token}\n"))).unwrap();
        add_join_variable(&mut settings, OsStr::new("the flag takes precedence")).unwrap();
        assert_eq!(settings, [Setting::new("join", vec![token])]);
    }
}
