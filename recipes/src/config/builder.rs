//! Selects the sources of an application's settings, and starts watching them.

use std::{path::PathBuf, pin::Pin, sync::Arc, time::Duration};

use quorate::{Client, internal::spawn_updater};
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;

use super::{
    Config, ConfigError, Env, Precedence,
    contexts::Contexts,
    defaults::{self, Defaults},
    handle::{Inner, Remote},
    merger::Merger,
    placeholders::{Placeholders, Variables, of_process, of_process_and_system},
    reporter::Reporter,
    updater::{Refreshed, State, Subscribers, Updater},
    visibility::Visible,
};
use crate::mirror::Mirror;

/// How long changes are gathered before they are read.
const DEBOUNCE: Duration = Duration::from_millis(300);

impl Config {
    /// Starts configuring settings in the layout of Spring Cloud Zookeeper Config. From highest to lowest precedence,
    /// the contexts are `/config/<application>,<profile>`, `/config/<application>`, `/config/application,<profile>` and
    /// `/config/application`. For the order that Spring uses with `spring.config.import`, see
    /// [`ConfigBuilder::precedence`].
    pub fn spring(client: &Client) -> ConfigBuilder {
        ConfigBuilder::new(Some(client.clone()))
    }

    /// Starts configuring settings that come only from defaults, files and environment variables, for tests and for the
    /// settings of the client itself. They need no client or runtime, and the builder completes on its first poll.
    ///
    /// Local settings never change. They have no contexts, have revision 0 and are always fresh. Their streams finish
    /// immediately, and edits fail with [`ConfigError::Local`]. Options that concern the ensemble have no effect.
    ///
    /// ```
    /// # #[tokio::main(flavor = "current_thread")]
    /// # async fn main() -> anyhow::Result<()> {
    /// let config = quorate_recipes::Config::local().defaults(serde_json::json!({"limit": 5})).await?;
    /// let limit = config.live::<u32>("limit").await?;
    /// assert_eq!(*limit.load(), 5);
    /// # Ok(()) }
    /// ```
    pub fn local() -> ConfigBuilder {
        ConfigBuilder::new(None)
    }
}

/// Configures a [`Config`]. Created by [`Config::spring`] or [`Config::local`]. Awaiting it calls
/// [`ConfigBuilder::build`].
#[derive(Debug, Clone)]
#[must_use = "await the builder or call `build` to read the settings"]
pub struct ConfigBuilder {
    client: Option<Client>,
    contexts: Contexts,
    defaults: Vec<Defaults>,
    env: Vec<Env>,
    resolve_placeholders: bool,
    keep_unresolved: bool,
    visible: Visible,
    places_contexts: bool,
    variables: Variables,
    debounce: Duration,
    cache_directory: Option<PathBuf>,
    is_optional: bool,
    report: bool,
    is_viewer: bool,
}

impl ConfigBuilder {
    fn new(client: Option<Client>) -> Self {
        Self {
            client,
            contexts: Contexts::default(),
            defaults: Vec::new(),
            env: Vec::new(),
            resolve_placeholders: true,
            keep_unresolved: false,
            visible: Visible::default(),
            places_contexts: false,
            variables: of_process,
            debounce: DEBOUNCE,
            cache_directory: None,
            is_optional: false,
            report: true,
            is_viewer: false,
        }
    }

    /// Sets the application whose settings are read. Default: `application`, whose settings are shared by all.
    pub fn application(mut self, name: impl Into<String>) -> Self {
        self.contexts.application = name.into();
        self
    }

    /// Sets the active profiles. A later profile wins over an earlier one.
    pub fn profiles<I: IntoIterator<Item: Into<String>>>(mut self, profiles: I) -> Self {
        self.contexts.profiles = profiles.into_iter().map(Into::into).collect();
        self
    }

    /// Sets the order in which contexts override each other. Default: [`Precedence::Bootstrap`].
    pub fn precedence(mut self, precedence: Precedence) -> Self {
        self.contexts.precedence = precedence;
        self
    }

