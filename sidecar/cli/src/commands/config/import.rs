//! `quorate config diff` and `import`: compares a settings file with the ensemble, and applies it.

use std::{collections::BTreeMap, path::PathBuf};

use clap::{Args, ValueEnum};
use quorate::Client;
use quorate_recipes::config::{
    ConfigError, Edit,
    files::{self, Document},
};
use serde_json::json;

use super::{
    commit::{Change, Wait},
    differences::differences,
    target::Target,
};
use crate::{
    exit::{Exit, Failure},
    output,
};

/// Show what importing a file would change
#[derive(Args, Debug)]
pub(crate) struct Diff {
    #[command(flatten)]
    pub(super) source: Source,
}

/// Apply a YAML, properties or TOML file in one transaction, and show what changes
///
/// A document with spring.config.activate.on-profile goes to the context of that profile. A list in the file replaces
/// the stored list.
#[derive(Args, Debug)]
pub(crate) struct Import {
    #[command(flatten)]
    pub(super) source: Source,

    #[command(flatten)]
    wait: Wait,
}

/// A file, and the application that it is for.
#[derive(Args, Debug)]
pub(super) struct Source {
    /// The application; `application` has the settings that all share
    application: String,

    /// The settings file
    file: PathBuf,

    /// The profile that the file is for [default: the one in a name such as application-prod.yml]
    #[arg(long)]
    profile: Option<String>,

    /// The syntax of the file [default: by its extension]
    #[arg(long, value_enum)]
    format: Option<Syntax>,

    /// Also remove the keys that the file lacks, from the contexts that it has settings for
    #[arg(long)]
    prune: bool,

    #[command(flatten)]
    pub(super) target: Target,
}

#[derive(Clone, Copy, Debug, ValueEnum)]
enum Syntax {
    Yaml,
    Properties,
    Toml,
}

/// The documents for each profile, or for no profile.
type ByProfile = BTreeMap<Option<String>, Vec<Document>>;

impl Diff {
    pub(super) async fn run(self) -> Result<(), Failure> {
        let (documents, ensemble) = (self.source.read()?, &self.source.target.ensemble);
        let preview = async |client: &Client| Ok(self.source.change(client, documents).await?.edit.preview()?);
        let changes = ensemble.with_client(preview).await?;
        Ok(output::print(ensemble.output, json!({ "changes": changes }), |_| differences(&changes))?)
    }
}

impl Import {
    pub(super) async fn run(self) -> Result<(), Failure> {
        let (documents, Source { target, application, .. }) = (self.source.read()?, &self.source);
        let command = async |client: &Client| {
            self.wait.commit(target, client, application, self.source.change(client, documents).await?).await
        };
        target.ensemble.with_client(command).await
    }
}

impl Source {
    fn read(&self) -> Result<ByProfile, Failure> {
        let format = self.format.map(|syntax| match syntax {
            Syntax::Yaml => files::Format::Yaml,
            Syntax::Properties => files::Format::Properties,
            Syntax::Toml => files::Format::Toml,
        });
        let stem = self.file.file_stem().and_then(|stem| stem.to_str()).unwrap_or_default();
        let in_name = stem.strip_prefix("application-").or_else(|| stem.strip_prefix("bootstrap-"));
        let profile = self.profile.as_deref().or(in_name);
        let invalid = |problem: String| {
            Failure::new(Exit::Usage, output::plain(format!("cannot load the file {}{problem}", self.file.display())))
        };

        let mut documents = ByProfile::new();
        for document in files::read(&self.file, format).map_err(ConfigError::File)? {
            if let Some(setting) = document.settings.iter().find(|setting| setting.key.contains('/')) {
                return Err(invalid(format!(":{}: the key {:?} contains a slash", setting.line, setting.key))
                    .next("a node name cannot contain a slash; keep this setting in the application's own file"));
            }
            if document.on_profile.is_empty() {
                documents.entry(profile.map(str::to_owned)).or_default().push(document.clone());
            }
            for condition in &document.on_profile {
                let name = &condition.value;
                if name.contains(['!', '&', '|', '(', '/']) {
                    return Err(invalid(format!(":{}: unsupported profile condition {name:?}", condition.line))
                        .next("use a plain profile name, without `!`, `&`, `|`, `(` or `/`"));
                }
                if let Some(profile) = profile.filter(|profile| *profile != name.as_str()) {
                    let problem = format!(
                        ":{}: the profile condition {name:?} differs from the file's profile {profile:?}",
                        condition.line
                    );
                    return Err(invalid(problem).next("use the same profile as in --profile or the file name"));
                }
                documents.entry(Some(name.clone())).or_default().push(document.clone());
            }
        }
        if documents.is_empty() {
            return Err(
                invalid(": it has no settings".into()).next("check the file; `quorate config unset` removes settings")
            );
        }
        Ok(documents)
    }

    async fn change(&self, client: &Client, documents: ByProfile) -> Result<Change, Failure> {
        let Self { target, application, .. } = self;
        let config = target.within(target.viewer(client, application, documents.keys().flatten())).await?;
        let edits = documents.iter().map(|(profile, documents)| {
            let edit = documents.iter().fold(profile.iter().fold(config.edit(), Edit::profile), |edit, document| {
                edit.overlay(document.settings.iter().map(|setting| (&setting.key, &setting.value)))
            });
            if self.prune { edit.remove_others() } else { edit }
        });
        let settings = documents.values().flatten().flat_map(|document| &document.settings);
        Ok(Change {
            edit: edits.reduce(Edit::and).expect("a file without settings was rejected"),
            contexts: documents.keys().map(|profile| target.context(application, profile.as_deref())).collect(),
            keys: settings.map(|setting| setting.key.clone()).collect(),
        })
    }
}
