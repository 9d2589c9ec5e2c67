//! The profile that the name of a settings file stands for, or suggests.

use std::path::Path;

const COMMON_PROFILES: &[&str] =
    &["dev", "development", "local", "prd", "preprod", "prod", "production", "qa", "stage", "staging", "test", "uat"];
/// Words that describe a file rather than an environment.
const DESCRIPTIONS: &[&str] = &[
    "app",
    "application",
    "backup",
    "bak",
    "base",
    "common",
    "conf",
    "config",
    "configuration",
    "copy",
    "defaults",
    "export",
    "new",
    "old",
    "service",
    "settings",
];
const SEPARATORS: [char; 5] = ['-', '_', '.', ',', ' '];

/// The name of a file for an application, without its extension.
pub(super) struct FileName<'a> {
    stem: &'a str,
    directory: Option<&'a str>,
    application: &'a str,
}

impl<'a> FileName<'a> {
    pub(super) fn new(path: &'a Path, application: &'a str) -> Self {
        let stem = path.file_stem().and_then(|stem| stem.to_str()).filter(|stem| *stem != application);
        let directory = path.parent().and_then(Path::file_name).and_then(|name| name.to_str());
        Self { stem: stem.unwrap_or_default(), directory, application }
    }

    /// The profile that Spring Boot reads the file for: `prod` for `application-prod.yml`.
    pub(super) fn profile(&self) -> Option<&'a str> {
        let profile = self.after("application", &['-']).or_else(|| self.after("bootstrap", &['-']))?;
        // The application's own name can start with such a word.
        self.after(self.application, &SEPARATORS).is_none_or(|rest| rest.len() >= profile.len()).then_some(profile)
    }

    /// What follows the application's name, which is a profile for Spring Cloud Config: `eu` for `orders-eu.yml`.
    /// A description, a date or a version, as in `orders-config-v2.yml`, is not one.
    pub(super) fn suffix(&self) -> Option<&'a str> {
        let is_description = |word: &str| {
            DESCRIPTIONS.contains(&word) || word.trim_start_matches('v').bytes().all(|byte| byte.is_ascii_digit())
        };
        let suffix = self.after(self.application, &SEPARATORS);
        suffix.filter(|suffix| !suffix.to_lowercase().split(SEPARATORS).all(is_description))
    }

    /// The file's directory, if it is one of the application's `existing` profiles, as in `prod/application.yml`.
    pub(super) fn directory(&self, existing: &[String]) -> Option<&'a str> {
        self.directory.filter(|directory| existing.iter().any(|profile| profile == directory))
    }

    /// A word of the name that is one of the application's `existing` profiles, or a common name for one.
    pub(super) fn known_profile<'p>(&self, existing: &'p [String]) -> Option<&'p str> {
        let words = |text: &str| format!("-{}-", text.to_lowercase().replace(SEPARATORS, "-"));
        let name = words(self.stem).replacen(&words(self.application), "-", 1);
        let mut profiles = existing.iter().map(String::as_str).chain(COMMON_PROFILES.iter().copied());
        profiles.find(|profile| name.contains(&words(profile)))
    }

    fn after(&self, prefix: &str, separators: &[char]) -> Option<&'a str> {
        self.stem.strip_prefix(prefix)?.strip_prefix(separators).filter(|rest| !rest.is_empty())
    }
}