    /// Sets the node above all contexts. Default: `/config`.
    pub fn root(mut self, root: impl Into<String>) -> Self {
        self.contexts.root = root.into();
        self
    }

    /// Sets the context whose settings are shared by all applications. Default: `application`.
    pub fn default_context(mut self, name: impl Into<String>) -> Self {
        self.contexts.default_context = name.into();
        self
    }

    /// Sets the text between a context and a profile. Default: a comma.
    pub fn profile_separator(mut self, separator: impl Into<String>) -> Self {
        self.contexts.separator = separator.into();
        self
    }

    /// Adds the fields of a struct or map as defaults. All contexts override them, and so do defaults that are added
    /// later. A field that is `None` sets nothing.
    pub fn defaults(mut self, defaults: impl serde::Serialize) -> Self {
        self.defaults.push(Defaults::Value(serde_json::to_value(defaults).ok()));
        self
    }

    /// Adds the settings in a `.toml`, `.yml`, `.yaml` or `.properties` file as [defaults](ConfigBuilder::defaults).
    /// The file must exist, and is read once. Requires the `config-files` feature.
    ///
    /// As in Spring Boot, a document with `spring.config.activate.on-profile` applies only to matching profiles, and a
    /// file for an active profile, such as `application-prod.yml` next to `application.yml`, overrides the file.
    #[cfg(feature = "config-files")]
    pub fn defaults_file(mut self, path: impl Into<PathBuf>) -> Self {
        self.defaults.push(Defaults::File(path.into()));
        self
    }

    /// Adds environment variables that override all contexts and any variables added earlier.
    pub fn override_with(mut self, env: Env) -> Self {
        if !env.has_prefix && !self.is_viewer {
            self.variables = of_process_and_system;
        }
        self.env.push(env);
        self
    }

    /// Sets whether `${key}` and `${key:default}` in values are resolved. Default: `true`.
    ///
    /// A placeholder names another setting or, if there is none, an environment variable of this process. As in Spring,
    /// `${random.value}`, `${random.uuid}`, `${random.int}` and `${random.int[1024,65536]}` are random, and `long` can
    /// replace `int`. Each keeps its value until the process exits. Write `\${key}` to keep a single placeholder literal.
    ///
    /// A value with an unresolved placeholder cannot be bound, so that a forgotten `${API_KEY}` does not become a part
    /// of the key.
    ///
    /// A value in the ensemble can read a variable, a file or a default only if that is
    /// [visible](ConfigBuilder::visible_to_ensemble).
    ///
    /// Disable placeholders if your values are templates with their own `${...}` syntax.
    pub fn resolve_placeholders(mut self, resolve: bool) -> Self {
        self.resolve_placeholders = resolve;
        self
    }

    /// Sets whether every [unresolved placeholder](ConfigBuilder::resolve_placeholders) is kept as written, without an
    /// error. Default: `false`.
    ///
    /// ```
    /// # #[tokio::main(flavor = "current_thread")]
    /// # async fn main() -> anyhow::Result<()> {
    /// let builder = quorate_recipes::Config::local().defaults(serde_json::json!({"template": "${customer}"}));
    /// assert_eq!(builder.keep_unresolved(true).await?.get::<String>("template")?, "${customer}");
    /// # Ok(()) }
    /// ```
    pub fn keep_unresolved(mut self, keep: bool) -> Self {
        self.keep_unresolved = keep;
        self
    }

