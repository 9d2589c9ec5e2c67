//! The profile that the name of a settings file stands for, or suggests.

use std::path::Path;

const COMMON_PROFILES: [&str; 10] =
    ["dev", "development", "local", "prod", "production", "qa", "stage", "staging", "test", "uat"];

/// The name of a file for an application, without its extension.
pub(super) struct FileName<'a> {
    stem: &'a str,
    application: &'a str,
}

impl<'a> FileName<'a> {
    pub(super) fn new(path: &'a Path, application: &'a str) -> Self {
        let stem = path.file_stem().and_then(|stem| stem.to_str()).filter(|stem| *stem != application);
        Self { stem: stem.unwrap_or_default(), application }
    }

    /// The profile that Spring Boot reads the file for: `prod` for `application-prod.yml`.
    pub(super) fn profile(&self) -> Option<&'a str> {
        self.after("application").or_else(|| self.after("bootstrap"))
    }

    /// What follows the application's name, which is a profile for Spring Cloud Config: `eu` for `orders-eu.yml`.
    pub(super) fn suffix(&self) -> Option<&'a str> {
        self.after(self.application)
    }

    /// A word of the name that is one of the application's `existing` profiles, or a common name for one.
    pub(super) fn known_profile<'p>(&self, existing: &'p [String]) -> Option<&'p str> {
        let words = |text: &str| format!("-{}-", text.to_lowercase().replace(['_', '.', ',', ' '], "-"));
        let name = words(self.stem).replacen(&words(self.application), "-", 1);
        existing.iter().map(String::as_str).chain(COMMON_PROFILES).find(|profile| name.contains(&words(profile)))
    }

    fn after(&self, prefix: &str) -> Option<&'a str> {
        self.stem.strip_prefix(prefix)?.strip_prefix('-').filter(|rest| !rest.is_empty())
    }
}