    /// Adds names of environment variables and local settings that a placeholder in the ensemble may read. Write each as
    /// the placeholder does. Any client that can write settings can then copy these values, so list no secret, and no
    /// setting whose own placeholders read one.
    ///
    /// By default, such a placeholder can read only other nodes, `random.*` and `spring.application.name`. If its name
    /// resolves to a variable, a file or a default, the value cannot be bound, even if the placeholder has a default.
    /// The same applies to a local value such as `${db.${region}.url}`, if `region` is in the ensemble. The error suggests
    /// listing the name, unless it is a likely secret such as `DB_PASSWORD`.
    ///
    /// ```no_run
    /// # async fn example(client: quorate::Client) -> anyhow::Result<()> {
    /// // The node /config/application/db.url has `postgres://${DB_HOST:localhost}/orders`.
    /// let config = quorate_recipes::Config::spring(&client).visible_to_ensemble(["DB_HOST"]).await?;
    /// let url: String = config.get("db.url")?;
    /// # Ok(()) }
    /// ```
    pub fn visible_to_ensemble<I: IntoIterator<Item: Into<String>>>(mut self, names: I) -> Self {
        self.visible.extend(names.into_iter().map(Into::into));
        self
    }

    /// Sets how long changes are collected before they are read, so that keys that are changed one by one are likely to
    /// appear together. Default: 300 ms. The changes of one transaction always appear together.
    pub fn debounce(mut self, debounce: Duration) -> Self {
        self.debounce = debounce;
        self
    }

    /// Saves the contexts to a file in `directory`, and starts from that file if no member responds within three
    /// seconds. [`Config::freshness`] then reports the settings as stale until the ensemble is back. Create the client
    /// with [`ClientBuilder::build`](quorate::ClientBuilder::build), which does not wait for a connection.
    ///
    /// The file contains all values, and only its owner can read it. A client starts from it only if it has the same
    /// namespace as the client that wrote it, and has at least one endpoint in common. The file is rewritten after a
    /// change, at most once a second. If that fails, the client warns and retries.
    ///
    /// A corrupt file counts as missing, and saved settings that are invalid fail the start. So do rejected credentials
    /// and a denied read. If the member's certificate is not trusted, the client starts from its file.
    ///
    /// After the ensemble has been replaced by one without these settings, offline starts use the old file until the new
    /// ensemble has data. That file is then kept with the extension `previous`, and is not read again. Revisions can
    /// decrease.
    pub fn cache_in(mut self, directory: impl Into<PathBuf>) -> Self {
        self.cache_directory = Some(directory.into());
        self
    }

    /// Starts from the defaults and the environment if the client cannot connect within three seconds and there is no
    /// [cache file](ConfigBuilder::cache_in), like Spring's `optional:zookeeper:`. The settings are
    /// [stale](Config::freshness) until the ensemble is back. Rejected credentials, an untrusted server certificate and
    /// a denied read are still errors.
    ///
    /// In the meantime, a default applies even if an operator has overridden it in the ensemble.
    ///
    /// ```no_run
    /// # async fn example(defaults: serde_json::Value) -> anyhow::Result<()> {
    /// let client = quorate::Client::from_env().build()?; // does not wait for a connection
    /// let config = quorate_recipes::Config::spring(&client).defaults(defaults).optional().await?;
    /// # Ok(()) }
    /// ```
    pub fn optional(mut self) -> Self {
        self.is_optional = true;
        self
    }

    /// Sets whether this replica publishes the revision that it has applied or rejected, in an ephemeral node that
    /// [`replica_reports`](super::replica_reports) reads. Default: `true`.
    pub fn report(mut self, report: bool) -> Self {
        self.report = report;
        self
    }

    /// Reads the settings on behalf of others, as a tool or a proxy does. This process publishes no
    /// [report](ConfigBuilder::report), and placeholders cannot read its environment variables or
    /// random values, and [stay as written](ConfigBuilder::keep_unresolved) instead. Once the placeholders of
    /// all settings have expanded to 4 MiB, further settings that grow by more than 2 KiB have no value.
    pub fn viewer(mut self) -> Self {
        self.variables = |_, _| None;
        self.is_viewer = true;
        self.keep_unresolved(true).report(false)
    }

    /// Reads the settings and keeps watching them. A context that does not exist has no settings.
    ///
    /// # Errors
    /// Returns an error if the defaults are invalid, if a name is not valid in a path, if the client lacks permission to
    /// read a context, or if no member is reachable within the limit of the client's retry policy, unless the settings
    /// have a [cache file](ConfigBuilder::cache_in) or are [optional](ConfigBuilder::optional).
    ///
    /// # Cancel safety
    /// This method is cancel safe.
    pub async fn build(mut self) -> Result<Config, ConfigError> {
        if !self.places_contexts {
            self.defaults.extend(self.contexts.paths().into_iter().rev().map(Defaults::Context));
        }
        let mut sources = defaults::load(&self.defaults, &self.contexts.profiles)?;
        let placeholders = Placeholders::new(self.variables).with_shared_limit(self.is_viewer);
        let placeholders = placeholders.strict(!self.keep_unresolved).visible(self.visible);
        let placeholders = self.resolve_placeholders.then_some(placeholders);
        let paths: Vec<_> = sources.contexts.iter().map(|(path, _)| path.clone()).collect();
        let Some(owner) = self.client.filter(|_| !paths.is_empty()) else {
            sources.contexts.clear();
            let snapshot = Merger::new(sources, self.env, placeholders).apply(Vec::new(), 0);
            return Ok(Config::fixed(self.contexts, snapshot));
        };
        // The background task must not keep the client open; only `Config` handles do.
        let client = owner.unowned();
        let mut mirror = Mirror::new(&client, &paths, usize::MAX, self.debounce)
            .track_hidden()
            .outlast_empty_ensemble(!self.is_viewer)
            .cache_in(self.cache_directory.as_deref())
            .optional(self.is_optional);
        mirror.fill().await?;
        let declared = client.declare("config", &paths.join(","), format!("revision {}", mirror.zxid()));
        let mut merger = Merger::new(sources, self.env, placeholders);
        let usage = self.report.then(|| merger.track_usage());
        // A watch channel holds only the latest value, so it cannot fill up.
        let (publish, state) = watch::channel(State::next(&mut mirror, &mut merger));
        let (requests, requested) = watch::channel(0);
        let (refreshes, refreshed) = watch::channel(Refreshed::default());
        let subscribers = Arc::new(Subscribers::new(mirror.zxid()));
        let stop = CancellationToken::new();
        if let Some(usage) = usage {
            let reporter = Reporter::new(&client, &self.contexts, subscribers.clone(), state.clone(), usage);
            spawn_updater(&client, reporter.run(stop.clone()));
        }
        let updater = Updater {
            client,
            mirror,
            merger,
            subscribers: subscribers.clone(),
            requested,
            refreshes,
            declared,
            is_viewer: self.is_viewer,
            unlogged: [].into(),
        };
        spawn_updater(&owner, updater.run(publish, stop.clone()));
        let remote = Remote { client: owner, requests, refreshed, _stop: stop.drop_guard() };
        let inner = Inner { remote: Some(remote), contexts: self.contexts, state, subscribers };
        Ok(Config { inner: Arc::new(inner) })
    }
}

/// Adds a document as [defaults](ConfigBuilder::defaults), whatever its condition.
#[cfg(feature = "config-files")]
pub fn with_document(mut builder: ConfigBuilder, document: super::files::Document) -> ConfigBuilder {
    builder.defaults.push(Defaults::Document(document));
    builder
}

/// Reads these contexts, the last with the highest precedence, instead of those that follow from the application and
/// the profiles. Defaults that are added later override them.
pub fn with_contexts(mut builder: ConfigBuilder, paths: impl IntoIterator<Item = String>) -> ConfigBuilder {
    builder.defaults.extend(paths.into_iter().map(Defaults::Context));
    builder.places_contexts = true;
    builder
}

impl IntoFuture for ConfigBuilder {
    type Output = Result<Config, ConfigError>;
    type IntoFuture = Pin<Box<dyn Future<Output = Self::Output> + Send>>;

    fn into_future(self) -> Self::IntoFuture {
        Box::pin(self.build())
    }
}
